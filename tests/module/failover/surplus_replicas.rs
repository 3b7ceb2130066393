//! A primary has more replicas than its setting says, as when a machine is replaced. It refuses only new grants.

use crate::support::group::{
    Group, assert_quarantine, fail_over_in_cluster_by, point, settled, shard, until_field, with_replicas,
};
use crate::support::{TIMEOUT, waiter};
use redislock_testkit::{Server, Version, eventually, on_every_server, promote, wait_in_sync};

const REFUSAL: &str = "NOREPLICAS more replicas are connected than the setting replicas says";

/// A group in which anna holds the lock `job`, and which has one replica too many.
struct Crowded {
    group: Group,
    surplus: Server,
    token: i64,
}

impl Crowded {
    fn start(version: Version, count: usize) -> Self {
        let group = Group::start(version, count);
        let token = acquire(&group.primary);
        let mut queued = waiter(&group.primary, "job", "ben");

        let surplus = with_replicas(Server::builder(version), count).replica_of(&group.primary).start();
        until_crowded(&group.primary, count);
        assert!(queued.read().is_error());

        Self { group, surplus, token }
    }
}

fn acquire(primary: &Server) -> i64 {
    settled(&mut primary.connect(), "LOCK.ACQUIRE job anna 600000").int()
}

fn until_crowded(primary: &Server, count: usize) {
    until_field(primary, "lock_replicas_online", &(count + 1).to_string());
    until_field(primary, "lock_replicas_unproven", "0");

    // If the others were slow, the primary took the surplus replica for a replacement, and began a quarantine.
    settled(&mut primary.connect(), "LOCK.QUARANTINE END").int();
}

#[track_caller]
fn assert_reclaims(primary: &Server, token: i64) {
    let reclaim = format!("LOCK.RENEW job anna 600000 RECLAIM {token}");

    assert_eq!(settled(&mut primary.connect(), &reclaim).int(), token);
}

#[track_caller]
fn assert_refuses_only_grants(primary: &Server, token: i64) {
    let mut client = primary.connect();

    assert_eq!(settled(&mut client, "LOCK.RENEW job anna 600000").int(), token);
    assert_eq!(settled(&mut client, "LOCK.MRENEW 1 job anna 600000").ints(), [token]);
    assert_reclaims(primary, token);

    if primary.version().has_guard() {
        settled(&mut client, "LOCK.GUARD job anna SET {job}:result done").assert_ok();
    }

    for grant in ["LOCK.ACQUIRE other ben 600000", "LOCK.ACQUIRE job ben 600000 WAIT 0"] {
        assert!(client.run(grant).error().starts_with(REFUSAL), "{grant}");
    }
    assert_eq!(primary.info("lock_majority"), "0", "the alert must fire");
}

/// A promoted server that has not had a complete beacon has a quarantine, in which anna keeps her lock.
#[track_caller]
fn assert_successor_keeps_the_lock(successor: &Server, token: i64) {
    assert_quarantine(successor, "promotion");
    assert_reclaims(successor, token);
}

#[test]
fn a_holder_goes_on_and_grants_resume_when_the_old_replica_stops() {
    on_every_server(|version| {
        for count in [1, 2] {
            let Crowded { group, surplus, token } = Crowded::start(version, count);
            assert_refuses_only_grants(&group.primary, token);

            for replica in group.replicas.iter().chain([&surplus]) {
                wait_in_sync(&group.primary, replica);
                assert_eq!(replica.info("lock_failover_ready"), "0");
            }

            group.replicas[0].kill9();

            let mut client = group.primary.connect();
            settled(&mut client, "LOCK.ACQUIRE other ben 600000").int();
            assert_eq!(settled(&mut client, "LOCK.RENEW job anna 600000").int(), token);
            until_field(&surplus, "lock_failover_ready", "1");
        }
    });
}

#[test]
fn a_renewal_still_needs_a_majority() {
    on_every_server(|version| {
        let Crowded { group, surplus, token } = Crowded::start(version, 2);
        let mut client = group.primary.connect();

        group.freeze(true);
        surplus.stop_signal();

        let requests = [
            "LOCK.RENEW job anna 600000".to_owned(),
            format!("LOCK.RENEW job anna 600000 RECLAIM {token}"),
            "LOCK.GUARD job anna SET result done".to_owned(),
        ];

        for request in
            requests.into_iter().filter(|request| version.has_guard() || !request.contains("GUARD"))
        {
            assert!(client.run(&request).error().starts_with("NOREPLICAS not enough replicas"), "{request}");
        }

        surplus.resume();
        assert_eq!(settled(&mut client, "LOCK.RENEW job anna 600000").int(), token);
    });
}

/// The primary and the surplus replica confirm a renewal that the successor never gets.
#[test]
fn a_holder_keeps_its_lock_if_the_primary_crashes_meanwhile() {
    on_every_server(|version| {
        for count in [1, 2] {
            let Crowded { group, surplus, token } = Crowded::start(version, count);
            let successor = &group.replicas[0];
            assert_refuses_only_grants(&group.primary, token);
            group.wait_in_sync();

            group.freeze(true);
            assert_eq!(settled(&mut group.primary.connect(), "LOCK.RENEW job anna 500000").int(), token);
            group.primary.kill9();

            promote(successor);
            for other in group.replicas[1..].iter().chain([&surplus]) {
                point(other, successor);
            }

            assert_successor_keeps_the_lock(successor, token);
        }
    });
}

#[test]
fn a_holder_goes_on_in_a_cluster_and_after_a_crash_of_its_primary() {
    on_every_server(|version| {
        let (cluster, [successor, _other]) = shard(version, |builder| builder);
        let primary = cluster.node(0);
        let token = acquire(primary);

        let _surplus = cluster.add_replica(0, |builder| with_replicas(builder, 2));
        until_crowded(primary, 2);
        assert_refuses_only_grants(primary, token);

        wait_in_sync(primary, &successor);
        primary.kill9();
        fail_over_in_cluster_by(&successor, "CLUSTER FAILOVER TAKEOVER");
        eventually(TIMEOUT, || successor.connect().run("CLUSTER INFO").text().contains("cluster_state:ok"));

        assert_successor_keeps_the_lock(&successor, token);
    });
}
