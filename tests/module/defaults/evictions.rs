//! A full server evicts right before SHUTDOWN or FAILOVER. Before Redis 7.2, it does not write those locks back in time.

use super::support::{crash, fail_over, pair, pause, until_entries, without_pings};
use crate::hosting::full_memory::for_each;
use crate::support::{TIMEOUT, info_number, pipeline, send_at_once};
use redislock_testkit::{Builder, Fsync, Holder, Server, eventually, on_every_server, wait_in_sync};

const LOCKS: usize = 2_000;

fn evicting(builder: Builder) -> Builder {
    builder.config("maxmemory-policy", "allkeys-lru").config("maxmemory", "1gb").config("io-threads", 1)
}

/// Takes the locks, and runs a command for which the server has to evict some of them.
fn evict_before(server: &Server, command: &str) {
    let mut client = server.connect();
    for_each(&mut client, LOCKS, |number| format!("LOCK.ACQUIRE k{number} anna 30000"));

    let used =
        info_number(&mut client, "used_memory") - info_number(&mut client, "mem_not_counted_for_evict");
    let lower_limit = format!("CONFIG SET maxmemory {}", used - 100_000);
    send_at_once(&mut client, &[lower_limit.as_str(), command]);

    // After SHUTDOWN, the connection closes.
    _ = client.try_read();
}

#[track_caller]
fn assert_no_second_holder(server: &Server) {
    let mut client = server.connect();

    // On a busy machine, the leases could expire during a round trip for each lock.
    let requests: Vec<_> = (0..LOCKS).map(|number| format!("LOCK.ACQUIRE k{number} ben 30000")).collect();
    send_at_once(&mut client, &requests);

    for number in 0..LOCKS {
        let reply = client.read();
        assert!(
            reply.is_nil() || (reply.is_error() && reply.error_code() == "QUARANTINE"),
            "k{number}: {reply:?}"
        );
    }
}

#[test]
fn a_shutdown_right_after_an_eviction_gives_no_second_holder() {
    on_every_server(|version| {
        let builder = || evicting(Server::builder(version));
        let with_quarantine =
            builder().aof(Fsync::Always).module_args(["quarantine", "yes", "max-ttl", "30000"]);

        for builder in [builder().aof(Fsync::Always), builder().save(), with_quarantine] {
            let server = builder.start();
            server.connect().run("LOCK.QUARANTINE END").int();

            evict_before(&server, "SHUTDOWN");
            server.wait_for_exit(TIMEOUT).expect("it exits");

            server.restart();
            assert_no_second_holder(&server);
        }
    });
}

#[test]
fn a_failover_right_after_an_eviction_gives_no_second_holder() {
    on_every_server(|version| {
        let (primary, replica) = pair(&evicting(without_pings(version)));

        evict_before(&primary, "FAILOVER");
        eventually(TIMEOUT, || replica.info("role") == "master");

        assert!(info_number(&mut primary.connect(), "evicted_keys") > 0);
        assert_no_second_holder(&replica);
    });
}

#[test]
fn evicted_locks_that_are_written_back_cost_no_pause() {
    on_every_server(|version| {
        let (primary, replica) = pair(&evicting(without_pings(version)).aof(Fsync::EverySec));

        evict_before(&primary, "CONFIG SET maxmemory 1gb");
        // A parked lock returns to its key at a later tick, which it can't while the shutdown pauses writes.
        eventually(TIMEOUT, || primary.connect().run("DBSIZE").int().try_into() == Ok(LOCKS));
        eventually(TIMEOUT, || primary.info("lock_unrestored") == "0");
        assert!(info_number(&mut primary.connect(), "lock_restored") > 0);

        primary.restart();
        assert_eq!(pause(&primary), 0);

        wait_in_sync(&primary, &replica);
        fail_over(&primary, &replica);
        assert_eq!(pause(&replica), 0);
    });
}

#[test]
fn a_deletion_before_a_failover_costs_no_pause_on_servers_that_do_not_evict() {
    on_every_server(|version| {
        let (primary, replica) = pair(&without_pings(version).config("maxmemory", "1gb"));
        pipeline(&mut primary.connect(), &["LOCK.ACQUIRE k anna 30000", "DEL k"]);

        fail_over(&primary, &replica);
        replica.connect().run("LOCK.ACQUIRE k ben 30000").int();
    });
}

#[test]
fn an_evicted_lease_keeps_its_entry() {
    on_every_server(|version| {
        let server = evicting(Server::builder(version)).start();
        let mut client = server.connect();
        client.run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);

        client.run("CONFIG SET maxmemory 1").assert_ok();
        eventually(TIMEOUT, || info_number(&mut client, "evicted_keys") > 0);
        crash(&server);

        assert_eq!(Holder::of(&mut server.connect(), "k").owner, b"anna");
    });
}
