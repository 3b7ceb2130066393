//! The setting `replicas` takes no protection of the lease file away.

use super::entries::until_written;
use super::support::{assert_free, crash, let_leases_age, owners};
use crate::support::group::{Group, open, settled, until_field};
use redislock_testkit::{Server, Version, follow, on_every_server, promote};

/// A group without an AOF, in which anna has a long lease and a renewed short one. Returns their tokens, too.
fn start_with_leases(version: Version, quarantine: &str) -> (Group, [i64; 2]) {
    let settings = Server::builder(version).module_args(["replicas", "2", "quarantine", quarantine]);
    let group = Group::start_with(&settings, 2);
    let mut client = group.primary.connect();

    let long = settled(&mut client, "LOCK.ACQUIRE long anna 600000").int();
    let short = settled(&mut client, "LOCK.ACQUIRE short anna 30000").int();
    let_leases_age();
    settled(&mut client, "LOCK.RENEW short anna 30000").int();

    (group, [long, short])
}

#[test]
fn a_quick_restart_of_the_primary_gives_no_lease_a_second_holder() {
    on_every_server(|version| {
        for quarantine in ["auto", "no"] {
            let (group, [long, short]) = start_with_leases(version, quarantine);
            until_written(&group.primary);

            crash(&group.primary);
            open(&group.primary, &[&group.replicas[0], &group.replicas[1]]);

            let mut client = group.primary.connect();
            for (key, token) in [("long", long), ("short", short)] {
                settled(&mut client, &format!("LOCK.ACQUIRE {key} ben 30000")).assert_nil();
                assert_eq!(settled(&mut client, &format!("LOCK.RENEW {key} anna 30000")).int(), token);

                group.wait_in_sync();
                assert_eq!(owners(&group.replicas[0], key), ["anna"]);
            }
        }
    });
}

#[test]
fn a_replaced_primary_confirms_no_recovered_lease_and_gives_none_to_its_successor() {
    on_every_server(|version| {
        let (group, [long, short]) = start_with_leases(version, "auto");
        let (old, new, third) = (&group.primary, &group.replicas[0], &group.replicas[1]);
        until_written(old);
        group.wait_in_sync();

        old.kill9();
        promote(new);
        follow(third, new);
        until_field(new, "lock_majority", "1");
        new.connect().run("LOCK.MRELEASE 2 long short anna");

        old.restart();
        for (key, token) in [("long", long), ("short", short)] {
            for line in [
                format!("LOCK.RENEW {key} anna 30000"),
                format!("LOCK.RENEW {key} anna 30000 RECLAIM {token}"),
                format!("LOCK.REENTER {key} anna 30000"),
            ] {
                assert_eq!(old.connect().run(&line).error_code(), "NOREPLICAS", "{line}");
            }
        }

        follow(old, new);
        new.kill9();
        promote(old);
        assert_free(old, "long");
        assert_free(old, "short");
    });
}
