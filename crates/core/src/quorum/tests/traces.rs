//! Prints random histories of the real quorum. `make traces` checks that the proved model allows each of them: see
//! `proof/README.md`.

use super::dice::Dice;
use super::group::{QUARANTINE_TIME, print_line};
use super::world::{Step, World};
use crate::quorum::rule::Rule;
use crate::seeds::seeds;
use std::format;

const HISTORIES: u64 = 300;
const HISTORIES_FOR_EACH_SEEDED_BUG: u64 = 24;
const MOVES_IN_A_HISTORY: usize = 60;

/// A history's seed chooses one of these group sizes.
const SIZES: [usize; 4] = [2, 3, 3, 5];

/// The rules that the model has. A quorum without one of them has a seeded bug, which the validation must find.
const MODELED_RULES: [Rule; 11] = [
    Rule::Majority,
    Rule::FullSyncIsNoVote,
    Rule::QuarantineAfterFullSync,
    Rule::PromotionNeedsBeacon,
    Rule::BeaconIsOfOnePrimary,
    Rule::QuarantineIsInherited,
    Rule::FullSyncAfterStart,
    Rule::NoFullSyncFromReplica,
    Rule::FullSyncWhileUnproven,
    Rule::SparingVoidsBeacon,
    Rule::SparingNeedsAck,
];

#[test]
#[ignore = "it only prints; `make traces` checks the output"]
fn print_histories() {
    for seed in seeds(HISTORIES) {
        print_history(seed, None);
    }

    // These seeds are always the same, since new ones could miss a bug by chance.
    for rule in MODELED_RULES {
        for seed in 0..HISTORIES_FOR_EACH_SEEDED_BUG {
            print_history(seed, Some(rule));
        }
    }
}

fn print_history(seed: u64, without: Option<Rule>) {
    let size = SIZES[seed as usize % SIZES.len()];
    let missing_rule = without.map(|rule| format!("{rule:?}")).unwrap_or_default();

    print_line(&[
        ("seed", &seed),
        ("size", &size),
        ("quarantine_time", &QUARANTINE_TIME.as_millis()),
        ("missing_rule", &missing_rule),
    ]);

    let mut dice = Dice::new(seed);
    let mut world = World::traced(size, without);

    for step in (0..MOVES_IN_A_HISTORY).flat_map(|_| dice.steps(size)) {
        // The model has no streams of other groups.
        if !matches!(step, Step::Arrive { .. }) {
            world.play(step);
        }
    }
}
