//! Fencing tokens keep increasing across restarts, flushes and promotions. If they fell, a resource that checks them
//! would refuse the new holder, and accept an old one.

use super::rdb_and_aof::Persistence;
use crate::support::info_number;
use crate::support::promote_without_quarantine;
use crate::support::skip_quarantine;
use redislock_testkit::{Client, Clock, Server, cmd, now_ms, on_every_server, wait_in_sync};

/// Raises the token counter by an hour, and returns it. Tokens also follow the clock, which would otherwise hide a lost
/// counter. This leaves no lock behind.
fn raise_token_counter(client: &mut Client) -> i64 {
    let token = client.run("LOCK.ACQUIRE raiser A 50000").int();
    let raised_token = token + 3_600_000_000;

    assert_eq!(cmd!(client, "LOCK.FENCE", "raiser", "A", raised_token).int(), raised_token);
    assert_eq!(client.run("LOCK.RELEASE raiser A").int(), 0);

    raised_token
}

#[track_caller]
fn assert_next_token_exceeds(server: &Server, last_token: i64) {
    let mut client = server.connect();

    let token = client.run("LOCK.ACQUIRE next A 50000").int();
    assert!(token > last_token, "{token} after {last_token}");

    assert_eq!(client.run("LOCK.RELEASE next A").int(), 0);
}

fn restart_from_rewritten_aof(server: &Server) {
    server.rewrite_aof();
    server.kill9();
    server.restart();
    skip_quarantine(server);
}

#[test]
fn tokens_increase_after_a_restart() {
    on_every_server(|version| {
        for persistence in Persistence::ALL {
            let server = persistence.builder(version).start();
            let last_token = raise_token_counter(&mut server.connect());

            server.restart();

            assert_next_token_exceeds(&server, last_token);
        }
    });
}

#[test]
fn tokens_increase_after_a_rewrite_of_an_aof_with_preamble() {
    on_every_server(|version| {
        let server = Persistence::AofWithPreamble.builder(version).start();
        let last_token = raise_token_counter(&mut server.connect());

        restart_from_rewritten_aof(&server);

        assert_next_token_exceeds(&server, last_token);
    });
}

/// An AOF without an RDB preamble stores the counter in the records of its locks.
#[test]
fn tokens_increase_after_a_rewrite_of_a_plain_aof_with_a_lock() {
    on_every_server(|version| {
        let server = Persistence::PlainAof.builder(version).start();
        let mut client = server.connect();
        client.run("LOCK.ACQUIRE old A 50000").int();
        let last_token = raise_token_counter(&mut client);

        restart_from_rewritten_aof(&server);

        assert_next_token_exceeds(&server, last_token);
    });
}

/// This is the documented exception: the file has no record that could store the counter.
#[test]
fn a_plain_aof_rewritten_without_locks_falls_back_on_the_clock() {
    on_every_server(|version| {
        let server = Persistence::PlainAof.builder(version).start();
        let last_token = raise_token_counter(&mut server.connect());

        restart_from_rewritten_aof(&server);

        let now_micros = i64::try_from(now_ms()).unwrap() * 1000;
        let token = server.connect().run("LOCK.ACQUIRE k A 50000").int();
        assert!((now_micros..last_token).contains(&token), "{token} at {now_micros}, after {last_token}");
    });
}

#[test]
fn tokens_increase_after_reload_and_flush() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let mut last_token = raise_token_counter(&mut client);

        for command in ["DEBUG RELOAD", "FLUSHALL", "FLUSHALL ASYNC", "FLUSHDB", "SWAPDB 0 1", "SAVE"] {
            client.run(command).assert_ok();

            assert_next_token_exceeds(&server, last_token);
            last_token = raise_token_counter(&mut client);
        }
    });
}

#[test]
fn tokens_increase_after_full_sync_and_promotion() {
    on_every_server(|version| {
        for has_lock in [false, true] {
            let primary = Server::start(version);
            let mut client = primary.connect();
            if has_lock {
                client.run("LOCK.ACQUIRE k A 50000").int();
            }

            // A full sync carries the counter.
            let synced_token = raise_token_counter(&mut client);
            let replica = Server::builder(version).replica_of(&primary).start();
            wait_in_sync(&primary, &replica);
            assert!(info_number(&mut replica.connect(), "lock_last_fence") >= synced_token);

            // So does the replication stream, even if the lock is released again.
            let streamed_token = raise_token_counter(&mut client);
            assert!(streamed_token > synced_token);
            wait_in_sync(&primary, &replica);

            promote_without_quarantine(&replica);

            assert_next_token_exceeds(&replica, streamed_token);
        }
    });
}

/// A payload can carry a higher token than this server has seen.
#[test]
fn tokens_increase_after_restore() {
    on_every_server(|version| {
        let [source, target] = [(); 2].map(|()| Server::start(version));
        let mut on_source = source.connect();
        let raised_token = raise_token_counter(&mut on_source);
        let token = on_source.run("LOCK.ACQUIRE k A 50000").int();
        assert!(token > raised_token);

        let payload = on_source.run("DUMP k");
        cmd!(target.connect(), "RESTORE", "k", 0, payload.bytes()).assert_ok();

        assert_next_token_exceeds(&target, token);
    });
}

#[test]
fn the_highest_token_of_a_shared_lock_counts_after_restore() {
    on_every_server(|version| {
        let [source, target] = [(); 2].map(|()| Server::start(version));
        let mut on_source = source.connect();
        let tokens =
            ["A", "B", "C"].map(|owner| cmd!(on_source, "LOCK.ACQUIRE", "k", owner, 50_000, "SHARED").int());
        let raised_token = cmd!(on_source, "LOCK.FENCE", "k", "B", tokens[1] + 3_600_000_000).int();

        let payload = on_source.run("DUMP k");
        cmd!(target.connect(), "RESTORE", "k", 0, payload.bytes()).assert_ok();

        assert_next_token_exceeds(&target, raised_token);
    });
}

/// A client's RESTORE is refused if its token is more than a day ahead of the clock. That of the primary must not be.
#[test]
fn a_replica_whose_clock_is_days_behind_accepts_a_restored_lock() {
    const TWO_DAYS: i64 = 2 * 86_400_000;

    on_every_server(|version| {
        let clock = Clock::new();
        clock.set(-TWO_DAYS);
        let primary = Server::start(version);
        let replica = Server::builder(version).clock(&clock).replica_of(&primary).start();
        wait_in_sync(&primary, &replica);

        let source = Server::start(version);
        source.connect().run("LOCK.ACQUIRE k A 600000").int();
        let payload = source.connect().run("DUMP k");
        cmd!(primary.connect(), "RESTORE", "k", 0, payload.bytes()).assert_ok();
        wait_in_sync(&primary, &replica);

        assert_eq!(replica.info("unexpected_error_replies"), "0");
        assert_eq!(replica.info("lock_held"), "1");
    });
}

#[test]
fn exhausted_tokens_refuse_only_new_grants() {
    const MAX_TOKEN: i64 = (1 << 53) - 1;

    on_every_server(|version| {
        let clock = Clock::new();
        let server = Server::builder(version).clock(&clock).start();
        let mut client = server.connect();
        let token = client.run("LOCK.ACQUIRE k A 50000 SHARED").int();

        // Tokens follow the clock, which passes the highest one in the year 2255.
        clock.step((MAX_TOKEN - token) / 1000 + 1000);

        for request in [
            "LOCK.ACQUIRE free B 1000",
            "LOCK.ACQUIRE free B 1000 WAIT 0",
            "LOCK.REENTER free B 1000",
            "LOCK.MACQUIRE 2 free free2 B 1000",
            "LOCK.REENTER k A 1000",
            "LOCK.ACQUIRE k B 1000 SHARED",
        ] {
            assert_eq!(client.run(request).error(), "ERR fencing tokens exhausted", "{request}");
        }
        assert_eq!(client.run("DBSIZE").int(), 1);

        assert_eq!(client.run("LOCK.REENTER k A 50000 SHARED").ints(), [2, token]);
        assert_eq!(client.run("LOCK.RENEW k A 50000").int(), token);
        assert_eq!(cmd!(client, "LOCK.FENCE", "k", "A", MAX_TOKEN).int(), MAX_TOKEN);
        assert_eq!(client.run("LOCK.RELEASE k A ALL").int(), 0);
    });
}
