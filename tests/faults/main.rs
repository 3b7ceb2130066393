//! Fault injection: clients use real servers under random faults, and a history checker verifies all replies. In the
//! worlds with [`twins`], no job may lose a lock that a plain `SET NX` keeps.
//!
//! Each deployment ("world") runs once with a fixed seed. `make faults` runs more seeds for a given time.

mod cases;
mod group;
mod guardian;
mod history;
mod holds;
mod inject;
mod inject_group;
mod inject_sentinel;
mod interval;
mod judge;
mod losses;
mod mailbox;
mod plan;
mod promises;
mod receipts;
mod recovery;
mod run;
mod slow;
mod stage;
mod twins;
mod user;
mod violation;
mod world;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The length of a run with a fixed seed (`SHORT`), and with a new seed (`LONG`).
const SHORT: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(10);

/// Runs a world with a seed.
type Check = fn(u64);

macro_rules! worlds {
    ($($name:ident $seed:literal)*; $($twins:ident $twins_seed:literal)*) => {
        mod worlds {
            $(
                #[test]
                fn $name() {
                    crate::run::check(&crate::world::$name(), $seed, crate::SHORT);
                }
            )*
            $(
                #[test]
                fn $twins() {
                    crate::twins::check(&crate::twins::world::$twins(), $twins_seed);
                }
            )*
        }

        /// The worlds for new seeds, with their names.
        const WORLDS: &[(&str, Check)] = &[
            $((stringify!($name), |seed| run::check(&world::$name(), seed, LONG)),)*
            $((stringify!($twins), |seed| twins::check(&twins::world::$twins(), seed)),)*
        ];
    };
}

// The seed also selects the server version. Seed 95 begins with the `Newcomer` fault, and
// seed 17 with a promotion during a partition. The seeds with twins select each world's first fault.
worlds! {
    one_server_that_lasts 1
    one_server_that_syncs 2
    one_server_that_forgets 3
    default_settings_on_one_server 19
    default_settings_with_long_leases 20
    default_settings_with_renewed_leases 21
    default_settings_under_sentinel 101
    failover 4
    promotion 5
    cluster 6
    majority_that_forgets 7
    majority_of_five_that_forgets 9
    majority_without_a_common_clock 8
    majority_with_stale_leases 15
    replicas_promoted_by_hand 10
    replicas_only_one 95
    replicas_only_one_spared 18
    replicas_four_without_a_common_clock 12
    replicas_under_sentinel 13
    replicas_in_a_cluster 14
    long_leases_in_a_switch 17;

    twins_without_failover 0
    twins_under_sentinel 33
    twins_under_default_sentinel 0
    twins_in_a_default_cluster 0
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}, which is no number")))
}

/// Runs all worlds with consecutive seeds, starting at `SEED`, for `MINUTES`. `WORLD` filters the worlds by name.
#[test]
#[ignore = "takes MINUTES: make faults"]
fn new_seeds() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is past 1970").as_secs();
    let first = number("SEED").unwrap_or(now % 1_000_000);
    let end = Instant::now() + Duration::from_secs(60 * number("MINUTES").unwrap_or(0));
    let wanted = std::env::var("WORLD").unwrap_or_default();
    let worlds: Vec<_> = WORLDS.iter().filter(|(name, _)| name.contains(&wanted)).collect();
    assert!(!worlds.is_empty(), "no world is called {wanted:?}");
    for seed in first.. {
        for (_, check) in &worlds {
            check(seed);
        }
        if Instant::now() > end {
            return;
        }
    }
}

/// Servers of the last release and of this one keep, in one group, what the last release guarantees alone.
mod mixed {
    use crate::SHORT;
    use crate::run::check;
    use crate::world::{self, World};

    /// Each release begins as the primary once.
    fn check_mixed(world: World) {
        for seed in [1, 2] {
            check(&World { is_mixed: true, ..world }, seed, SHORT);
        }
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn with_default_settings() {
        check_mixed(world::default_settings_with_long_leases());
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn with_the_setting_replicas() {
        check_mixed(world::replicas_under_sentinel());
    }
}

/// The history checker must detect each seeded bug: a patch in `planted/`, an unsafe setting or a faulty client.
mod planted {
    use std::env;
    use std::process::Command;

    use crate::SHORT;
    use crate::plan::Kind;
    use crate::promises::Promises;
    use crate::run::find;
    use crate::world::{self, World};
    use redislock_testkit::{Builder, module_path, variant};

    fn plant(planted: &'static str, world: World) {
        find(&World { planted: Some(planted), ..world }, SHORT);
    }

    /// A bug in the Rust client needs a patched build of this test program. This runs the test named `planted` in it.
    fn plant_in_client(planted: &str) {
        if env::current_exe().is_ok_and(|tester| tester.ends_with(planted)) {
            return find(&world::majority_without_a_common_clock(), SHORT);
        }
        let mut again = Command::new(variant(planted));
        again.args(["--ignored", "--exact", &format!("planted::{planted}"), "--nocapture"]);
        let outcome = again.env("REDISLOCK_MODULE", module_path()).output().expect("the copy runs");
        let said = String::from_utf8_lossy(&outcome.stdout);
        println!("{said}");
        assert!(said.contains("1 passed"), "{}", String::from_utf8_lossy(&outcome.stderr));
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn a_renewal_revives_a_lease() {
        plant("a_renewal_revives", world::one_server_that_lasts());
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn anybody_releases() {
        plant("anybody_releases", world::one_server_that_lasts());
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn replicas_are_forgotten_when_a_lock_is_put_back() {
        let kinds = &[Kind::Evict, Kind::Failover];
        plant("replicas_are_forgotten", World { kinds, ..world::failover() });
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn long_leases_are_not_recovered() {
        let kinds = &[Kind::KillPrimary];
        plant("long_leases_are_not_recovered", World { kinds, ..world::default_settings_with_long_leases() });
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn renewed_leases_get_no_entry() {
        plant("renewed_leases_get_no_entry", world::default_settings_with_renewed_leases());
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn ended_leases_get_no_entry() {
        plant("ended_leases_get_no_entry", world::default_settings_with_renewed_leases());
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn sparing_needs_no_acknowledgement() {
        let kinds = &[Kind::PromoteSpared];
        let promises = Promises { tokens_rise: false, ..world::replicas_only_one_spared().promises };
        plant(
            "sparing_needs_no_acknowledgement",
            World { kinds, promises, ..world::replicas_only_one_spared() },
        );
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn sparing_keeps_the_beacon_complete() {
        let kinds = &[Kind::PromoteSpared];
        let promises = Promises { tokens_rise: false, ..world::replicas_only_one_spared().promises };
        plant(
            "sparing_keeps_the_beacon_complete",
            World { kinds, promises, ..world::replicas_only_one_spared() },
        );
    }

    #[test]
    fn no_quarantine() {
        let settings = |builder: Builder| builder.save().module_args(["quarantine", "no"]);

        for world in [world::default_settings_on_one_server, world::default_settings_with_long_leases] {
            find(&World { settings, ..world() }, SHORT);
        }
    }

    #[test]
    fn a_client_reclaims_too_late() {
        let kinds = &[Kind::PromoteLagging];
        find(&World { kinds, reclaims_too_late: true, ..world::replicas_promoted_by_hand() }, SHORT);
    }

    #[test]
    fn no_setting_sync_long_leases() {
        find(&World { syncs_long_leases: false, ..world::long_leases_in_a_switch() }, SHORT);
    }

    #[test]
    fn no_setting_replicas() {
        // Token order is not checked here, so the checker must find a violation of mutual exclusion. A cluster is left out, since
        // the default settings withstand its faults for longer than this search runs.
        for world in [world::replicas_promoted_by_hand, world::replicas_under_sentinel] {
            let promises = Promises { tokens_rise: false, ..world().promises };
            find(&World { has_setting: false, promises, ..world() }, SHORT);
        }
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn a_majority_of_the_reachable_is_enough() {
        plant_in_client("a_majority_of_the_reachable_is_enough");
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn tokens_are_not_written_back() {
        plant_in_client("tokens_are_not_written_back");
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn an_extension_is_added_to_the_validity() {
        plant_in_client("an_extension_is_added_to_the_validity");
    }

    #[test]
    #[ignore = "needs `make variants`"]
    fn the_quorum_is_one_vote_too_small() {
        plant_in_client("the_quorum_is_one_vote_too_small");
    }
}
