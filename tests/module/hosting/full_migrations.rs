//! A full node migrates slots key by key. If it missed an evicted lock of such a slot, it would answer ASK, and the new node
//! would grant that lock again.

use super::full_cluster::{LOCKS, assert_all_held, cluster_with_locks, fill, fill_until_empty};
use super::full_memory::{for_each, until_at_rest};
use crate::support::{TIMEOUT, pipeline};
use redislock_testkit::{Builder, Cluster, cmd, eventually, on_every_server, slot_of};
use std::thread;
use std::time::Duration;

/// The command that makes the first node migrate the slot of this key. The server accepts it in any case.
fn set_migrating(cluster: &Cluster, key: &str) -> String {
    let target = cluster.node(1).connect().run("CLUSTER MYID");

    format!("cluster setslot {} migrating {}", slot_of(key), target.text())
}

fn renewal(key: &str) -> String {
    format!("LOCK.RENEW {key} A 600000")
}

/// Sends commands to the first node in one piece. None may get an error or Null.
#[track_caller]
fn assert_all_succeed(cluster: &Cluster, commands: &[impl AsRef<str>]) {
    let replies = pipeline(&mut cluster.node(0).connect(), commands);

    assert!(replies.iter().all(|reply| !reply.is_nil()), "{replies:?}");
}

/// The module remembers only 16 commands that begin a migration.
#[test]
fn evicted_locks_of_many_slots_are_served_while_all_of_them_migrate() {
    on_every_server(|version| {
        let cluster = cluster_with_locks(version, "allkeys-lfu");
        let keys = (0..).map(|n| format!("k{n}")).filter(|key| cluster.node_for_key(key) == 0);
        let keys: Vec<String> = keys.take(20).collect();
        for_each(&mut cluster.node(0).connect(), keys.len(), |n| {
            format!("LOCK.ACQUIRE {} A 600000", keys[n])
        });
        fill_until_empty(cluster.node(0));

        // A change of a setting makes the module decide anew whether it needs its command filter.
        let mut commands =
            Vec::from_iter(version.has_config().then(|| "CONFIG SET lock.log-max-len 7".to_owned()));
        commands.extend(keys.iter().map(|key| set_migrating(&cluster, key)));
        commands.extend(keys.iter().map(|key| renewal(key)));

        assert_all_succeed(&cluster, &commands);
    });
}

/// The command filter sees both commands before the server runs either.
#[test]
fn two_migrations_that_begin_in_one_transaction_keep_the_evicted_locks() {
    on_every_server(|version| {
        let cluster = cluster_with_locks(version, "allkeys-lfu");
        fill_until_empty(cluster.node(0));
        let [first, second] = ["b", "bar"].map(|key| set_migrating(&cluster, key));

        // A full server would queue no command.
        assert_all_succeed(
            &cluster,
            &[
                "CONFIG SET maxmemory 0",
                "MULTI",
                &first,
                &second,
                "EXEC",
                &renewal("{b}7"),
                &renewal("{bar}7"),
            ],
        );
    });
}

#[test]
fn a_migration_that_began_before_the_evictions_keeps_the_locks_of_all_its_slots() {
    on_every_server(|version| {
        let cluster = cluster_with_locks(version, "allkeys-lfu");
        for tag in ["b", "bar"] {
            cluster.begin_migration(slot_of(tag), 0, 1);
        }

        until_at_rest(&mut fill(cluster.node(0)));

        assert_all_held(cluster.node(0), "{bar}");
        assert_all_held(cluster.node(0), "{b}");
    });
}

/// No command filter has seen that command. With only one key, the server evicts it again as soon as it is back.
#[test]
fn the_command_that_causes_the_first_eviction_finds_the_lock_of_a_migrating_slot() {
    on_every_server(|version| {
        let cluster =
            Cluster::start_with(version, 2, |builder| builder.config("maxmemory-policy", "allkeys-lfu"));
        cluster.node(0).connect().run("LOCK.ACQUIRE bar A 600000").int();
        cluster.begin_migration(slot_of("bar"), 0, 1);

        assert_all_succeed(&cluster, &["CONFIG SET maxmemory 1", &renewal("bar")]);
    });
}

/// The module remembers the command that begins a migration for 5 s. In a pause, the server runs it only some ticks later.
#[test]
fn a_migration_without_further_commands_keeps_the_evicted_locks() {
    on_every_server(|version| {
        let cluster = cluster_with_locks(version, "allkeys-lfu");
        fill_until_empty(cluster.node(0));

        assert_all_succeed(&cluster, &["CLIENT PAUSE 300", &set_migrating(&cluster, "bar")]);
        thread::sleep(Duration::from_millis(5_400));

        assert_all_held(cluster.node(0), "{bar}");
    });
}

/// The module asks for the route of the first evicted key of a slot. A node serves each key that it has.
#[test]
fn a_value_that_has_replaced_one_evicted_lock_does_not_hide_the_migration_of_the_others() {
    on_every_server(|version| {
        let cluster = cluster_with_locks(version, "allkeys-lfu");
        fill_until_empty(cluster.node(0));

        let begin = set_migrating(&cluster, "bar");
        assert_all_succeed(&cluster, &["CONFIG SET maxmemory 0", "SET {bar}0 v", &begin, &renewal("{bar}7")]);
    });
}

#[test]
fn while_the_cluster_is_down_a_node_lists_the_evicted_locks_of_a_migrating_slot() {
    on_every_server(|version| {
        let cluster = cluster_with_locks(version, "allkeys-lfu");
        let slot = slot_of("bar");
        let mut client = cluster.node(0).connect();
        cluster.begin_migration(slot, 0, 1);

        client.run("CLUSTER DELSLOTS 1").assert_ok();
        eventually(TIMEOUT, || client.run("EXISTS b").is_error());
        fill_until_empty(cluster.node(0));

        assert_eq!(cmd!(client, "CLUSTER", "GETKEYSINSLOT", slot, 100).array().len(), LOCKS);
    });
}

#[test]
fn an_evicted_lock_of_a_migrating_slot_returns_to_its_own_database() {
    on_every_server(|version| {
        // Other clusters have only one database.
        if !version.is_valkey() || version.release() < (9, 0) {
            return;
        }

        let settings = |builder: Builder| {
            builder.config("maxmemory-policy", "allkeys-lfu").config("cluster-databases", 2)
        };
        let cluster = Cluster::start_with(version, 2, settings);
        let mut client = cluster.node(0).connect();
        pipeline(&mut client, &["SELECT 1", "LOCK.ACQUIRE bar A 600000", "CONFIG SET maxmemory 1"]);
        until_at_rest(&mut client);
        assert_eq!(client.run("DBSIZE").int(), 0);

        cluster.begin_migration(slot_of("bar"), 0, 1);

        client.run(&renewal("bar")).int();
        assert_eq!(cluster.node(0).connect().run("DBSIZE").int(), 0);
    });
}
