//! A running job keeps its short lease through a crash, unless another server may have replaced its primary.

use super::entries::{MARKERS, entries_in, until_written};
use super::support::{assert_free, assert_pauses, crash, let_leases_age, owners, pair, until_entries};
use crate::support::group::until_field;
use crate::support::{pipeline, skip_quarantine};
use redislock_testkit::{Holder, Server, on_every_server, wait_in_sync};
use std::time::Duration;

/// Gives anna the lock `k` with the default TTL, and renews it as a running job does. Returns her token.
pub(super) fn run_job(server: &Server) -> i64 {
    server.connect().run("LOCK.ACQUIRE k anna 30000").int();
    let_leases_age();

    server.connect().run("LOCK.RENEW k anna 30000").int()
}

#[test]
fn a_renewed_lease_outlasts_each_crash() {
    on_every_server(|version| {
        let server = Server::start(version);
        let token = run_job(&server);
        until_written(&server);

        for _ in 0..2 {
            crash(&server);
            assert_pauses(&server);
            assert_eq!(Holder::of(&mut server.connect(), "k").fence, token);
        }

        let mut client = server.connect();
        assert_eq!(client.run("LOCK.RENEW k anna 30000").int(), token);

        skip_quarantine(&server);
        client.run("LOCK.ACQUIRE k ben 30000").assert_nil();
        assert_eq!(client.run("LOCK.RELEASE k anna").int(), 0);
        assert!(client.run("LOCK.ACQUIRE k ben 30000").int() > token);
    });
}

#[test]
fn each_change_of_an_older_lease_gives_it_an_entry() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        pipeline(
            &mut client,
            &[
                "LOCK.MACQUIRE 5 one other nested downgraded untouched anna 30000",
                "LOCK.ACQUIRE expired anna 20000",
                "LOCK.ACQUIRE readers anna 30000 SHARED",
                "LOCK.ACQUIRE readers ben 30000 SHARED",
            ],
        );
        let_leases_age();
        pipeline(
            &mut client,
            &[
                "LOCK.MRENEW 2 one other anna 30000",
                "LOCK.REENTER nested anna 30000",
                "LOCK.DOWNGRADE downgraded anna",
                "EXPIRE expired 29",
                "LOCK.RENEW readers anna 30000",
            ],
        );
        until_written(&server);

        crash(&server);
        for key in ["one", "other", "nested", "downgraded", "expired", "readers"] {
            assert_eq!(owners(&server, key), ["anna"], "{key}");
        }
        assert_eq!(Holder::of(&mut server.connect(), "nested").holds, 2);
        assert_free(&server, "untouched");
    });
}

#[test]
fn a_brief_lock_gets_no_entry() {
    on_every_server(|version| {
        let server = Server::start(version);

        pipeline(
            &mut server.connect(),
            &[
                "MULTI",
                "LOCK.ACQUIRE k anna 30000",
                "LOCK.RENEW k anna 30000",
                "LOCK.REENTER k anna 30000",
                "EXEC",
            ],
        );
        until_written(&server);

        assert_eq!(entries_in(&server.lease_file()), MARKERS);
    });
}

#[test]
fn a_renewed_lease_that_has_ended_does_not_return() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let keys = ["released", "broken", "deleted", "overwritten", "expired"];

        client.run(&format!("LOCK.MACQUIRE 5 {} anna 30000", keys.join(" "))).int();
        let_leases_age();
        pipeline(&mut client, &[format!("LOCK.MRENEW 5 {} anna 30000", keys.join(" "))]);
        until_entries(&server, keys.len());

        pipeline(
            &mut client,
            &[
                "LOCK.RELEASE released anna",
                "LOCK.BREAK broken",
                "DEL deleted",
                "SET overwritten value",
                "LOCK.RENEW expired anna 200",
            ],
        );
        until_written(&server);

        server.kill9();
        std::thread::sleep(Duration::from_millis(250));
        server.restart();

        for key in keys {
            assert_free(&server, key);
        }
    });
}

/// The entry is not synced, so its release may be missing after another boot.
#[test]
fn a_renewed_lease_does_not_count_after_another_boot() {
    on_every_server(|version| {
        let server = Server::builder(version).can_lose_power().start();
        run_job(&server);
        until_entries(&server, 1);

        server.reboot();
        server.restart();

        assert_pauses(&server);
        assert_free(&server, "k");
    });
}

#[test]
fn a_primary_with_a_replica_recovers_only_long_leases() {
    on_every_server(|version| {
        let (primary, _replica) = pair(&Server::builder(version));
        primary.connect().run("LOCK.ACQUIRE long anna 600000").int();
        run_job(&primary);
        until_written(&primary);

        crash(&primary);
        primary.connect().run("LOCK.RENEW k anna 30000").assert_nil();
        assert_eq!(owners(&primary, "long"), ["anna"]);
    });
}

#[test]
fn a_replica_that_connects_erases_the_entries_of_short_leases() {
    on_every_server(|version| {
        let primary = Server::start(version);
        primary.connect().run("LOCK.ACQUIRE long anna 600000").int();
        run_job(&primary);
        until_entries(&primary, 2);

        let replica = Server::builder(version).replica_of(&primary).start();
        wait_in_sync(&primary, &replica);
        until_entries(&primary, 1);

        crash(&primary);
        assert_free(&primary, "k");
        assert_eq!(owners(&primary, "long"), ["anna"]);
    });
}

#[test]
fn a_primary_whose_replica_has_left_recovers_a_renewed_lease() {
    on_every_server(|version| {
        let (primary, replica) = pair(&Server::builder(version));
        replica.terminate();
        until_field(&primary, "connected_slaves", "0");

        run_job(&primary);
        until_written(&primary);

        crash(&primary);
        assert_eq!(owners(&primary, "k"), ["anna"]);
    });
}
