//! A node leaves its cluster, and keeps running.

use std::io::Write;
use std::process::Stdio;

use redislock_testkit::{Cluster, Proxy, Version, slot_of};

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

#[test]
fn a_removed_node_in_the_url_is_passed_over() {
    let cluster = Cluster::start(Version::first(), 2);
    cluster.remove_node(0, 1);
    hold(cluster.node(1), "job");

    // The removed node answers first.
    let link = Proxy::new(cluster.node(1).addr());
    link.delay_replies(ms(50));
    let nodes = format!("redis-cluster://{},{}", cluster.node(0).addr(), link.addr());
    let call = |arguments| succeeds(&format!("redislock -u {nodes} {arguments}"), cluster.node(1));

    assert_eq!(call("list"), "k\n");
    assert_eq!(call("exec -k other echo ran"), "ran\n");
    call(RELEASE);
    assert_eq!(call("list"), "");
}

#[test]
fn a_removed_node_alone_is_no_empty_cluster() {
    let cluster = Cluster::start(Version::first(), 2);
    cluster.remove_node(0, 1);
    let nodes = format!("redis-cluster://{}", cluster.node(0).addr());

    for call in ["list", "break --yes --owner job", "top --once", "exec -k k --wait 500ms true"] {
        let message = expect(&nodes, &format!("--node-timeout 5s {call}"), 69);

        assert!(message.contains("removed from its cluster"), "{call}: {message}");
    }
}
