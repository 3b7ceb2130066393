//! A lock's slot moves, and its old node leaves the cluster, before the locker sends its next command.
//!
//! That node replies CLUSTERDOWN and not MOVED, so only a new reading of the slots finds the lock.

use std::time::Instant;

use redislock_client::{Error, Locker};
use redislock_testkit::{Cluster, Server, Version, cmd, module_path, slot_of};

use crate::support::*;

/// No renewal is due during a test.
const TTL_MILLIS: u64 = 600_000;

/// Two shards, of which the old one has the key `k`.
struct Shards {
    cluster: Cluster,
    old: usize,
    new: usize,
}

impl Shards {
    fn start() -> Self {
        let module = module_path();
        let cluster = Cluster::start_with(Version::first(), 2, |builder| builder.module(&module));
        let old = cluster.node_for_key("k");

        Self { cluster, old, new: 1 - old }
    }

    fn old_node(&self) -> &Server {
        self.cluster.node(self.old)
    }

    fn new_node(&self) -> &Server {
        self.cluster.node(self.new)
    }

    /// Its only configured address is the node that will be removed.
    fn locker(&self) -> Locker {
        let url = format!("redis-cluster://{}", self.old_node().addr());
        let builder = Locker::builder().node(url).node_timeout(PATIENT).default_ttl(ms(TTL_MILLIS));

        builder.retry_for(SOON).build().unwrap()
    }

    fn remove_old(&self) {
        self.cluster.migrate_slot(slot_of("k"), self.old, self.new);
        self.cluster.remove_node(self.old, self.new);
    }

    fn slot_readings(&self) -> u64 {
        // Redis 6.2 has no statistics for subcommands.
        let readings = |node| calls(node, "cluster|slots") + calls(node, "cluster");

        self.cluster.nodes().iter().map(readings).sum()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_finds_the_new_node() {
    let shards = Shards::start();
    let guard = shards.locker().lock("k").acquire_within(SOON).await.unwrap();

    shards.remove_old();
    guard.renew().await.unwrap();

    assert!(calls(shards.new_node(), "lock.renew") > 0);
    assert!(shards.old_node().connect().run("INFO errorstats").text().contains("CLUSTERDOWN"));
}

/// Such a renewal has a connection of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_that_waits_for_replicas_finds_the_new_node() {
    let shards = Shards::start();
    let guard = shards.locker().lock("k").acknowledged_by(0, MS).acquire_within(SOON).await.unwrap();

    shards.remove_old();
    guard.renew().await.unwrap();

    assert!(calls(shards.new_node(), "lock.renew") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_finds_the_new_node() {
    let shards = Shards::start();
    let guard = shards.locker().lock("k").acquire_within(SOON).await.unwrap();

    shards.remove_old();
    guard.release().await.unwrap();

    assert!(!is_locked(shards.new_node(), "k"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_finds_the_new_node() {
    let shards = Shards::start();
    let locker = shards.locker();
    locker.with("k", async |_| ()).await.unwrap();

    shards.remove_old();
    let _guard = locker.lock("k").acquire_within(SOON).await.unwrap();

    assert!(is_locked(shards.new_node(), "k"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_finds_the_new_node() {
    let shards = Shards::start();
    let locker = shards.locker();
    let _guard = locker.lock("k").acquire_within(SOON).await.unwrap();

    shards.remove_old();

    assert_eq!(locker.list("*").await.remove(0).1, Ok(vec![b"k".to_vec()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_not_read_the_slots_follows_redirections() {
    let shards = Shards::start();
    for node in shards.cluster.nodes() {
        node.connect().run("ACL SETUSER app on >secret ~* +@all -cluster").assert_ok();
    }

    let url = format!("redis-cluster://app:secret@{}", shards.new_node().addr());
    let locker = Locker::builder().node(url).node_timeout(PATIENT).build().unwrap();
    let _guard = locker.lock("k").acquire_within(SOON).await.unwrap();

    assert!(is_locked(shards.old_node(), "k"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_slots_are_not_read_again_after_other_errors() {
    let shards = Shards::start();
    let locker = shards.locker();
    locker.with("k", async |_| ()).await.unwrap();
    shards.old_node().connect().run("CONFIG SET min-replicas-to-write 1").assert_ok();
    let earlier_readings = shards.slot_readings();

    let outcome = locker.lock("k").acquire_within(ms(1000)).await;

    assert!(matches!(outcome, Err(Error::NoQuorum { .. })), "{outcome:?}");
    assert_eq!(shards.slot_readings(), earlier_readings);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_is_really_down_is_not_flooded() {
    let shards = Shards::start();
    let locker = shards.locker();
    locker.with("k", async |_| ()).await.unwrap();

    cmd!(shards.old_node().connect(), "CLUSTER", "DELSLOTS", slot_of("k")).assert_ok();
    let earlier_readings = shards.slot_readings();
    let began = Instant::now();

    let requests = (0..100).map(|_| async { locker.lock("k").acquire_within(ms(2000)).await });
    let outcomes = futures_util::future::join_all(requests).await;

    // The locker reads the slots at most four times a second, however many requests fail.
    let readings = shards.slot_readings() - earlier_readings;
    assert!(readings <= 4 * (began.elapsed().as_secs() + 2), "{readings}");
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(Error::NoQuorum { .. }))));

    cmd!(shards.old_node().connect(), "CLUSTER", "ADDSLOTS", slot_of("k")).assert_ok();
    locker.lock("k").acquire_within(SOON).await.unwrap().release().await.unwrap();
}
