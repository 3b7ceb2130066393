//! A lease that outlasts a quarantine is recovered after a crash, and one that has ended is not.

use super::entries::{contains, until_written};
use super::support::{assert_pauses, crash, pair, pause, until_entries, until_logged};
use crate::hosting::full_memory::for_each;
use crate::support::{TIMEOUT, info_number, pipeline, skip_quarantine, waiter};
use redislock_testkit::{
    Clock, Cluster, Fsync, Holder, LockInfo, Server, cmd, eventually, follow, holders, on_every_server,
    promote, slot_of, wait_in_sync,
};
use std::fs;

const DAY: i64 = 86_400_000;

#[test]
fn the_holder_of_a_recovered_lease_renews_and_releases_it() {
    on_every_server(|version| {
        let server = Server::start(version);
        let token = cmd!(server.connect(), "LOCK.ACQUIRE", "k", "anna", DAY).int();
        until_entries(&server, 1);

        crash(&server);
        assert_pauses(&server);
        let mut client = server.connect();

        assert!(Holder::of(&mut client, "k").ttl > DAY - 600_000);
        assert_eq!(client.run("LOCK.RENEW k anna 600000").int(), token);
        until_logged(&server, "leases recovered from the lease file: 1");

        skip_quarantine(&server);
        client.run("LOCK.ACQUIRE k ben 600000").assert_nil();
        assert_eq!(client.run("LOCK.RELEASE k anna").int(), 0);
        assert!(client.run("LOCK.ACQUIRE k ben 600000").int() > token);
    });
}

#[test]
fn every_kind_of_lease_is_recovered_as_it_was_also_after_a_second_crash() {
    on_every_server(|version| {
        let server = Server::start(version);
        let large = "k".repeat(1_000);
        let keys = ["nested", "readers", "weighted", "one", "other", "downgraded", &large];

        pipeline(
            &mut server.connect(),
            &[
                "SELECT 3",
                "LOCK.ACQUIRE nested anna 600000",
                "LOCK.REENTER nested anna 600000",
                "LOCK.ACQUIRE readers anna 600000 SHARED",
                "LOCK.ACQUIRE readers ben 600000 SHARED",
                "LOCK.ACQUIRE weighted anna 600000 SHARED LIMIT 10 PERMITS 6",
                "LOCK.MACQUIRE 2 one other anna 600000",
                "LOCK.ACQUIRE downgraded anna 600000",
                "LOCK.DOWNGRADE downgraded anna",
                &format!("LOCK.ACQUIRE {large} anna 600000"),
            ],
        );
        until_entries(&server, 8);

        let locks = || {
            let mut client = server.connect();
            client.run("SELECT 3").assert_ok();

            keys.map(|key| {
                let LockInfo { mode, limit, holders, .. } = LockInfo::of(&mut client, key).expect(key);
                let holders: Vec<_> =
                    holders.into_iter().map(|holder| (holder.owner, holder.holds, holder.fence)).collect();
                (mode, limit, holders)
            })
        };

        let before = locks();
        for _ in 0..2 {
            crash(&server);
            assert_eq!(locks(), before);
        }
    });
}

#[test]
fn a_young_lease_gets_an_entry_when_it_becomes_long() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        for key in ["short", "renewed", "expired", "persisted"] {
            cmd!(client, "LOCK.ACQUIRE", key, "anna", 30_000).int();
        }
        pipeline(&mut client, &["LOCK.RENEW renewed anna 600000", "EXPIRE expired 600", "PERSIST persisted"]);
        until_entries(&server, 3);

        crash(&server);
        let is_held = |key| LockInfo::of(&mut server.connect(), key).is_some();
        assert_eq!(["short", "renewed", "expired", "persisted"].map(is_held), [false, true, true, true]);
    });
}

#[test]
fn each_end_of_a_lease_erases_its_entry_on_the_primary_and_its_replica() {
    on_every_server(|version| {
        let (primary, replica) = pair(&Server::builder(version));
        let mut client = primary.connect();

        // This lock keeps the server from being idle, which would clear all entries.
        pipeline(&mut client, &["SELECT 5", "LOCK.ACQUIRE kept anna 600000", "SELECT 0"]);

        for end in [
            "LOCK.RELEASE k anna",
            "LOCK.MRELEASE 1 k anna",
            "LOCK.BREAK k",
            "LOCK.RENEW k anna 1000",
            "DEL k",
            "UNLINK k",
            "SET k value",
            "EXPIRE k -1",
            "FLUSHDB",
            "SWAPDB 0 1",
        ] {
            client.run("LOCK.ACQUIRE k anna 600000").int();
            [&primary, &replica].into_iter().for_each(|server| until_entries(server, 2));

            pipeline(&mut client, &[end]);
            [&primary, &replica].into_iter().for_each(|server| until_entries(server, 1));
            client.run("DEL k").int();
        }

        let mut session = primary.connect();
        session.run("LOCK.ACQUIRE k anna 600000 SESSION").int();
        until_entries(&replica, 2);
        drop(session);
        [&primary, &replica].into_iter().for_each(|server| until_entries(server, 1));

        crash(&primary);
        assert_eq!(LockInfo::of(&mut primary.connect(), "k"), None);
    });
}

#[test]
fn a_lease_that_expires_frees_its_entry() {
    on_every_server(|version| {
        let server = Server::builder(version).module_args(["quarantine-time", "100"]).start();

        pipeline(&mut server.connect(), &["LOCK.ACQUIRE kept anna 600000", "LOCK.ACQUIRE k anna 1000"]);
        eventually(TIMEOUT, || server.connect().run("EXISTS k").int() == 0);

        until_entries(&server, 1);
    });
}

#[test]
fn a_hand_off_leaves_only_the_new_holder_on_the_primary_and_its_replica() {
    on_every_server(|version| {
        let (primary, replica) = pair(&Server::builder(version));
        primary.connect().run("LOCK.ACQUIRE k anna 600000").int();

        let mut ben = waiter(&primary, "k", "ben");
        primary.connect().run("LOCK.RELEASE k anna").int();
        ben.read().int();

        for server in [&primary, &replica] {
            let has = |owner| contains(&fs::read(server.lease_file()).unwrap(), owner);
            eventually(TIMEOUT, || has("ben") && !has("anna"));
        }
    });
}

#[test]
fn a_lock_that_moves_is_recovered_at_its_new_key() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        pipeline(&mut client, &["LOCK.ACQUIRE old anna 600000 SHARED", "LOCK.ACQUIRE old ben 600000 SHARED"]);
        pipeline(&mut client, &["RENAME old new", "MOVE new 2"]);

        // This transaction follows the moves, and its entry follows theirs.
        client.run("LOCK.ACQUIRE last anna 600000").int();
        until_entries(&server, 3);

        crash(&server);
        let mut client = server.connect();
        assert_eq!(["old", "new"].map(|key| LockInfo::of(&mut client, key)), [None, None]);

        client.run("SELECT 2").assert_ok();
        assert_eq!(holders(&mut client, "new").len(), 2);
    });
}

#[test]
fn the_higher_token_wins_and_other_types_stay() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        // The dump has an earlier holder of one key, and a string at another.
        pipeline(&mut client, &["LOCK.ACQUIRE newer anna 600000", "SET string value", "SAVE", "DEL string"]);
        pipeline(&mut client, &["LOCK.RELEASE newer anna", "LOCK.ACQUIRE newer ben 600000"]);
        client.run("LOCK.ACQUIRE string ben 600000").int();
        eventually(TIMEOUT, || contains(&fs::read(server.lease_file()).unwrap(), "string"));

        crash(&server);
        let mut client = server.connect();
        client.run("LOCK.RENEW newer anna 600000").assert_nil();
        assert_eq!(Holder::of(&mut client, "newer").owner, b"ben");
        assert_eq!(client.run("GET string").text(), "value");
        until_entries(&server, 1);

        // Now the dump has a later holder than the lease file.
        let older_file = fs::read(server.lease_file()).unwrap();
        skip_quarantine(&server);
        pipeline(&mut client, &["LOCK.RELEASE newer ben", "LOCK.ACQUIRE newer cleo 600000", "SAVE"]);

        server.kill9();
        fs::write(server.lease_file(), older_file).unwrap();
        server.restart();

        until_entries(&server, 0);
        assert_eq!(Holder::of(&mut server.connect(), "newer").owner, b"cleo");
    });
}

#[test]
fn a_release_in_the_aof_outranks_an_entry_that_was_not_zeroed_in_time() {
    on_every_server(|version| {
        for fsync in [Fsync::Always, Fsync::No] {
            let server = Server::builder(version).aof(fsync).start();
            let mut client = server.connect();

            // The AOF has a release of the second key, too, but of an earlier lease.
            pipeline(&mut client, &["LOCK.ACQUIRE again anna 600000", "LOCK.RELEASE again anna"]);
            pipeline(&mut client, &["LOCK.ACQUIRE again anna 600000", "LOCK.ACQUIRE k anna 600000"]);
            until_entries(&server, 2);

            let before_release = fs::read(server.lease_file()).unwrap();
            client.run("LOCK.RELEASE k anna").int();
            client.run("PING");
            server.kill9();
            fs::write(server.lease_file(), before_release).unwrap();

            server.restart();
            assert_eq!(["k", "again"].map(|key| holders(&mut server.connect(), key).len()), [0, 1]);
            until_entries(&server, usize::from(fsync == Fsync::No));
        }
    });
}

#[test]
fn a_hold_in_the_aof_outranks_an_entry_that_lacks_it() {
    on_every_server(|version| {
        let server = Server::builder(version).aof(Fsync::No).start();
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);

        let with_one_hold = fs::read(server.lease_file()).unwrap();
        server.connect().run("LOCK.REENTER k anna 600000").ints();
        server.connect().run("PING");
        server.kill9();
        fs::write(server.lease_file(), with_one_hold).unwrap();

        server.restart();
        assert_eq!(server.connect().run("LOCK.RELEASE k anna").int(), 1);
        assert_eq!(Holder::of(&mut server.connect(), "k").owner, b"anna");
    });
}

#[test]
fn a_hold_in_a_dump_does_not_outrank_an_entry_that_has_its_release() {
    on_every_server(|version| {
        let server = Server::start(version);
        pipeline(
            &mut server.connect(),
            &["LOCK.ACQUIRE k anna 600000", "LOCK.REENTER k anna 600000", "SAVE", "LOCK.RELEASE k anna"],
        );
        until_written(&server);

        crash(&server);
        assert_eq!(Holder::of(&mut server.connect(), "k").holds, 1);
    });
}

#[test]
fn a_lease_of_a_database_that_no_longer_exists_is_dropped() {
    on_every_server(|version| {
        let mut server = Server::start(version);
        pipeline(&mut server.connect(), &["SELECT 9", "LOCK.ACQUIRE k anna 600000"]);
        until_entries(&server, 1);

        server.reconfigure(|builder| builder.config("databases", 2));
        crash(&server);

        until_entries(&server, 0);
        assert_eq!(server.info("lock_held"), "0");
    });
}

#[test]
fn a_step_of_the_wall_clock_before_a_crash_ends_no_lease() {
    on_every_server(|version| {
        let clock = Clock::new();
        let server = Server::builder(version).clock(&clock).start();
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);

        server.kill9();
        clock.step(DAY);
        server.restart();

        assert_pauses(&server);
        assert!((1..=600_002).contains(&Holder::of(&mut server.connect(), "k").ttl));
    });
}

#[test]
fn many_leases_are_recovered_in_batches_and_reach_the_replica_and_the_aof() {
    const COUNT: usize = 10_000;

    on_every_server(|version| {
        let (mut primary, replica) = pair(&Server::builder(version));
        for_each(&mut primary.connect(), COUNT, |number| format!("LOCK.ACQUIRE k{number} anna 600000"));
        until_entries(&primary, COUNT);

        primary.reconfigure(|builder| builder.aof(Fsync::EverySec).aof_preamble(false));
        crash(&primary);

        // This key is the last in order, so its batch has not come yet.
        let mut client = primary.connect();
        assert_eq!(Holder::of(&mut client, "k9999").owner, b"anna");
        client.run("LOCK.RENEW k9998 anna 600000").int();

        until_logged(&primary, &format!("leases recovered from the lease file: {COUNT}"));
        wait_in_sync(&primary, &replica);
        assert_eq!(replica.connect().run("DBSIZE").int(), i64::try_from(COUNT).unwrap());

        primary.terminate();
        fs::remove_file(primary.lease_file()).unwrap();
        primary.restart();
        assert_eq!(info_number(&mut primary.connect(), "lock_held"), i64::try_from(COUNT).unwrap());
    });
}

#[test]
fn a_promoted_replica_recovers_what_it_got_by_a_full_sync_and_by_the_stream() {
    on_every_server(|version| {
        for load in ["disabled", "swapdb"] {
            let primary = Server::start(version);
            pipeline(
                &mut primary.connect(),
                &["SELECT 4", "LOCK.ACQUIRE a anna 600000", "LOCK.ACQUIRE b anna 600000"],
            );

            let mut replica = Server::builder(version).config("repl-diskless-load", load).start();
            cmd!(replica.connect(), "LOCK.ACQUIRE", "own", "ben", 600_000).int();
            follow(&replica, &primary);

            pipeline(
                &mut primary.connect(),
                &["SELECT 4", "LOCK.ACQUIRE c anna 600000", "LOCK.ACQUIRE d anna 30000"],
            );
            wait_in_sync(&primary, &replica);
            promote(&replica);
            until_entries(&replica, 3);

            replica.reconfigure(|builder| builder.config("dbfilename", "none.rdb"));
            crash(&replica);

            let mut client = replica.connect();
            assert_eq!(LockInfo::of(&mut client, "own"), None);
            client.run("SELECT 4").assert_ok();
            assert_eq!(
                ["a", "b", "c", "d"].map(|key| holders(&mut client, key).len()),
                [1, 1, 1, 0],
                "{load}"
            );
        }
    });
}

#[test]
fn a_replica_that_restarts_recovers_nothing_that_its_primary_has_released() {
    on_every_server(|version| {
        let (primary, replica) = pair(&Server::builder(version));
        primary.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&replica, 1);

        replica.kill9();
        primary.connect().run("LOCK.RELEASE k anna").int();
        replica.restart();
        wait_in_sync(&primary, &replica);

        promote(&replica);
        skip_quarantine(&replica);
        replica.connect().run("LOCK.ACQUIRE k ben 30000").int();
    });
}

#[test]
fn a_node_of_a_cluster_recovers_the_leases_of_its_slots_also_of_those_that_have_moved_in() {
    on_every_server(|version| {
        let cluster = Cluster::start(version, 2);
        let (from, to) = (cluster.node_for_key("{a}"), 1 - cluster.node_for_key("{a}"));
        let mut keys =
            (0..).map(|number| format!("k{number}")).filter(|key| cluster.node_for_key(key) == from);
        let [kept, moved, moved_atomically] = [(); 3].map(|()| keys.next().unwrap());

        for key in [&kept, &moved, &moved_atomically] {
            cmd!(cluster.connect_for(key), "LOCK.ACQUIRE", key, "anna", 600_000).int();
        }

        cluster.migrate_slot(slot_of(&moved), from, to);
        if version.has_atomic_migration() {
            cluster.migrate_atomically(slot_of(&moved_atomically), from, to);
        } else {
            cluster.migrate_slot(slot_of(&moved_atomically), from, to);
        }
        until_entries(cluster.node(from), 1);
        until_entries(cluster.node(to), 2);

        cluster.nodes().iter().for_each(crash);
        cluster.wait_until_ok();

        for key in [&kept, &moved, &moved_atomically] {
            cmd!(cluster.connect_for(key), "LOCK.RENEW", key, "anna", 600_000).int();
        }
        assert!(pause(cluster.node(to)) > 0);
    });
}
