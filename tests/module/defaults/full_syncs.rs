//! With `repl-diskless-load swapdb`, a replica keeps its keys until a full sync is complete. So it keeps their entries, too.

use super::entries::until_written;
use super::support::{assert_free, crash, owners, until_entries};
use crate::support::{TIMEOUT, pipeline, promote_without_quarantine};
use redislock_testkit::{Proxy, Server, Version, cmd, eventually, on_every_server, wait_in_sync};

/// What a replica logs when it begins to load a snapshot, and when it gives that up.
const LOADING: &str = "Loading DB in memory";
const FAILED: &str = "synchronization DB from socket";

/// A replica that has anna's lease of `old`, and has missed so much that it needs a full sync once its link accepts it again.
struct Lagging {
    primary: Server,
    replica: Server,
    link: Proxy,
}

impl Lagging {
    /// If the history is the same, Redis 7 and later serve reads during the sync, and send modules other events.
    fn start(version: Version, has_same_history: bool) -> Self {
        let primary = Server::builder(version)
            .config("repl-backlog-size", 16_384)
            .config("rdbcompression", "no")
            .start();
        let replica = Server::builder(version).config("repl-diskless-load", "swapdb").start();
        let link = Proxy::new(primary.addr());

        let mut client = primary.connect();
        client.run("LOCK.ACQUIRE old anna 600000").int();
        cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", link.port()).assert_ok();
        wait_in_sync(&primary, &replica);
        until_entries(&replica, 1);

        link.refuse(true);
        link.cut();
        eventually(TIMEOUT, || primary.info("connected_slaves") == "0");

        pipeline(&mut client, &["LOCK.RELEASE old anna", "LOCK.ACQUIRE new ben 600000"]);
        for number in 0..200 {
            cmd!(client, "SET", number, "v".repeat(20_000)).assert_ok();
        }
        if !has_same_history {
            client.run("DEBUG CHANGE-REPL-ID").assert_ok();
        }

        Self { primary, replica, link }
    }

    fn promote_and_crash(&self) {
        promote_without_quarantine(&self.replica);
        until_written(&self.replica);
        crash(&self.replica);
    }
}

#[test]
fn a_full_sync_that_fails_leaves_the_entries() {
    on_every_server(|version| {
        for has_same_history in [true, false] {
            let lagging = Lagging::start(version, has_same_history);
            let Lagging { primary, replica, link } = &lagging;

            primary.connect().run("CONFIG SET rdb-key-save-delay 100000").assert_ok();
            link.refuse(false);
            eventually(TIMEOUT, || replica.log().matches(LOADING).count() == 2);

            link.refuse(true);
            link.cut();
            eventually(TIMEOUT, || replica.log().contains(FAILED));
            eventually(TIMEOUT, || !replica.connect().run("PING").is_error());

            lagging.promote_and_crash();
            assert_eq!(owners(replica, "old"), ["anna"]);
            assert_free(replica, "new");
        }
    });
}

#[test]
fn a_full_sync_that_succeeds_replaces_the_entries() {
    on_every_server(|version| {
        for has_same_history in [true, false] {
            let lagging = Lagging::start(version, has_same_history);
            let Lagging { primary, replica, link } = &lagging;

            link.refuse(false);
            wait_in_sync(primary, replica);
            assert_eq!(replica.log().matches(LOADING).count(), 2);

            lagging.promote_and_crash();
            assert_free(replica, "old");
            assert_eq!(owners(replica, "new"), ["ben"]);
        }
    });
}
