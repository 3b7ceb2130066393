//! A crash closes each connection, and so ends the leases that are bound to one.

use super::entries::{MARKERS, entries_in, kinds, until_written};
use super::support::{assert_free, crash, let_leases_age, owners, until_entries};
use crate::support::{TIMEOUT, pipeline, skip_quarantine};
use redislock_testkit::{Client, Fsync, Server, eventually, on_every_server};

/// Gives anna two long leases, and binds that of `bound` to the connection that this returns.
fn open_session(server: &Server) -> Client {
    let mut session = server.connect();

    pipeline(&mut session, &["LOCK.ACQUIRE bound anna 600000 SESSION", "LOCK.ACQUIRE unbound anna 600000"]);
    until_entries(server, 2);
    session
}

#[test]
fn a_long_session_lease_ends_with_a_crash_whichever_file_has_it() {
    on_every_server(|version| {
        let builder = || Server::builder(version);

        for (builder, command) in [
            (builder(), "PING"),
            (builder(), "SAVE"),
            (builder().aof(Fsync::EverySec), "PING"),
            (builder().aof(Fsync::Always), "PING"),
        ] {
            let server = builder.start();
            let mut session = open_session(&server);
            pipeline(&mut session, &[command]);

            for _ in 0..2 {
                crash(&server);
                assert_free(&server, "bound");
                assert_eq!(owners(&server, "unbound"), ["anna"]);
            }

            skip_quarantine(&server);
            server.connect().run("LOCK.ACQUIRE bound ben 30000").int();
        }
    });
}

/// Nothing has closed the connection, so its holder may still work.
#[test]
fn a_long_session_lease_is_recovered_after_a_power_loss() {
    on_every_server(|version| {
        let builder = || Server::builder(version).can_lose_power();

        for builder in [builder(), builder().aof(Fsync::Always)] {
            let server = builder.start();
            let _session = open_session(&server);
            eventually(TIMEOUT, || server.synced_lease_file().is_some_and(|file| kinds(&file).len() == 2));

            server.lose_power();
            server.restart();
            assert_eq!(owners(&server, "bound"), ["anna"]);

            // A later crash tells that holder nothing either.
            skip_quarantine(&server);
            until_written(&server);
            crash(&server);
            assert_eq!(owners(&server, "bound"), ["anna"]);
        }
    });
}

#[test]
fn a_short_session_lease_gets_no_entry() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut session = server.connect();

        session.run("LOCK.ACQUIRE k anna 30000 SESSION").int();
        let_leases_age();
        session.run("LOCK.RENEW k anna 30000").int();
        until_written(&server);
        assert_eq!(entries_in(&server.lease_file()), MARKERS);

        crash(&server);
        assert_free(&server, "k");
    });
}
