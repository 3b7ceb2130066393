//! `redislock doctor` on a cluster whose certificates have no IP addresses.

use std::fs;

use redislock_testkit::{Builder, Cluster, Port, Version};

use crate::support::diagnosis::*;
use crate::support::*;

#[test]
fn replicas_are_checked_under_their_announced_host_names() {
    // Older servers announce no host names, or tell a TLS client the plain ports.
    let version = Version::first();
    if version.release() < (7, 2) {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = (folder.path().join("cert.pem"), folder.path().join("key.pem"));
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(&certificate, identity.cert.pem()).unwrap();
    fs::write(&key, identity.signing_key.serialize_pem()).unwrap();

    let member = |port: &Port| -> Builder {
        good(version)
            .cluster()
            .module_args(["replicas", "1"])
            .config("tls-port", port.number)
            .config("tls-cert-file", certificate.display())
            .config("tls-key-file", key.display())
            .config("tls-ca-cert-file", certificate.display())
            .config("tls-auth-clients", "no")
            .config("cluster-announce-hostname", "localhost")
            .config("cluster-preferred-endpoint-type", "hostname")
            .config("cluster-allow-replica-migration", "no")
            .config("cluster-node-timeout", 5000)
    };
    let (primary_port, replica_port) = (Port::take(), Port::take());
    let cluster = Cluster::start_with(version, 1, |_| member(&primary_port));
    let primary = cluster.node(0);
    let replica = cluster.add_replica(0, |_| member(&replica_port));

    wait_until("the replica has announced its name, and is ready", || {
        primary.connect().run("LOCK.QUARANTINE END");

        primary.connect().run("CLUSTER NODES").text().matches(",localhost").count() == 2
            && replica.connect().info("lock_failover_ready").as_deref() == Some("1")
    });

    let url = format!("rediss-cluster://localhost:{}", primary_port.number);
    let ask = || doctor(&[&url], &["--cacert", certificate.to_str().unwrap()]);

    // Without a preferred endpoint, clients use the host of the seed.
    for endpoint in ["hostname", "unknown-endpoint"] {
        for server in [primary, &replica] {
            server
                .connect()
                .run(&format!("CONFIG SET cluster-preferred-endpoint-type {endpoint}"))
                .assert_ok();
        }

        let found = ask();
        assert_eq!((found.status, found.rules(), found.remarks.as_str()), (0, vec![], ""), "{endpoint}");
    }

    replica.connect().run("CONFIG SET timeout 60").assert_ok();
    let found = ask();
    assert_eq!(found.rules(), ["timeout"]);
    assert!(found.says("node", &format!("localhost:{}", replica_port.number)));
}
