//! What a server promises after a restart, to other clients, and to other versions.

use crate::support::SOON;
use redislock_testkit::{
    Client, Clock, Fsync, LockInfo, Server, cmd, eventually, follow, holders, on_every_server, promote, send,
    until_waiting, wait_in_sync,
};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

const LONG: u64 = 50_000;

/// How long the quarantine still lasts, where there is one.
fn quarantine(client: &mut Client, line: &str) -> Option<u64> {
    let reply = client.cmd(&line.split(' ').collect::<Vec<_>>());
    let error = reply.is_error().then(|| reply.error().to_owned())?;
    let left = error.strip_prefix("QUARANTINE ").unwrap_or_else(|| panic!("{line}: {error}"));
    Some(left.split(' ').next().expect("a number").parse().expect("milliseconds"))
}

/// A primary of a newer build, as far as a replica can tell: it sends an empty data set and then one record.
fn newer_primary(data_set: Vec<u8>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for link in listener.incoming() {
            let mut link = BufReader::new(link.expect("a connection"));
            let mut line = String::new();
            while link.read_line(&mut line).is_ok_and(|length| length > 0) {
                let word = line.trim().to_uppercase();
                let out = link.get_mut();
                match &word[..] {
                    "PING" => out.write_all(b"+PONG\r\n").expect("a connection"),
                    "REPLCONF" => out.write_all(b"+OK\r\n").expect("a connection"),
                    "PSYNC" => {
                        let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), data_set.len());
                        out.write_all(&[head.as_bytes(), &data_set].concat()).expect("a connection");
                        let record = b"*3\r\n$10\r\nLOCK.APPLY\r\n$1\r\nk\r\n$2\r\n\x02x\r\n";
                        out.write_all(&[b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", &record[..]].concat())
                            .expect("a connection");
                    }
                    _ => {}
                }
                line.clear();
            }
        }
    });
    port
}

/// It would grant that lock to somebody else after a promotion.
#[test]
fn a_replica_that_cannot_read_a_lock_stops() {
    on_every_server(|version| {
        let empty = Server::builder(version).default_user_on().without_module().save().start();
        cmd!(empty.connect(), "SAVE").ok();
        let data_set = std::fs::read(empty.dir().join("dump.rdb")).expect("a dump");
        let replica = Server::builder(version).default_user_on().start();
        cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", newer_primary(data_set)).ok();
        assert!(replica.wait_for_exit(SOON).is_some(), "it goes on");
        assert!(replica.log().contains("the primary has locks that this build can't read"));
    });
}

/// A payload may carry any number. This one would use all tokens up.
#[test]
fn a_payload_with_a_token_far_ahead_is_refused() {
    on_every_server(|version| {
        let server = Server::start(version);
        let ahead = Clock::new();
        let source = Server::builder(version).clock(&ahead).start();
        ahead.step(48 * 3_600_000);
        let fence = cmd!(source.connect(), "LOCK.ACQUIRE", "k", "A", LONG).int();
        let payload = cmd!(source.connect(), "DUMP", "k");
        let mut client = server.connect();
        assert!(cmd!(client, "RESTORE", "k", 0, payload.bytes()).is_error());
        assert!(server.log().contains("more than a day ahead"));
        assert!(cmd!(client, "LOCK.ACQUIRE", "k", "B", LONG).int() < fence);
    });
}

/// A server that may have forgotten grants makes no new holder until max-ttl has passed. Who is on record goes on.
#[test]
fn quarantine_after_a_start_refuses_new_holders() {
    on_every_server(|version| {
        let settings = ["quarantine", "yes", "max-ttl", "4000"];
        let server = Server::builder(version).module_args(settings).save().start();
        let mut client = server.connect();
        for line in [
            "LOCK.ACQUIRE k A 1000",
            "LOCK.ACQUIRE k A 1000 WAIT 0",
            "LOCK.MACQUIRE 2 k l A 1000",
            "LOCK.REENTER k A 1000",
        ] {
            let left = quarantine(&mut client, line).unwrap_or_else(|| panic!("{line} is granted"));
            assert!((1..=4001).contains(&left), "{line}: {left}");
        }
        assert!(server.log().contains("quarantine after a start: no new holder for 4000 milliseconds"));
        let fence = eventually(SOON, || match quarantine(&mut client, "LOCK.ACQUIRE k A 4000 SHARED") {
            Some(_) => None,
            None => Some(LockInfo::of(&mut client, "k").expect("it is held").holders[0].fence),
        });
        server.terminate();
        server.restart();
        let mut client = server.connect();
        assert!(quarantine(&mut client, "LOCK.ACQUIRE other B 1000").is_some());
        assert!(quarantine(&mut client, "LOCK.ACQUIRE k B 1000 SHARED").is_some());
        assert_eq!(cmd!(client, "LOCK.RENEW", "k", "A", 4000).int(), fence);
        assert_eq!(cmd!(client, "LOCK.REENTER", "k", "A", 4000, "SHARED", "HOLD", 2).ints(), [2, fence]);
        // To stand alone is a new grant: others may have shared the lock.
        assert!(quarantine(&mut client, "LOCK.REENTER k A 4000 HOLD 3").is_some());
        assert_eq!(cmd!(client, "LOCK.RELEASE", "k", "A", "ALL").int(), 0);
        if version.has_config() {
            cmd!(client, "CONFIG", "SET", "lock.quarantine", "no").ok();
            assert!(cmd!(client, "LOCK.ACQUIRE", "k", "B", 1000).int() > fence);
        }
    });
}

#[test]
fn a_restart_from_a_synced_aof_needs_no_quarantine() {
    on_every_server(|version| {
        let server = Server::builder(version)
            .module_args(["quarantine", "yes", "max-ttl", "1000"])
            .aof(Fsync::Always)
            .start();
        eventually(SOON, || quarantine(&mut server.connect(), "LOCK.ACQUIRE k A 1000").is_none());
        server.kill9();
        server.restart();
        assert_eq!(quarantine(&mut server.connect(), "LOCK.ACQUIRE other A 1000"), None);
        assert!(server.log().contains("no quarantine: the AOF was written with appendfsync always"));
    });
}

/// The append-only file has every grant since the first start, but not those that were forgotten before.
#[test]
fn a_second_start_ends_no_quarantine() {
    on_every_server(|version| {
        let settings = ["quarantine", "yes", "max-ttl", "60000"];
        let server = Server::builder(version).module_args(settings).aof(Fsync::Always).start();
        let first = quarantine(&mut server.connect(), "LOCK.ACQUIRE k A 1000").expect("it sits out");
        for way in ["kill", "kill", "rewrite"] {
            eventually(SOON, || server.info("aof_current_size") != "0");
            if way == "rewrite" {
                cmd!(server.connect(), "BGREWRITEAOF").text();
                eventually(SOON, || server.info("aof_rewrite_in_progress") == "0");
            }
            server.kill9();
            server.restart();
            let left = quarantine(&mut server.connect(), "LOCK.ACQUIRE k A 1000").expect("it sits out");
            assert!(left < first, "{left} after {first}");
        }
    });
}

/// While it was a replica, it may have missed grants.
#[test]
fn a_former_primary_does_not_trust_its_file() {
    on_every_server(|version| {
        let settings = || {
            Server::builder(version).module_args(["quarantine", "yes", "max-ttl", "3000"]).aof(Fsync::Always)
        };
        let (one, two) = (settings().start(), settings().start());
        eventually(SOON, || quarantine(&mut one.connect(), "LOCK.ACQUIRE k A 1000").is_none());
        follow(&two, &one);
        promote(&two);
        follow(&one, &two);
        eventually(SOON, || one.info("aof_rewrite_in_progress") == "0");
        one.kill9();
        one.restart();
        assert!(quarantine(&mut one.connect(), "LOCK.ACQUIRE other A 1000").is_some());
    });
}

/// Valkey 9.1 makes the primary's dump the base of the replica's file, and that dump says that the quarantine is over.
#[test]
fn a_former_replica_does_not_trust_the_dump_of_its_primary() {
    on_every_server(|version| {
        let settings = || {
            Server::builder(version).module_args(["quarantine", "yes", "max-ttl", "60000"]).aof(Fsync::Always)
        };
        let (primary, replica) = (settings().config("repl-diskless-sync", "no").start(), settings().start());
        cmd!(primary.connect(), "LOCK.QUARANTINE", "END").int();
        assert_eq!(quarantine(&mut primary.connect(), "LOCK.ACQUIRE k A 1000"), None);

        follow(&replica, &primary);
        wait_in_sync(&primary, &replica);
        eventually(SOON, || replica.info("aof_rewrite_in_progress") == "0");
        replica.kill9();
        replica.restart();

        assert!(quarantine(&mut replica.connect(), "LOCK.ACQUIRE other A 1000").is_some());
    });
}

#[test]
fn quarantine_after_a_promotion_refuses_new_holders() {
    on_every_server(|version| {
        let primary = Server::start(version);
        let replica = Server::builder(version)
            .module_args(["quarantine", "yes", "max-ttl", "60000"])
            .replica_of(&primary)
            .start();
        let fence = cmd!(primary.connect(), "LOCK.ACQUIRE", "k", "A", LONG).int();
        wait_in_sync(&primary, &replica);
        promote(&replica);
        let mut client = replica.connect();
        assert!(quarantine(&mut client, "LOCK.ACQUIRE other B 1000").is_some_and(|left| left > 30_000));
        assert_eq!(cmd!(client, "LOCK.RENEW", "k", "A", LONG).int(), fence);
    });
}

/// Two teams give their workers the same names.
#[test]
fn owners_of_two_users_are_unrelated() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut control = server.connect();
        let mut login = |user: &str| {
            cmd!(control, "ACL", "SETUSER", user, "on", "nopass", "+@all", "~*").ok();
            let mut client = server.connect();
            cmd!(client, "AUTH", user, "any").ok();
            client
        };
        let [mut billing, mut billing_waits, mut orders, mut orders_waits] =
            ["billing", "billing", "orders", "orders"].map(&mut login);
        cmd!(billing, "LOCK.ACQUIRE", "invoice", "worker-2", LONG).int();
        cmd!(orders, "LOCK.ACQUIRE", "order", "worker-1", LONG).int();
        send!(billing_waits, "LOCK.ACQUIRE", "invoice", "worker-1", LONG, "WAIT", 0);
        until_waiting(&server, "invoice", 1);
        send!(orders_waits, "LOCK.ACQUIRE", "order", "worker-2", LONG, "WAIT", 0);
        until_waiting(&server, "order", 1);
        cmd!(billing, "LOCK.RELEASE", "invoice", "worker-2").int();
        assert!(billing_waits.read().int() > 0);
        cmd!(orders, "LOCK.RELEASE", "order", "worker-1").int();
        assert!(orders_waits.read().int() > 0);
    });
}

/// Nobody pushes everybody's tokens far ahead, by LOCK.FENCE or by a payload.
#[test]
fn tokens_from_outside_are_at_most_a_day_ahead() {
    on_every_server(|version| {
        let day = 24 * 3600 * 1_000_000;
        let server = Server::start(version);
        let mut client = server.connect();
        cmd!(client, "CONFIG", "SET", "rdbcompression", "no").ok();
        let fence = cmd!(client, "LOCK.ACQUIRE", "k", "A", LONG).int();
        assert!(cmd!(client, "LOCK.FENCE", "k", "A", fence + 2 * day).error().contains("a day ahead"));
        assert_eq!(cmd!(client, "LOCK.FENCE", "k", "A", fence + day / 2).int(), fence + day / 2);
        assert!(cmd!(client, "LOCK.ACQUIRE", "l", "A", LONG).int() < fence + day);
    });
}

/// A module that was loaded and never used leaves no trace in a dump, from Redis 7.2 on.
#[test]
fn a_dump_without_locks_loads_without_the_module() {
    on_every_server(|version| {
        if version.release() < (7, 2) {
            return;
        }
        let server = Server::builder(version).save().start();
        cmd!(server.connect(), "SET", "data", "v").ok();
        server.terminate();
        let plain =
            Server::builder(version).without_module().save().config("dir", server.dir().display()).start();
        assert_eq!(cmd!(plain.connect(), "GET", "data").text(), "v");
    });
}

/// Where a script travels as it was sent, its locks would get lost on replicas, and all that comes after them.
#[test]
fn scripts_that_are_replicated_verbatim_cannot_take_locks() {
    on_every_server(|version| {
        if !version.is_redis_6() {
            return;
        }
        let server = Server::builder(version).config("lua-replicate-commands", "no").start();
        let mut client = server.connect();
        let script = "return redis.call('LOCK.ACQUIRE', KEYS[1], 'A', 1000)";
        assert!(cmd!(client, "EVAL", script, 1, "k").error().contains("lua-replicate-commands"));
        assert!(cmd!(client, "LOCK.ACQUIRE", "k", "A", 1000).int() > 0);
    });
}

/// The server does not report the end of an old client's lock. Those who wait for it get it all the same, even if
/// another client asks for it at that moment, or if they also wait for other keys.
#[test]
fn waiters_for_foreign_locks_are_never_forgotten() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["foreign-locks", "yes"]).start();
        let [mut old, mut holder, mut waiter] = [(); 3].map(|()| server.connect());
        cmd!(old, "SET", "k", "token", "NX", "PX", LONG).ok();
        send!(waiter, "LOCK.ACQUIRE", "k", "W", LONG, "WAIT", 0);
        until_waiting(&server, "k", 1);
        // Both are carried out before anybody looks again whether the key is free.
        send!(old, "DEL", "k");
        send!(old, "LOCK.ACQUIRE", "k", "X", LONG, "WAIT", 0);
        assert_eq!(old.read().int(), 1);
        assert!(waiter.read().int() > 0);
        assert_eq!(cmd!(waiter, "LOCK.RELEASE", "k", "W").int(), 0);
        assert!(old.read().int() > 0);

        // An old lock comes to the second key of a waiter that the first one stops.
        assert!(cmd!(holder, "LOCK.ACQUIRE", "l", "H", LONG).int() > 0);
        send!(waiter, "LOCK.MACQUIRE", 2, "l", "m", "W", LONG, "WAIT", 0);
        until_waiting(&server, "m", 1);
        cmd!(old, "SET", "m", "token", "NX", "PX", LONG).ok();
        assert_eq!(cmd!(holder, "LOCK.RELEASE", "l", "H").int(), 0);
        assert_eq!(cmd!(old, "DEL", "m").int(), 1);
        assert!(waiter.read().int() > 0);
    });
}

/// Locks of clients that know no better: a string by SET NX PX, a hash as Redisson makes it.
#[test]
fn foreign_locks_are_waited_for() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["foreign-locks", "yes"]).start();
        let [mut old, mut new, mut waiter] = [(); 3].map(|()| server.connect());
        for kind in ["string", "hash", "sorted set"] {
            let take = |old: &mut Client, ttl: u32| match kind {
                "string" => cmd!(old, "SET", "k", "token", "NX", "PX", ttl).ok(),
                "sorted set" => {
                    cmd!(old, "ZADD", "k", 1, "token", 1, "__write__").int();
                    cmd!(old, "PEXPIRE", "k", ttl).int();
                }
                _ => {
                    cmd!(old, "HSET", "k", "client:1", 1).int();
                    cmd!(old, "PEXPIRE", "k", ttl).int();
                }
            };
            take(&mut old, 50_000);
            cmd!(new, "LOCK.ACQUIRE", "k", "N", LONG).nil();
            for line in [
                "LOCK.RENEW k N 1000",
                "LOCK.RELEASE k N",
                "LOCK.DOWNGRADE k N",
                "LOCK.FENCE k N 5",
                "LOCK.MACQUIRE 2 k l N 1000",
            ] {
                new.cmd(&line.split(' ').collect::<Vec<_>>()).nil();
            }
            assert_eq!(cmd!(new, "LOCK.BREAK", "k").error_code(), "WRONGTYPE");
            let info = cmd!(new, "LOCK.INFO", "k");
            assert_eq!(info.field("mode").text(), "foreign");
            assert!((1..=50_000).contains(&info.field("holders").array()[0].field("ttl").int()));
            for ends_by in ["DEL", "expiry"] {
                send!(waiter, "LOCK.ACQUIRE", "k", "W", LONG, "WAIT", 0);
                eventually(SOON, || cmd!(new, "LOCK.INFO", "k").field("waiters").int() == 1);
                match ends_by {
                    "DEL" => assert_eq!(cmd!(old, "DEL", "k").int(), 1),
                    _ => assert_eq!(cmd!(old, "PEXPIRE", "k", 50).int(), 1),
                }
                assert!(waiter.read().int() > 0, "{kind} that ends by {ends_by}");
                // The old side sees a key that is there.
                assert!(cmd!(old, "SET", "k", "token", "NX", "PX", 1000).is_nil());
                assert_eq!(holders(&mut new, "k"), ["W"]);
                cmd!(new, "LOCK.RELEASE", "k", "W").int();
                take(&mut old, 50_000);
            }
            cmd!(old, "DEL", "k").int();
        }
        // What has no time to live is data.
        cmd!(old, "SET", "k", "data").ok();
        assert_eq!(cmd!(new, "LOCK.ACQUIRE", "k", "N", LONG, "WAIT", 0).error_code(), "WRONGTYPE");
    });
}
