//! What happens right before or during a shutdown loses no lease, and costs no pause.

use super::support::{assert_free, owners, pause};
use crate::support::group::{fail_over_in_cluster_by, until_field};
use crate::support::{TIMEOUT, pipeline, send_at_once};
use redislock_testkit::{
    Builder, Cluster, Fsync, Server, Version, eventually, on_every_server, wait_in_sync,
};
use std::time::Duration;

#[test]
fn a_short_native_ttl_right_before_a_shutdown_ends_no_lease() {
    on_every_server(|version| {
        for builder in [Server::builder(version).save(), Server::builder(version).aof(Fsync::Always)] {
            let server = builder.start();
            let mut client = server.connect();
            pipeline(
                &mut client,
                &["LOCK.MACQUIRE 2 short deleted anna 30000", "LOCK.ACQUIRE long anna 600000"],
            );

            send_at_once(
                &mut client,
                &[
                    "LOCK.ACQUIRE expired anna 200",
                    "PEXPIRE short 200",
                    "PEXPIRE long 200",
                    "PEXPIRE deleted 0",
                    "SHUTDOWN",
                ],
            );
            assert!(server.wait_for_exit(TIMEOUT).is_some());
            std::thread::sleep(Duration::from_millis(250));

            server.restart();
            assert_eq!(["short", "long"].map(|key| owners(&server, key)), [["anna"]; 2]);
            assert_free(&server, "expired");
            assert_free(&server, "deleted");
        }
    });
}

fn can_fail_over_at_shutdown(version: Version) -> bool {
    version.is_valkey() && version.release() >= (9, 0)
}

/// A cluster whose first node hands its role to the returned replica when it gets SIGTERM. Anna holds `b` there.
fn start_cluster(version: Version) -> (Cluster, Server) {
    let settings = |builder: Builder| builder.config("shutdown-on-sigterm", "failover");
    let cluster = Cluster::start_with(version, 3, settings);
    let replica = cluster.add_replica(0, settings);

    // The primary ignores the id of a replica that it did not know yet at the handshake.
    cluster.node(0).connect().run("CLIENT KILL TYPE replica").int();

    cluster.node(0).connect().run("LOCK.ACQUIRE b anna 30000").int();
    wait_in_sync(cluster.node(0), &replica);
    eventually(TIMEOUT, || cluster.node(0).info("slave0").contains("state=online"));

    (cluster, replica)
}

#[test]
fn valkeys_failover_at_a_shutdown_has_no_quarantine() {
    on_every_server(|version| {
        if !can_fail_over_at_shutdown(version) {
            return;
        }

        let (cluster, replica) = start_cluster(version);
        cluster.node(0).terminate();
        until_field(&replica, "role", "master");

        assert_eq!(pause(&replica), 0);
        assert_eq!(owners(&replica, "b"), ["anna"]);
    });
}

#[test]
fn a_clients_forced_failover_pauses_even_after_the_words_of_a_shutdown() {
    on_every_server(|version| {
        if !can_fail_over_at_shutdown(version) {
            return;
        }

        let (_cluster, replica) = start_cluster(version);
        let mut client = replica.connect();
        let id = client.run("CLUSTER MYID").text().to_owned();

        assert!(client.run(&format!("CLUSTER FAILOVER FORCE REPLICAID {id}")).is_error());
        fail_over_in_cluster_by(&replica, "CLUSTER FAILOVER FORCE");

        assert_eq!(replica.info("lock_quarantine_cause"), "promotion");
    });
}
