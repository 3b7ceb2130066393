//! The TTL of a string that replaces a lock with `SET ... KEEPTTL`.
//!
//! A client can give a lock's key a TTL that is too short, and the module then corrects it. If the string arrives right
//! after that client's command, it must have the same TTL on the primary, on a replica and in the AOF.

use crate::support::pipeline;
use redislock_testkit::{Client, Cluster, Fsync, Server, cmd, on_every_server, wait_in_sync};
use std::ops::Range;

/// The TTLs, in milliseconds, that fit a lease of an hour. Those of ten minutes are far below.
const HOUR: Range<i64> = 3_000_000..3_700_000;

/// The keys that [`replace_locks`] leaves.
const STRINGS: [&str; 4] = ["{k}pipeline", "{k}transaction", "{k}restored", "{k}renamed"];

/// Shortens the TTL of locks of an hour, and replaces each by a string before the event-loop iteration ends.
fn replace_locks(client: &mut Client) {
    client.run("LOCK.MACQUIRE 4 {k}pipeline {k}transaction {k}restored {k}old anna 3600000").int();

    pipeline(client, &["PEXPIRE {k}pipeline 600000", "SET {k}pipeline value KEEPTTL"]);
    pipeline(client, &["MULTI", "EXPIRE {k}transaction 600", "SET {k}transaction value KEEPTTL", "EXEC"]);
    pipeline(client, &["PEXPIRE {k}old 600000", "SET {k}old value KEEPTTL", "RENAME {k}old {k}renamed"]);

    let payload = client.run("DUMP {k}restored");
    client.run("MULTI").assert_ok();
    cmd!(client, "RESTORE", "{k}restored", 600_000, payload.bytes(), "REPLACE");
    pipeline(client, &["SET {k}restored value KEEPTTL", "EXEC"]);
}

#[track_caller]
fn assert_strings_have_the_ttl_of_the_lease(server: &Server) {
    let mut client = server.connect();

    // A replica in a cluster needs this. Other servers refuse it or don't care.
    client.run("READONLY");

    for key in STRINGS {
        assert_eq!(cmd!(client, "GET", key).text(), "value");

        let ttl = cmd!(client, "PTTL", key).int();
        assert!(HOUR.contains(&ttl), "{key} has {ttl} ms left");
    }
}

fn assert_replica_agrees(primary: &Server, replica: &Server) {
    wait_in_sync(primary, replica);
    replace_locks(&mut primary.connect());
    wait_in_sync(primary, replica);

    assert_strings_have_the_ttl_of_the_lease(primary);
    assert_strings_have_the_ttl_of_the_lease(replica);
}

#[test]
fn a_replica_has_the_ttl_of_the_primary() {
    on_every_server(|version| {
        let primary = Server::start(version);
        let replica = Server::builder(version).replica_of(&primary).start();

        assert_replica_agrees(&primary, &replica);
    });
}

#[test]
fn a_replica_has_the_ttl_of_the_primary_in_a_cluster() {
    on_every_server(|version| {
        let cluster = Cluster::start(version, 1);
        let replica = cluster.add_replica(0, |builder| builder);

        assert_replica_agrees(cluster.node(0), &replica);
    });
}

#[test]
fn the_aof_has_the_ttl_of_the_primary() {
    on_every_server(|version| {
        // Some servers replay the AOF's transactions as the default user, and skip what that user may not send.
        let server = Server::builder(version).default_user_on().aof(Fsync::Always).start();
        replace_locks(&mut server.connect());

        server.terminate();
        server.restart();
        assert_strings_have_the_ttl_of_the_lease(&server);
    });
}

/// The key has had a lock, so the module can't rule it out by its name.
#[test]
fn a_string_can_still_get_a_shorter_ttl() {
    on_every_server(|version| {
        let primary = Server::builder(version).aof(Fsync::Always).start();
        let replica = Server::builder(version).replica_of(&primary).start();
        wait_in_sync(&primary, &replica);

        let commands = ["LOCK.MACQUIRE 2 k held anna 3600000", "SET k value KEEPTTL", "PEXPIRE k 600000"];
        pipeline(&mut primary.connect(), &commands);
        wait_in_sync(&primary, &replica);

        let has_short_ttl = |server: &Server| (1..=600_000).contains(&server.connect().run("PTTL k").int());
        assert!(has_short_ttl(&primary));
        assert!(has_short_ttl(&replica));

        primary.terminate();
        primary.restart();
        assert!(has_short_ttl(&primary));
    });
}
