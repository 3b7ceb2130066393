//! The second search for two holders. Each server runs the real arbiter beside its quorum, and replicates real records.
//! Every server and client has a clock of its own. Requests can be delayed, and replies lost.
//!
//! | file | job |
//! |---|---|
//! | `world.rs` | the steps of a history: read this first |
//! | `client.rs` | what the manual lets a client send, and rely on |
//! | `shell.rs` | connects arbiter and quorum, as the module does |
//! | `store.rs` | the arbiter and the key of one server |
//! | `messages.rs` | requests and replies |
//! | `checker.rs` | looks for two holders, and for tokens that fall |
//! | `flaw.rs` | seeded bugs |
//! | `walk.rs` | random histories |
//! | `histories.rs` | histories that are written out |

mod checker;
mod client;
mod flaw;
mod histories;
mod messages;
mod shell;
mod store;
mod walk;
mod world;

use crate::quorum::REPLICAS_MAX;
use crate::quorum::rule::Rule;
use crate::seeds::seeds;
use flaw::Flaw;
use std::string::String;
use std::{env, format};
use walk::Walk;
use world::Coverage;

/// How many histories are tried for each size of the group. A thorough run adds as many with new seeds.
fn walks() -> u64 {
    let is_thorough = env::var("THOROUGH").is_ok_and(|value| value == "yes");
    if is_thorough { 50_000 } else { 2_000 }
}

/// The setup and the steps of a walk, one on each line.
fn describe(walk: &Walk) -> String {
    let steps: String = walk.history.iter().map(|step| format!("\n{step:?}")).collect();
    format!("{:?}{steps}", walk.setup)
}

#[test]
fn no_random_history_has_two_holders_or_a_token_that_falls() {
    for size in 2..=usize::from(REPLICAS_MAX) + 1 {
        let mut coverage = Coverage::default();

        for seed in seeds(walks()) {
            let walk = Walk::take(size, seed, None);
            let checker = &walk.world.checker;

            assert!(!checker.has_two_holders, "two holders with seed {seed}: {}", describe(&walk));
            assert!(!checker.has_token_fallen, "a token falls with seed {seed}: {}", describe(&walk));
            coverage.add(walk.world.coverage());
        }

        std::println!("{size} servers: {coverage:?}");
        assert!(coverage.least() >= 50, "too rare among {size} servers: {coverage:?}");
    }
}

#[track_caller]
fn assert_search_finds(flaw: Flaw) {
    assert_search_finds_among(3, flaw);
}

/// Walks among so many servers until a history has two holders. The same seed must have none without the flaw.
#[track_caller]
fn assert_search_finds_among(size: usize, flaw: Flaw) {
    let has_two_holders = |seed, flaw| Walk::take(size, seed, flaw).world.checker.has_two_holders;
    let can_show_flaw = |seed: &u64| {
        flaw != Flaw::CountsReplicaWithoutModule || Walk::setup_of(size, *seed).without_module.is_some()
    };

    let mut seeds = (0..200_000).filter(can_show_flaw);
    let seed = seeds.find(|seed| has_two_holders(*seed, Some(flaw))).expect("a history with two holders");
    std::println!("{flaw:?} has two holders with seed {seed}");

    assert!(!has_two_holders(seed, None));
}

#[test]
fn the_search_finds_two_holders_without_the_drift_allowance() {
    assert_search_finds(Flaw::NoDriftAllowance);
}

#[test]
fn the_search_finds_two_holders_without_rule_10() {
    assert_search_finds(Flaw::RenewsInQuarantine);
}

#[test]
fn the_search_finds_two_holders_without_rule_11() {
    assert_search_finds(Flaw::CountsReplicaWithoutModule);
}

#[test]
fn the_search_finds_two_holders_after_a_reclaim_that_follows_a_release() {
    assert_search_finds(Flaw::ReclaimsAfterRelease);
}

#[test]
fn the_search_finds_two_holders_if_held_writes_nothing() {
    assert_search_finds(Flaw::HeldWritesNothing);
}

#[test]
fn the_search_finds_two_holders_without_either_part_of_rule_14() {
    assert_search_finds_among(2, Flaw::Without(Rule::SparingNeedsAck));
    assert_search_finds_among(2, Flaw::Without(Rule::SparingVoidsBeacon));
}
