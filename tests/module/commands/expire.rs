//! EXPIRE, its relatives and PERSIST on a lock's key renew its leases. Django's `cache.touch` sends them.

use crate::support::group::{Group, settled};
use crate::support::{TIMEOUT, assert_waits, pipeline, waiter};
use redislock_testkit::{
    Client, Cluster, Fsync, Holder, LockInfo, Server, cmd, eventually, holders, now_ms, on_every_server,
    wait_in_sync,
};
use std::ops::RangeInclusive;

/// What is left of leases of a minute and of an hour while a test runs.
const MINUTE: RangeInclusive<i64> = 1..=60_000;
const HOUR: RangeInclusive<i64> = 3_000_000..=3_601_000;

#[track_caller]
fn assert_lease(client: &mut Client, key: &str, expected: RangeInclusive<i64>) {
    let ttl = Holder::of(client, key).ttl;
    assert!(expected.contains(&ttl), "{key} has {ttl} ms left");

    eventually(TIMEOUT, || expected.contains(&cmd!(client, "PTTL", key).int()));
}

/// One script takes a lease and sends EXPIRE, so that no load on the machine can come between them.
const ACQUIRE_AND_EXPIRE: &str =
    "redis.call('LOCK.ACQUIRE', KEYS[1], 'first', 1000) return redis.call('EXPIRE', KEYS[1], 3600)";

#[test]
fn a_rival_is_refused_after_the_old_end_of_the_lease() {
    on_every_server(|version| {
        let server = Server::start(version);
        let cluster = Cluster::start(version, 1);

        for server in [&server, cluster.node(0)] {
            let mut client = server.connect();
            assert_eq!(cmd!(client, "EVAL", ACQUIRE_AND_EXPIRE, 1, "k").int(), 1);
            let mut waiting = waiter(server, "k", "third");

            super::outlive(1000);

            client.run("LOCK.ACQUIRE k second 1000").assert_nil();
            assert_waits(&mut waiting);
            assert_eq!(client.run("LOCK.RELEASE k first").int(), 0);
            waiting.read().int();
        }
    });
}

#[test]
fn each_form_renews_up_to_max_ttl_and_keeps_the_token() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["max-ttl", "3600000"]).start();
        let mut client = server.connect();
        let in_an_hour = now_ms() + 3_600_000;

        let mut commands = vec![
            "EXPIRE k 3500".to_owned(),
            "PEXPIRE k 3500000".to_owned(),
            format!("EXPIREAT k {}", in_an_hour / 1000),
            format!("PEXPIREAT k {in_an_hour}"),
            "EXPIRE k 999999999".to_owned(),
            "PERSIST k".to_owned(),
        ];
        if !version.is_redis_6() {
            commands.extend(
                ["EXPIRE k 3500 XX", "EXPIRE k 3500 GT", "LOCK.GUARD k A EXPIRE k 3500"].map(str::to_owned),
            );
        }

        for command in commands {
            let token = client.run("LOCK.ACQUIRE k A 60000").int();
            assert_eq!(client.run(&command).int(), 1, "{command}");

            assert_lease(&mut client, "k", HOUR);
            assert_eq!(Holder::of(&mut client, "k").fence, token);
            assert_eq!(client.run("LOCK.RELEASE k A").int(), 0);
        }
    });
}

#[test]
fn an_earlier_expiry_a_refused_command_and_a_restore_change_no_lease() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        client.run("LOCK.ACQUIRE k A 60000").int();
        let payload = client.run("DUMP k");

        assert_eq!(client.run("EXPIRE k 10").int(), 1);
        assert_eq!(client.run("GETEX k EX 3600").error_code(), "WRONGTYPE");
        if !version.is_redis_6() {
            assert_eq!(client.run("EXPIRE k 3600 NX").int(), 0);
            assert_eq!(client.run("EXPIRE k 3600 LT").int(), 0);
        }
        assert_eq!(client.run("DUMP k"), payload);

        for ttl in [0, 3_600_000] {
            cmd!(client, "RESTORE", "k", ttl, payload.bytes(), "REPLACE").assert_ok();
            pipeline(&mut client, &["RENAME k l", "RENAME l k"]);
            assert_lease(&mut client, "k", MINUTE);
        }
    });
}

#[test]
fn of_shared_leases_none_is_revived_or_shortened() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        client.run("LOCK.ACQUIRE k long 7200000 SHARED").int();
        client.run("LOCK.ACQUIRE k short 60000 SHARED").int();
        client.run("LOCK.ACQUIRE k over 1 SHARED").int();
        super::outlive(1);

        assert_eq!(client.run("EXPIRE k 3600").int(), 1);

        assert_eq!(holders(&mut client, "k"), ["long", "short"]);
        let leases = LockInfo::of(&mut client, "k").unwrap().holders;
        assert!(leases[0].ttl > *HOUR.end() && HOUR.contains(&leases[1].ttl), "{leases:?}");
    });
}

#[test]
fn later_commands_of_the_same_transaction_see_the_renewal() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        let replies = pipeline(
            &mut client,
            &[
                "MULTI",
                "LOCK.ACQUIRE k first 500",
                "EXPIRE k 3600",
                "DEBUG SLEEP 0.6",
                "LOCK.INFO k",
                "LOCK.ACQUIRE k second 60000",
                "EXEC",
            ],
        );

        let [.., info, rival] = replies.last().unwrap().array() else { panic!("{replies:?}") };
        rival.assert_nil();
        assert!(HOUR.contains(&LockInfo::read(info).unwrap().holders[0].ttl), "{info:?}");
    });
}

#[test]
fn the_renewal_stays_with_its_lock_when_keys_move_in_the_same_transaction() {
    on_every_server(|version| {
        let server = Server::start(version);

        for (movement, db, key, expected) in [
            ("RENAME k l", 0, "l", HOUR),
            ("RENAME k other", 0, "other", HOUR),
            ("MOVE k 1", 1, "k", HOUR),
            ("SWAPDB 0 1", 1, "k", HOUR),
            ("RENAME other k", 0, "k", MINUTE),
        ] {
            let mut client = server.connect();
            pipeline(&mut client, &["FLUSHALL", "LOCK.ACQUIRE k A 60000", "LOCK.ACQUIRE other B 60000"]);

            pipeline(&mut client, &["MULTI", "EXPIRE k 3600", movement, "EXEC"]);

            cmd!(client, "SELECT", db).assert_ok();
            assert_lease(&mut client, key, expected);
        }
    });
}

#[test]
fn a_renewed_lease_still_ends_with_its_session() {
    on_every_server(|version| {
        let server = Server::start(version);
        let (mut holder, mut client) = (server.connect(), server.connect());
        holder.run("LOCK.ACQUIRE k A 60000 SESSION").int();

        assert_eq!(client.run("EXPIRE k 3600").int(), 1);
        assert_lease(&mut client, "k", HOUR);

        holder.close();
        eventually(TIMEOUT, || client.run("EXISTS k").int() == 0);
    });
}

/// The replayed PERSIST must not count as a new one, with the higher `max-ttl` of the replica or after the restart.
#[test]
fn replicas_and_the_aof_get_the_lease_that_the_primary_has_chosen() {
    on_every_server(|version| {
        let builder = Server::builder(version).aof(Fsync::Always);
        let mut server = builder.clone().module_args(["max-ttl", "3600000"]).start();
        let replica = Server::builder(version).replica_of(&server).start();
        wait_in_sync(&server, &replica);

        pipeline(&mut server.connect(), &["LOCK.ACQUIRE k A 60000", "PERSIST k"]);
        wait_in_sync(&server, &replica);
        assert_lease(&mut replica.connect(), "k", HOUR);

        server.kill9();
        server.reconfigure(|_| builder);
        server.restart();
        assert_lease(&mut server.connect(), "k", HOUR);
    });
}

#[test]
fn a_pause_of_writes_right_after_the_command_loses_no_renewal() {
    on_every_server(|version| {
        let server = Server::start(version);
        let replica = Server::builder(version).replica_of(&server).start();
        let mut client = server.connect();
        client.run("LOCK.ACQUIRE k A 60000").int();
        wait_in_sync(&server, &replica);

        pipeline(&mut client, &["EXPIRE k 3600", "CLIENT PAUSE 600000 WRITE"]);
        assert!(HOUR.contains(&Holder::of(&mut client, "k").ttl));

        // A manual failover would happen in this pause. Older servers let the module write only after it. On the
        // releases of Valkey for which it warns of COPY, it must not write earlier.
        if version.release() < (7, 2) || server.log().contains("COPY with DB") {
            client.run("CLIENT UNPAUSE").assert_ok();
        }
        eventually(TIMEOUT, || HOUR.contains(&Holder::of(&mut replica.connect(), "k").ttl));
    });
}

/// The renewal also opens the other key, which has expired by then. Some releases of Valkey would leave the client in the
/// database of that `expired` event.
#[test]
fn the_caller_stays_in_its_database() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();
        client.run("SET mine value").assert_ok();
        client.run("LOCK.ACQUIRE k A 60000").int();

        let replies = pipeline(
            &mut client,
            &[
                "SELECT 1",
                "LOCK.ACQUIRE other A 50",
                "PEXPIRE other 20",
                "DEBUG SLEEP 0.1",
                "SELECT 0",
                "EXPIRE k 3600",
                "EXISTS mine",
            ],
        );

        assert_eq!(replies.last().unwrap().int(), 1);
        assert_lease(&mut client, "k", HOUR);
    });
}

/// The server has replied 1 already, so the module can't refuse.
#[test]
fn a_primary_without_a_majority_renews_too() {
    on_every_server(|version| {
        let settings = Server::builder(version).module_args(["replicas", "1", "quarantine-time", "60000"]);
        let group = Group::start_with(&settings, 1);
        let mut client = group.primary.connect();
        settled(&mut client, "LOCK.ACQUIRE k A 60000").int();

        group.freeze(true);
        assert_eq!(client.run("LOCK.ACQUIRE other A 60000").error_code(), "NOREPLICAS");
        assert_eq!(client.run("EXPIRE k 3600").int(), 1);
        assert_lease(&mut client, "k", HOUR);

        group.thaw();
        group.wait_in_sync();
        assert_lease(&mut group.replicas[0].connect(), "k", HOUR);
    });
}
