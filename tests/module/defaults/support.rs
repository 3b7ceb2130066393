//! What the tests of the default settings share.

pub(super) use super::entries::until_entries;
use crate::support::{TIMEOUT, info_number};
use redislock_testkit::{Builder, Server, Version, eventually, holders, wait_in_sync};
use std::time::Duration;

/// The default length of a quarantine, in milliseconds.
pub(super) const Q: i64 = 30_000;

/// The margin of a quarantine after a promotion, in milliseconds.
const MARGIN: i64 = 20_000;

/// How much is left of a server's quarantine.
pub(super) fn pause(server: &Server) -> i64 {
    info_number(&mut server.connect(), "lock_quarantine")
}

#[track_caller]
pub(super) fn assert_grants(server: &Server) {
    let mut client = server.connect();

    client.run("LOCK.ACQUIRE unused rival 1000").int();
    client.run("LOCK.RELEASE unused rival").int();
}

/// Asserts that a server grants nothing, for at most Q.
#[track_caller]
pub(super) fn assert_pauses(server: &Server) {
    assert_eq!(server.connect().run("LOCK.ACQUIRE unused rival 1000").error_code(), "QUARANTINE");
    assert!(pause(server) <= Q);
}

/// Asserts that a promoted server grants nothing, for at most Q and the margin.
#[track_caller]
pub(super) fn assert_pauses_as_successor(server: &Server) {
    assert_eq!(server.connect().run("LOCK.ACQUIRE unused rival 1000").error_code(), "QUARANTINE");
    assert!(pause(server) <= Q + MARGIN);
}

#[track_caller]
pub(super) fn until_logged(server: &Server, text: &str) {
    eventually(TIMEOUT, || server.log().contains(text));
}

pub(super) fn crash(server: &Server) {
    server.kill9();
    server.restart();
}

/// The owners that hold a lock.
pub(super) fn owners(server: &Server, key: &str) -> Vec<String> {
    holders(&mut server.connect(), key)
}

#[track_caller]
pub(super) fn assert_free(server: &Server, key: &str) {
    assert_eq!(owners(server, key), [""; 0], "{key}");
}

/// Lets the running leases become so old that a short one gets an entry at its next change.
pub(super) fn let_leases_age() {
    std::thread::sleep(Duration::from_millis(1_100));
}

/// A server whose replicas can catch up during FAILOVER: with the usual period, it would send ten pings a second.
pub(super) fn without_pings(version: Version) -> Builder {
    Server::builder(version).config("repl-ping-replica-period", 600).config("repl-timeout", 1200)
}

/// A primary and its replica.
pub(super) fn pair(builder: &Builder) -> (Server, Server) {
    let primary = builder.clone().start();
    let replica = builder.clone().replica_of(&primary).start();

    wait_in_sync(&primary, &replica);
    (primary, replica)
}

pub(super) fn fail_over(primary: &Server, replica: &Server) {
    primary.connect().run("FAILOVER").assert_ok();

    eventually(TIMEOUT, || replica.info("role") == "master");
    wait_in_sync(replica, primary);
}
