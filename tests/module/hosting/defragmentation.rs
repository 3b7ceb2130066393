//! Active defragmentation moves locks in memory without changing them.

use std::time::Duration;

use redislock_testkit::{Server, cmd, eventually, on_every_server, send};

#[test]
fn locks_are_defragmented() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        client.run("CONFIG SET active-defrag-ignore-bytes 1").assert_ok();
        client.run("CONFIG SET active-defrag-threshold-lower 1").assert_ok();
        client.run("CONFIG SET active-defrag-cycle-min 60").assert_ok();

        for n in 0..50_000 {
            send!(client, "LOCK.ACQUIRE", format!("k{n}"), format!("A{n}"), 600_000);
        }
        let tokens: Vec<i64> = (0..50_000).map(|_| client.read().int()).collect();

        // Releasing four of every five locks fragments the memory.
        for n in (0..50_000).filter(|n| n % 5 > 0) {
            send!(client, "LOCK.RELEASE", format!("k{n}"), format!("A{n}"));
        }
        for _ in 0..40_000 {
            assert_eq!(client.read().int(), 0);
        }

        // A server that was built without its own jemalloc can't defragment.
        if client.run("CONFIG SET activedefrag yes").is_error() {
            return;
        }
        eventually(Duration::from_secs(30), || {
            client.info("active_defrag_hits").is_some_and(|hits| hits != "0")
        });

        for n in (0..50_000).step_by(500) {
            let renewal = cmd!(client, "LOCK.RENEW", format!("k{n}"), format!("A{n}"), 600_000);
            assert_eq!(renewal.int(), tokens[n]);
        }
        assert_eq!(server.info("lock_panics"), "0");
    });
}
