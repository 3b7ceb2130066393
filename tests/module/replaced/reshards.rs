//! Redis does not tell a replica that a slot is half moved. So while slots move, even a planned failover has a quarantine.

use super::support::{let_survey_pass, quarantine_length};
use crate::support::TIMEOUT;
use crate::support::group::fail_over_in_cluster;
use redislock_testkit::{Cluster, Server, Version, eventually, on_every_server, slot_of, wait_in_sync};

/// The slot of the key `b` is on the first shard, and so is that of `f`.
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// Returns a cluster in which the lock `b` has left a slot that the source still has, and the source's replica.
fn half_moved(version: Version) -> (Cluster, Server) {
    let cluster = Cluster::start(version, 2);
    let replica = cluster.add_replica(SOURCE, |builder| builder);
    cluster.node(SOURCE).connect().run("LOCK.ACQUIRE b anna 30000").int();

    cluster.begin_migration(slot_of("b"), SOURCE, TARGET);
    assert!(cluster.migrate_key(b"b", SOURCE, TARGET));

    let_survey_pass(cluster.node(SOURCE));
    wait_in_sync(cluster.node(SOURCE), &replica);
    (cluster, replica)
}

#[test]
fn a_planned_failover_during_a_reshard_does_not_grant_a_lock_that_has_left() {
    on_every_server(|version| {
        let (_cluster, successor) = half_moved(version);
        fail_over_in_cluster(&successor);

        // Valkey tells its replicas of a migration, so it redirects.
        let reply = successor.connect().run("LOCK.ACQUIRE b ben 30000");
        assert!(reply.is_error() && ["QUARANTINE", "ASK"].contains(&reply.error_code()), "{reply:?}");

        // The old primary has stepped down, so there is no margin.
        assert_eq!(quarantine_length(&successor), 30_000);
    });
}

#[test]
fn a_planned_failover_after_a_reshard_has_no_quarantine() {
    on_every_server(|version| {
        let (cluster, successor) = half_moved(version);
        let primary = cluster.node(SOURCE);
        cluster.finish_migration(slot_of("b"), SOURCE, TARGET);

        let slot_ranges = |node: &Server| node.connect().run("CLUSTER SLOTS").array().len();
        eventually(TIMEOUT, || slot_ranges(&successor) == slot_ranges(primary));

        // Only two equal readings show that no further slot is moving.
        for _ in 0..2 {
            let_survey_pass(primary);
        }
        wait_in_sync(primary, &successor);

        fail_over_in_cluster(&successor);
        successor.connect().run("LOCK.ACQUIRE f ben 30000").int();
    });
}
