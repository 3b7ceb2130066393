//! Which promotions have a quarantine, and when a primary tells its replicas of one.

use super::support::{
    assert_grants, assert_pauses_as_successor, crash, fail_over, pair, pause, until_entries, until_logged,
    without_pings,
};
use crate::support::group::{fail_over_in_cluster, until_field};
use crate::support::{TIMEOUT, command_calls, let_tick_pass, pipeline};
use redislock_testkit::{
    Cluster, Fsync, Holder, Port, Proxy, Server, eventually, follow, on_every_server, promote, wait_in_sync,
};

#[test]
fn a_lagging_replica_pauses_after_its_promotion() {
    on_every_server(|version| {
        let primary = Server::start(version);
        let link = Proxy::new(primary.addr());
        let replica = Server::builder(version).replica_of_port(link.port()).start();
        wait_in_sync(&primary, &replica);

        link.freeze(true);
        primary.connect().run("LOCK.ACQUIRE k anna 30000").int();
        primary.kill9();
        promote(&replica);

        assert_pauses_as_successor(&replica);
        until_logged(&replica, "quarantine after a promotion: no new holder for ");

        // The pause outlasts a restart.
        replica.connect().run("CONFIG REWRITE").assert_ok();
        crash(&replica);
        assert_pauses_as_successor(&replica);
    });
}

#[test]
fn the_first_promotion_of_an_empty_server_has_no_quarantine() {
    on_every_server(|version| {
        let nobody = Port::take();
        let server = Server::builder(version).replica_of_port(nobody.number).start();

        promote(&server);
        assert_grants(&server);
    });
}

#[test]
fn a_replica_that_starts_as_a_primary_pauses() {
    on_every_server(|version| {
        let (primary, replica) = (Server::start(version), Server::builder(version).save().start());
        follow(&replica, &primary);

        replica.restart();
        assert_pauses_as_successor(&replica);
        until_logged(&replica, "because this server was in quarantine or a replica when it stopped");
    });
}

#[test]
fn a_failover_has_no_quarantine_and_sends_no_beacon() {
    on_every_server(|version| {
        let (one, other) = pair(&without_pings(version));
        one.connect().run("LOCK.ACQUIRE k anna 30000").int();

        for (primary, replica) in [(&one, &other), (&other, &one)] {
            fail_over(primary, replica);

            replica.connect().run("LOCK.ACQUIRE k ben 30000").assert_nil();
            until_logged(replica, "no quarantine: this was a manual failover");
            assert!(!replica.log().contains("quarantine after a promotion"));
        }

        let_tick_pass(&one);
        wait_in_sync(&one, &other);
        assert_eq!([&one, &other].map(|server| command_calls(server, "lock.apply") > 1), [false, false]);
    });
}

#[test]
fn a_crash_after_a_failover_pauses_for_the_leases_of_the_previous_primary() {
    on_every_server(|version| {
        let (one, other) = pair(&without_pings(version));
        one.connect().run("LOCK.ACQUIRE k anna 30000").int();
        fail_over(&one, &other);

        other.connect().run("CONFIG REWRITE").assert_ok();
        crash(&other);
        assert_pauses_as_successor(&other);
    });
}

/// A replica's AOF has its old data until the rewrite that follows a full sync has ended.
#[test]
fn a_crash_after_a_full_sync_does_not_trust_the_aof() {
    on_every_server(|version| {
        let builder = without_pings(version).aof(Fsync::Always).config("repl-diskless-load", "swapdb");
        let (one, other) = (builder.clone().start(), builder.start());
        one.connect().run("LOCK.ACQUIRE long anna 600000").int();
        pipeline(&mut other.connect(), &["SET old value", "CONFIG SET rdb-key-save-delay 3000000"]);

        follow(&other, &one);
        fail_over(&one, &other);
        other.connect().run("LOCK.ACQUIRE short anna 30000").int();
        until_entries(&other, 1);

        crash(&other);
        assert_pauses_as_successor(&other);
        assert_eq!(Holder::of(&mut other.connect(), "long").owner, b"anna");
    });
}

#[test]
fn a_failover_during_a_pause_inherits_its_rest_unless_it_was_ended() {
    on_every_server(|version| {
        let (one, other) = pair(&without_pings(version));
        one.connect().run("LOCK.ACQUIRE k anna 30000").int();

        // After the second crash, only the lease file shows that locks were in use.
        for _ in 0..2 {
            crash(&one);
            let_tick_pass(&one);
        }
        wait_in_sync(&one, &other);
        let_tick_pass(&one);

        fail_over(&one, &other);
        assert_pauses_as_successor(&other);
        assert_eq!(other.info("lock_quarantine_cause"), "inherited");

        assert_eq!(other.connect().run("LOCK.QUARANTINE END").int(), 1);
        let_tick_pass(&other);
        fail_over(&other, &one);
        assert_grants(&one);
    });
}

/// Connects a new replica, and returns how many beacons it gets. A replica without the module could crash on one.
fn beacons_for_a_new_replica(primary: &Server) -> u64 {
    let replica = Server::builder(primary.version()).replica_of(primary).start();
    wait_in_sync(primary, &replica);
    eventually(TIMEOUT, || primary.connect().run("INFO replication").text().contains("state=online"));

    let_tick_pass(primary);
    wait_in_sync(primary, &replica);
    command_calls(&replica, "lock.apply")
}

#[test]
fn a_server_in_quarantine_sends_beacons_only_if_it_has_had_a_lock() {
    on_every_server(|version| {
        for has_had_lock in [false, true] {
            let (primary, replica) = pair(&Server::builder(version));
            if has_had_lock {
                assert_grants(&primary);
                wait_in_sync(&primary, &replica);
            }

            promote(&replica);
            assert_pauses_as_successor(&replica);
            assert_eq!(beacons_for_a_new_replica(&replica) > 0, has_had_lock);
        }
    });
}

#[test]
fn a_retired_server_sends_no_beacon() {
    on_every_server(|version| {
        let mut primary = Server::start(version);
        primary.connect().run("LOCK.ACQUIRE k anna 30000").int();

        primary.reconfigure(|builder| builder.module_args(["retire", "yes"]));
        crash(&primary);
        assert!(pause(&primary) > 0);
        assert_eq!(beacons_for_a_new_replica(&primary), 0);

        // The quarantine no longer matters, so the module leaves nothing behind.
        primary.terminate();
        assert!(!primary.lease_file().exists());
    });
}

#[test]
fn a_cluster_failover_has_a_quarantine_only_if_it_is_forced() {
    on_every_server(|version| {
        let cluster = Cluster::start(version, 1);
        let (one, other) = (cluster.node(0), &cluster.add_replica(0, |builder| builder));
        one.connect().run("LOCK.ACQUIRE k anna 30000").int();

        fail_over_in_cluster(other);
        assert_eq!(pause(other), 0);

        wait_in_sync(other, one);
        one.connect().run("CLUSTER FAILOVER TAKEOVER").assert_ok();
        until_field(one, "role", "master");
        assert_eq!(one.info("lock_quarantine_cause"), "promotion");
    });
}
