//! Rule 15: with the setting `replicas`, a failover during a slot migration begins a quarantine, and no other one does.

use crate::support::group::{fail_over_in_cluster, fail_over_in_cluster_by, open, settled, with_replicas};
use crate::support::{TIMEOUT, let_tick_pass};
use redislock_testkit::{
    Cluster, Reply, Server, Version, cmd, eventually, on_every_server, slot_of, wait_in_sync,
};
use std::time::Duration;

/// The slot of the key `b` is on the first shard, and so is that of `f`.
const SOURCE: usize = 0;
const TARGET: usize = 1;

struct Shards {
    cluster: Cluster,
    replicas: [Server; 2],
}

impl Shards {
    fn start(version: Version) -> Self {
        let builder = |builder| with_replicas(builder, 1);
        let cluster = Cluster::start_with(version, 2, builder);
        let replicas = [SOURCE, TARGET].map(|shard| cluster.add_replica(shard, builder));

        for (shard, replica) in replicas.iter().enumerate() {
            open(cluster.node(shard), &[replica]);
        }
        Self { cluster, replicas }
    }

    /// Waits until a primary has read its slots again, and its replica has the beacon.
    fn let_replica_learn_slots(&self, shard: usize) {
        let primary = self.cluster.node(shard);

        // The first tick after this time reads them.
        std::thread::sleep(Duration::from_millis(500));
        let_tick_pass(primary);

        wait_in_sync(primary, &self.replicas[shard]);
    }
}

/// The first reply of a promoted node that is not about the failover itself.
fn ask(node: &Server, key: &str) -> Reply {
    let is_passing =
        |reply: &Reply| reply.is_error() && ["NOREPLICAS", "CLUSTERDOWN"].contains(&reply.error_code());

    eventually(TIMEOUT, || {
        Some(cmd!(node.connect(), "LOCK.ACQUIRE", key, "second", 60_000)).filter(|reply| !is_passing(reply))
    })
}

/// A lock of the migrating slot is on the target, while the source still has the slot.
fn half_move_slot(shards: &Shards) {
    let Shards { cluster, .. } = shards;
    settled(&mut cluster.node(SOURCE).connect(), "LOCK.ACQUIRE b first 60000").int();

    cluster.begin_migration(slot_of("b"), SOURCE, TARGET);
    assert!(cluster.migrate_key(b"b", SOURCE, TARGET));
}

#[test]
fn the_successor_of_a_migrations_source_does_not_grant_a_lock_that_has_left() {
    on_every_server(|version| {
        for is_killed in [false, true] {
            let shards = Shards::start(version);
            let successor = &shards.replicas[SOURCE];
            half_move_slot(&shards);
            shards.let_replica_learn_slots(SOURCE);

            if is_killed {
                shards.cluster.node(SOURCE).kill9();
                fail_over_in_cluster_by(successor, "CLUSTER FAILOVER TAKEOVER");
            } else {
                fail_over_in_cluster(successor);
            }

            // Valkey tells its replicas of a migration, so it redirects.
            let reply = ask(successor, "b");
            assert!(reply.is_error() && ["QUARANTINE", "ASK"].contains(&reply.error_code()), "{reply:?}");
            assert_eq!(ask(successor, "f").error_code(), "QUARANTINE");
        }
    });
}

/// No replica has had to confirm the locks that have arrived.
#[test]
fn the_successor_of_a_migrations_target_begins_a_quarantine() {
    on_every_server(|version| {
        let shards = Shards::start(version);
        half_move_slot(&shards);
        shards.let_replica_learn_slots(TARGET);

        shards.cluster.node(TARGET).kill9();
        fail_over_in_cluster_by(&shards.replicas[TARGET], "CLUSTER FAILOVER TAKEOVER");

        assert_eq!(ask(&shards.replicas[TARGET], "a").error_code(), "QUARANTINE");
    });
}

#[test]
fn a_failover_after_a_migration_has_no_quarantine() {
    on_every_server(|version| {
        let shards = Shards::start(version);
        half_move_slot(&shards);
        shards.let_replica_learn_slots(SOURCE);
        shards.cluster.finish_migration(slot_of("b"), SOURCE, TARGET);

        for (shard, free_key) in [(SOURCE, "f"), (TARGET, "a")] {
            let (primary, successor) = (shards.cluster.node(shard), &shards.replicas[shard]);
            let slot_map = |node: &Server| node.connect().run("CLUSTER SLOTS").array().len();
            eventually(TIMEOUT, || slot_map(successor) == slot_map(primary));
            shards.let_replica_learn_slots(shard);

            fail_over_in_cluster(successor);
            assert!(ask(successor, free_key).int() > 0);
        }

        ask(&shards.replicas[TARGET], "b").assert_nil();
    });
}
