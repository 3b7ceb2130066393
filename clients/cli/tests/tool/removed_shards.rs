//! A job's lock moves to another shard, and the old node leaves the cluster, between two renewals.

use std::io::Write;
use std::process::Stdio;

use redislock_testkit::{Cluster, Version, slot_of};

use crate::support::faults::calls;
use crate::support::steps::*;
use crate::support::*;

#[test]
fn exec_keeps_its_lock_although_the_old_node_does_not_redirect() {
    let cluster = Cluster::start(Version::first(), 2);
    let old = cluster.node_for_key("k");
    let new = 1 - old;
    let nodes = format!("redis-cluster://{},{}", cluster.node(old).addr(), cluster.node(new).addr());

    let mut job = step(&nodes, "exec --key k head -n 1").stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the job has the lock", || is_locked(cluster.node(old), "k"));

    cluster.migrate_slot(slot_of("k"), old, new);
    cluster.remove_node(old, new);
    wait_until("the new node renews the lease", || calls(cluster.node(new), "lock.renew") > 0);

    writeln!(job.stdin.as_mut().unwrap(), "done").unwrap();
    assert_eq!(expect_end(job, 0), "");
    assert!(!is_locked(cluster.node(new), "k"));
}
