//! What the server's generic commands do to a lock: RESTORE, RENAME, MIGRATE, COPY, EXPIRE, UNLINK and others.
//!
//! The "native TTL" is the key's own, which PTTL shows. The module keeps it equal to that of the longest lease.

use std::thread;
use std::time::Duration;

use super::rdb_and_aof::{Persistence, create_sample_keys, module_type_id};
use crate::support::copies::Snapshot;
use crate::support::{TIMEOUT, info_number, pipeline, short_native_ttl};
use redislock_testkit::{
    Client, Holder, LockInfo, Server, cmd, eventually, now_ms, on_every_server, wait_in_sync,
};

/// The checksum of a DUMP payload: CRC-64 with the Jones polynomial.
fn crc64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |crc, byte| {
        (0..8).fold(crc ^ u64::from(*byte), |crc: u64, _| {
            if crc & 1 == 0 { crc >> 1 } else { (crc >> 1) ^ 0x95ac_9329_ac4b_c9b5 }
        })
    })
}

/// Returns a changed copy of a DUMP payload, with a valid checksum.
fn patch_payload(payload: &[u8], change: impl FnOnce(&mut [u8])) -> Vec<u8> {
    let mut patched = payload.to_vec();
    let (body, checksum) = patched.split_at_mut(payload.len() - 8);

    change(body);
    checksum.copy_from_slice(&crc64(body).to_le_bytes());

    patched
}

/// Gives owner A two holds of `k`, and returns its token.
fn acquire_two_holds(client: &mut Client) -> i64 {
    let token = client.run("LOCK.REENTER k A 50000").ints()[1];
    assert_eq!(client.run("LOCK.REENTER k A 50000").ints(), [2, token]);

    token
}

/// Creates a lock that is large enough for the server to free it in the background.
fn create_large_lock(client: &mut Client, key: &str) {
    for owner in 0..200 {
        cmd!(client, "LOCK.ACQUIRE", key, owner, 50_000, "SHARED").int();
    }
}

#[track_caller]
fn assert_native_ttl_is_near(client: &mut Client, lease_ttl: i64, after: &str) {
    let native_ttl = client.run("PTTL k").int();

    assert!((native_ttl - lease_ttl).abs() < 5000, "after {after}: PTTL {native_ttl}, lease {lease_ttl}");
}

#[test]
fn the_crc64_helper_matches_the_check_value_of_redis() {
    assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
}

#[test]
fn restore_refuses_and_logs_a_payload_of_a_newer_build() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        client.run("CONFIG SET rdbcompression no").assert_ok();
        let token = client.run("LOCK.ACQUIRE k A 50000").int();
        let payload = client.run("DUMP k").bytes().to_vec();

        // After the type id come an opcode, the length of a string, and the lock's version as its first byte.
        assert_eq!(payload[2..10], module_type_id(3));
        assert_eq!((payload[10], payload[12]), (5, 3));
        let newer_type = patch_payload(&payload, |bytes| bytes[2..10].copy_from_slice(&module_type_id(4)));
        let newer_lock = patch_payload(&payload, |bytes| bytes[12] = 5);

        // This shows that the checksum is not the reason for the refusals.
        cmd!(client, "RESTORE", "same", 0, patch_payload(&payload, |_| {})).assert_ok();

        for newer_payload in [newer_type, newer_lock] {
            let old_line_count = server.log().lines().count();

            assert_eq!(cmd!(client, "RESTORE", "k2", 0, newer_payload).error_code(), "ERR");

            let log = server.log();
            let new_lines: Vec<_> = log.lines().skip(old_line_count).collect();
            assert!(new_lines.iter().any(|line| line.contains("newer")), "{new_lines:?}");
        }

        assert_eq!(client.run("EXISTS k2").int(), 0);
        assert_eq!(client.run("LOCK.RENEW k A 50000").int(), token);
    });
}

/// A panic in the decoder must not crash the server.
#[test]
fn restore_of_a_damaged_payload_fails_or_creates_a_valid_lock() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let token = client.run("LOCK.ACQUIRE k A 50000").int();
        client.run("LOCK.ACQUIRE shared A 50000 SHARED").int();
        client.run("LOCK.ACQUIRE shared B 50000 SHARED LIMIT 3").int();

        let mut accepted = 0;
        for key in ["k", "shared"] {
            let payload = cmd!(client, "DUMP", key).bytes().to_vec();

            for offset in 10..payload.len() - 10 {
                for value in [0, 1, 0x7f, 0x80, 0xff] {
                    let damaged = patch_payload(&payload, |bytes| bytes[offset] = value);
                    let reply = cmd!(client, "RESTORE", "k2", 0, damaged, "REPLACE");
                    accepted += i32::from(!reply.is_error());

                    let info = client.run("LOCK.INFO k2");
                    assert!(!info.is_error(), "byte {offset} as {value}: {info:?}");
                }
            }
        }

        // A changed byte in a deadline or an owner gives a different lock, but a valid one.
        assert!(accepted > 0);
        assert_eq!(client.run("LOCK.RENEW k A 50000").int(), token);
    });
}

#[test]
fn restore_recreates_the_dumped_lease_whatever_its_ttl_argument() {
    on_every_server(|version| {
        let server = Server::start(version);
        let replica = Server::builder(version).replica_of(&server).start();
        let mut client = server.connect();
        let token = acquire_two_holds(&mut client);
        let payload = client.run("DUMP k").bytes().to_vec();
        let deadline = now_ms() + 50_000;

        assert_eq!(cmd!(client, "RESTORE", "k", 0, &payload[..]).error_code(), "BUSYKEY");

        for (ttl, option) in [
            (0, None),
            (0, Some("REPLACE")),
            (3_600_000, None),
            (5000, Some("REPLACE")),
            (deadline, Some("ABSTTL")),
        ] {
            let case = format!("RESTORE with {ttl} and {option:?}");
            assert_eq!(client.run("LOCK.RELEASE k A ALL").int(), 0);
            if option == Some("REPLACE") {
                client.run("LOCK.ACQUIRE k X 50000").int();
            }

            match option {
                Some(option) => cmd!(client, "RESTORE", "k", ttl, &payload[..], option).assert_ok(),
                None => cmd!(client, "RESTORE", "k", ttl, &payload[..]).assert_ok(),
            }

            assert_eq!(client.run("DUMP k").bytes(), payload, "{case}");
            let holder = Holder::of(&mut client, "k");
            assert_eq!((holder.owner, holder.holds, holder.fence), (b"A".to_vec(), 2, token));

            assert_native_ttl_is_near(&mut client, holder.ttl, &case);
            wait_in_sync(&server, &replica);
            assert_native_ttl_is_near(&mut replica.connect(), holder.ttl, &case);

            client.run("LOCK.RENEW k X 1000").assert_nil();
            client.run("LOCK.ACQUIRE k B 1000").assert_nil();
            assert_eq!(client.run("LOCK.RENEW k A 50000").int(), token);
            assert_eq!(client.run("LOCK.RELEASE k A").int(), 1);
        }

        wait_in_sync(&server, &replica);
        Snapshot::of(&mut client, b"k").expect("it is held").assert_kept(&mut replica.connect(), b"k");
    });
}

#[test]
fn restore_does_not_revive_an_expired_lease() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let replies = pipeline(&mut client, &["LOCK.ACQUIRE k A 300", "DUMP k"]);
        assert!(replies[0].int() > 0);
        let payload = replies[1].bytes();
        thread::sleep(Duration::from_millis(350));

        cmd!(client, "RESTORE", "restored", 0, payload).assert_ok();

        client.run("LOCK.INFO restored").assert_nil();
        client.run("LOCK.RENEW restored A 50000").assert_nil();
        assert!(client.run("LOCK.ACQUIRE restored B 50000").int() > 0);

        // The key must not leak if no LOCK command ever reads it.
        cmd!(client, "RESTORE", "unused", 0, payload).assert_ok();
        eventually(TIMEOUT, || client.run("EXISTS unused").int() == 0);
    });
}

/// A lock that stored its key's name or database would stop working after these commands.
#[test]
fn a_lock_follows_its_key_by_rename_and_move() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        let token = client.run("LOCK.ACQUIRE k A 50000").int();
        client.run("LOCK.ACQUIRE k2 X 60000").int();

        assert_eq!(client.run("RENAMENX k k2").int(), 0);
        client.run("RENAME k k2").assert_ok();

        client.run("LOCK.RENEW k A 50000").assert_nil();
        client.run("LOCK.RENEW k2 X 50000").assert_nil();
        client.run("LOCK.RELEASE k2 X").assert_nil();
        assert_eq!(client.run("LOCK.RENEW k2 A 50000").int(), token);
        assert!(client.run("LOCK.ACQUIRE k B 50000").int() > token, "the old name is free");

        assert_eq!(client.run("RENAMENX k2 k3").int(), 1);
        assert_eq!(client.run("MOVE k3 1").int(), 1);

        client.run("SET in-db-0 v").assert_ok();
        client.run("LOCK.RENEW k3 A 50000").assert_nil();
        client.run("SELECT 1").assert_ok();
        assert_eq!(client.run("EXISTS in-db-0").int(), 0, "MOVE does not change the selected database");

        let native_ttl = client.run("PTTL k3").int();
        assert!((1..=50_000).contains(&native_ttl), "{native_ttl}");
        assert_eq!(client.run("LOCK.RELEASE k3 A").int(), 0);
    });
}

#[test]
fn migrate_moves_a_lock_unchanged() {
    on_every_server(|version| {
        let [source, target] = [(); 2].map(|()| Server::builder(version).default_user_on().start());
        let mut on_source = source.connect();
        let token = acquire_two_holds(&mut on_source);
        let payload = on_source.run("DUMP k");

        cmd!(on_source, "MIGRATE", "127.0.0.1", target.port(), "k", 0, 10_000).assert_ok();

        on_source.run("LOCK.INFO k").assert_nil();
        on_source.run("LOCK.RENEW k A 50000").assert_nil();

        let mut on_target = target.connect();
        assert_eq!(on_target.run("DUMP k"), payload);

        let native_ttl = on_target.run("PTTL k").int();
        let lease_ttl = Holder::of(&mut on_target, "k").ttl;
        assert!((native_ttl - lease_ttl).abs() < 5000, "PTTL {native_ttl}, lease {lease_ttl}");

        assert_eq!(on_target.run("LOCK.RENEW k A 50000").int(), token);
        assert_eq!(on_target.run("LOCK.RELEASE k A").int(), 1);
    });
}

#[test]
fn copy_refuses_a_lock() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        client.run("LOCK.ACQUIRE k A 50000").int();

        for copy in ["COPY k k2", "COPY k k2 DB 1", "COPY k k2 REPLACE"] {
            assert!(client.run(copy).is_error(), "{copy}");
        }

        assert_eq!(client.run("EXISTS k2").int(), 0);
        assert_eq!(client.run("DBSIZE").int(), 1);
    });
}

#[test]
fn the_native_ttl_follows_the_longest_lease() {
    on_every_server(|version| {
        let server = Persistence::AofWithPreamble.builder(version).start();
        let replica = Server::builder(version).replica_of(&server).start();
        let mut client = server.connect();

        let assert_ttls_match = |client: &mut Client, after: &str| {
            wait_in_sync(&server, &replica);
            let info = LockInfo::of(client, "k").unwrap();
            let longest_ttl = info.holders.iter().map(|holder| holder.ttl).max().unwrap();

            assert_native_ttl_is_near(client, longest_ttl, after);
            assert_native_ttl_is_near(&mut replica.connect(), longest_ttl, after);
        };

        for command in [
            "LOCK.ACQUIRE k A 50000 SHARED",
            "LOCK.RENEW k A 70000",
            "LOCK.ACQUIRE k B 20000 SHARED",
            "LOCK.REENTER k B 90000 SHARED",
            "LOCK.RELEASE k B ALL",
            "LOCK.RENEW k A 40000",
            "LOCK.ACQUIRE k B 60000 SHARED",
            "LOCK.BREAK k B",
            "LOCK.REENTER k A 80000",
            "LOCK.DOWNGRADE k A",
        ] {
            let reply = client.run(command);

            assert!(!reply.is_error() && !reply.is_nil(), "{command}: {reply:?}");
            assert_ttls_match(&mut client, command);
        }

        server.restart();
        assert_ttls_match(&mut server.connect(), "a restart");
    });
}

#[test]
fn after_expire_and_persist_the_native_ttl_is_that_of_the_lease() {
    let has_lease_ttl = |client: &mut Client| (30_000..=50_000).contains(&client.run("PTTL k").int());

    on_every_server(|version| {
        let server = Persistence::AofWithPreamble.builder(version).module_args(["max-ttl", "50000"]).start();
        let replica = Server::builder(version).replica_of(&server).start();
        let mut client = server.connect();
        let token = client.run("LOCK.ACQUIRE k A 50000").int();

        let short_ttl = short_native_ttl(version);
        let in_an_hour = now_ms() / 1000 + 3600;
        for command in [
            "EXPIRE k 3600",
            "EXPIRE k 1",
            &format!("PEXPIRE k {short_ttl}"),
            "PERSIST k",
            &format!("EXPIREAT k {in_an_hour}"),
            &format!("PEXPIREAT k {in_an_hour}000"),
        ] {
            assert_eq!(client.run(command).int(), 1, "{command}");

            for node in [&server, &replica] {
                let mut observer = node.connect();
                eventually(TIMEOUT, || has_lease_ttl(&mut observer));
            }
            assert_eq!(Holder::of(&mut client, "k").fence, token, "{command}");
        }

        // The same holds in a transaction and in a script.
        client.run("MULTI").assert_ok();
        assert_eq!(cmd!(client, "PEXPIRE", "k", short_ttl).text(), "QUEUED");
        assert_eq!(client.run("PERSIST k").text(), "QUEUED");
        assert_eq!(cmd!(client, "PEXPIRE", "k", short_ttl).text(), "QUEUED");
        assert_eq!(client.run("EXEC").ints(), [1, 1, 1]);

        // The reply is 0 if the previous short TTL has just removed the key, and the module has yet to restore it.
        cmd!(client, "EVAL", "return redis.call('PEXPIRE', KEYS[1], ARGV[1])", 1, "k", short_ttl).int();

        thread::sleep(Duration::from_millis(u64::from(short_ttl) + 30));
        assert_eq!(client.run("LOCK.RENEW k A 50000").int(), token);

        // The AOF has all these commands, and replaying them must not end the lease either.
        server.kill9();
        server.restart();

        let mut client = server.connect();
        assert!(has_lease_ttl(&mut client));
        assert_eq!(client.run("LOCK.RENEW k A 50000").int(), token);
    });
}

#[test]
fn an_expiry_in_the_past_deletes_the_lock() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        for expire in ["EXPIRE k -1", "PEXPIRE k 0", "EXPIREAT k 1"] {
            let token = client.run("LOCK.ACQUIRE k A 50000").int();

            assert_eq!(client.run(expire).int(), 1, "{expire}");

            client.run("LOCK.INFO k").assert_nil();
            client.run("LOCK.RENEW k A 50000").assert_nil();
            assert!(client.run("LOCK.ACQUIRE k B 50000").int() > token);
            assert_eq!(client.run("LOCK.RELEASE k B").int(), 0);
        }
    });
}

#[test]
fn introspection_commands_support_locks() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        create_sample_keys(&mut client);

        assert_eq!(client.run("TYPE plain").text(), "redislock");

        let scan = client.run("SCAN 0 COUNT 1000 TYPE redislock");
        assert_eq!(scan.array()[1].array().len(), 10);

        let plain_bytes = client.run("MEMORY USAGE plain").int();
        assert!((30..500).contains(&plain_bytes), "{plain_bytes} bytes");
        assert!(client.run("MEMORY USAGE shared").int() > plain_bytes);

        for command in ["OBJECT ENCODING plain", "OBJECT IDLETIME plain", "OBJECT REFCOUNT plain"] {
            let reply = client.run(command);
            assert!(!reply.is_error() && !reply.is_nil(), "{command}: {reply:?}");
        }

        assert_eq!(client.run("TOUCH plain").int(), 1);
    });
}

/// Lazy freeing calls the module on a background thread, which must not crash the server.
#[test]
fn locks_are_freed_in_the_background() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        create_large_lock(&mut client, "k");
        let freed_before = info_number(&mut client, "lazyfreed_objects");

        assert_eq!(client.run("UNLINK k").int(), 1);
        eventually(TIMEOUT, || info_number(&mut client, "lazyfreed_objects") > freed_before);

        for flush in ["FLUSHALL ASYNC", "FLUSHALL SYNC", "FLUSHDB ASYNC", "FLUSHDB"] {
            create_large_lock(&mut client, "k");
            create_sample_keys(&mut client);

            client.run(flush).assert_ok();

            assert_eq!(client.run("DBSIZE").int(), 0);
            client.run("LOCK.RENEW k 7 1000").assert_nil();
            eventually(TIMEOUT, || info_number(&mut client, "lazyfree_pending_objects") == 0);
        }

        // With this setting, the server also frees an overwritten value in the background.
        create_large_lock(&mut client, "k");
        client.run("CONFIG SET lazyfree-lazy-server-del yes").assert_ok();
        client.run("SET k v").assert_ok();

        create_large_lock(&mut client, "k2");
        client.run("RENAME k k2").assert_ok();
        assert_eq!(client.run("GET k2").text(), "v");
    });
}
