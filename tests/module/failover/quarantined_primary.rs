//! The setting `replicas` when a quarantine begins on a primary that has holders, waiters or replies that wait.

use crate::support::group::{Group, assert_quarantine, settled, until_field, with_replicas};
use crate::support::{new_mailbox, start_request, waiter};
use redislock_testkit::{Fsync, Server, Version, on_every_server, promote};

/// A primary and its only replica, whose restart has begun a quarantine. A holds `k`.
fn pair_in_quarantine(version: Version) -> Group {
    let group = Group::start(version, 1);
    settled(&mut group.primary.connect(), "LOCK.ACQUIRE k A 600000").int();

    group.replicas[0].restart();
    until_field(&group.replicas[0], "lock_quarantine_cause", "inherited");
    until_field(&group.replicas[0], "lock_failover_ready", "1");

    group
}

/// Asserts that no request confirms A's lease until the quarantine ends. It may have ended in the lost part of the stream.
fn assert_holder_is_refused(primary: &Server) {
    let mut client = primary.connect();
    let nested_hold = "LOCK.REENTER k A 600000 HOLD 2";
    let through_mailbox = format!("{nested_hold} VIA {} 1", new_mailbox(&mut client));
    let lines = ["LOCK.RENEW k A 600000", "LOCK.ACQUIRE k A 600000", nested_hold, &through_mailbox];

    for line in lines {
        assert_eq!(settled(&mut client, line).error_code(), "QUARANTINE", "{line}");
    }

    assert_eq!(settled(&mut client, "LOCK.QUARANTINE END").int(), 1);
    assert_eq!(settled(&mut client, nested_hold).ints()[0], 2);
}

#[test]
fn in_a_quarantine_a_holder_gets_neither_held_nor_another_hold() {
    on_every_server(|version| {
        let group = pair_in_quarantine(version);

        assert_holder_is_refused(&group.primary);
    });
}

#[test]
fn a_server_that_grants_alone_continues_the_quarantine_of_its_primary() {
    on_every_server(|version| {
        let group = pair_in_quarantine(version);
        let new = &group.replicas[0];

        group.primary.kill9();
        promote(new);

        assert_eq!(new.info("lock_alone"), "1");
        assert_holder_is_refused(new);
    });
}

#[test]
fn a_quarantine_ends_the_waits_although_the_majority_was_never_lost() {
    on_every_server(|version| {
        let group = Group::start(version, 2);
        settled(&mut group.primary.connect(), "LOCK.ACQUIRE k A 600000").int();
        let mut waiting = waiter(&group.primary, "k", "B");

        group.links[0].freeze(true);
        group.replicas[1].restart();

        // On a busy machine, the frozen replica may count as unresponsive before the quarantine begins.
        assert!(["QUARANTINE", "NOREPLICAS"].contains(&waiting.read().error_code()));
        assert_quarantine(&group.primary, "full_sync");
    });
}

#[test]
fn a_server_that_loads_data_fails_its_replies_and_begins_a_quarantine() {
    on_every_server(|version| {
        let group = Group::start_with(&with_replicas(Server::builder(version).aof(Fsync::No), 1), 1);
        let mut admin = group.primary.connect();

        for load in ["DEBUG RELOAD", "DEBUG LOADAOF"] {
            group.freeze(true);
            let mut caller = start_request(&group.primary, "LOCK.ACQUIRE other A 600000");
            admin.run(load).assert_ok();
            assert_eq!(caller.read().error_code(), "NOREPLICAS", "{load}");

            group.thaw();
            assert_quarantine(&group.primary, "start");
            assert_eq!(settled(&mut admin, "LOCK.QUARANTINE END").int(), 1);
        }
    });
}

#[test]
fn in_a_quarantine_several_keys_are_renewed_only_by_a_reclaim() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();
        let token = settled(&mut client, "LOCK.MACQUIRE 2 a b A 600000").int();

        group.replicas[0].restart();
        until_field(&group.primary, "lock_quarantine_cause", "full_sync");

        let renewal = "LOCK.MRENEW 2 a b A 600000";
        assert_eq!(settled(&mut client, renewal).error_code(), "QUARANTINE");

        let reclaim = format!("{renewal} RECLAIM {token}");
        assert_eq!(settled(&mut client, &reclaim).ints(), [token, token]);
    });
}
