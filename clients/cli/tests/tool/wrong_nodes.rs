//! A `--node` that names Sentinels or replicas as if they were servers for locks. The error has the address that works.

use redislock_testkit::{Cluster, Server, Version, follow, module_path, on_every_server};

use crate::support::steps::*;
use crate::support::*;

/// Without an error, those that wait would outlast [`SOON`].
const CHANGES: [&str; 5] = [
    "exec -k k --wait 1m true",
    "exec -k k --nonblock true",
    "acquire -t 30s -k k --wait 1m --owner job",
    RENEW,
    RELEASE,
];

const QUESTIONS: [&str; 5] = ["info k", "waiters k", "list", "break k", "break --owner job --yes"];

fn addresses<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    servers.into_iter().map(|server| server.addr().to_string()).collect::<Vec<_>>().join(",")
}

/// Expects that the call ends by itself with one error, which names this mistake and ends with this value of `--node`.
#[track_caller]
fn assert_corrected(nodes: &str, call: &str, mistake: &str, right_node: &str) {
    let mut program = step(nodes, &format!("--node-timeout 5s {call}")).spawn().unwrap();
    end(&mut program);

    let message = expect_end(program, 64);
    let error = message.lines().last().unwrap();

    assert!(error.contains(mistake) && error.ends_with(&format!("--node {right_node}")), "{call}: {message}");
    assert!(!message.contains("not loaded"), "{call}: {message}");
}

#[track_caller]
fn assert_works(nodes: &str) {
    expect(nodes, "--node-timeout 5s exec -k k true", 0);
}

fn plain_server() -> Server {
    Server::builder(Version::first().with_defaults()).module(module_path()).start()
}

#[test]
fn the_port_of_a_sentinel() {
    on_every_server(|version| {
        let primary = plain_server();
        let sentinel = Server::builder(version.with_defaults()).sentinel_of(&primary).start();
        let wrong = addresses([&sentinel]);
        let right = format!("redis-sentinel://{wrong}/primary");

        for call in CHANGES.into_iter().chain(QUESTIONS) {
            assert_corrected(&wrong, call, "is a Sentinel", &right);
        }
        assert!(expect(&wrong, "--node-timeout 5s top --once", 69).contains(&right));

        assert_works(&right);
    });
}

#[test]
fn a_list_of_sentinels() {
    let primary = plain_server();
    let sentinels = [(); 3].map(|()| sentinel(&primary));
    let wrong = addresses(&sentinels);
    let right = format!("redis-sentinel://{wrong}/primary");

    assert_corrected(&wrong, CHANGES[0], "is a Sentinel", &right);
    assert_works(&right);
}

#[test]
fn a_primary_and_its_replicas() {
    let servers = [(); 3].map(|()| plain_server());
    let [first, primary, second] = &servers;
    follow(first, primary);
    follow(second, primary);
    let right = format!("redis://{}", primary.addr());

    for call in CHANGES {
        assert_corrected(&addresses(&servers), call, "are replicas", &right);
    }
    assert_corrected(&addresses([primary, first]), CHANGES[0], "are replicas", &right);
    assert_corrected(&addresses([first, second]), CHANGES[0], "are replicas", &right);

    // An operator may want to compare the servers.
    expect(&addresses(&servers), "--node-timeout 5s info k", 0);
    assert_works(&right);
}

#[test]
fn the_members_of_a_cluster() {
    let cluster = Cluster::start(Version::first().with_defaults(), 1);
    let replica = cluster.add_replica(0, |settings| settings);
    let wrong = addresses([cluster.node(0), &replica]);
    let right = format!("redis-cluster://{wrong}");

    for call in CHANGES {
        assert_corrected(&wrong, call, "belong to a cluster", &right);
    }
    assert_works(&right);
}

#[test]
fn a_replica_among_enough_other_nodes_ends_no_wait() {
    let servers = [(); 3].map(|()| plain_server());
    follow(&servers[2], &servers[0]);
    hold(&servers[0], "job");
    hold(&servers[1], "job");

    expect(&addresses(&servers), "--node-timeout 5s exec -k k --wait 2s true", 75);
}

/// That is how an address looks during a failover, if it leads to the current primary.
#[test]
fn a_single_replica_is_an_outage() {
    let [primary, replica] = [(); 2].map(|()| plain_server());
    follow(&replica, &primary);

    let message = expect(&addresses([&replica]), "--node-timeout 5s exec -k k --wait 1s true", 69);

    assert!(!message.contains("Redlock"), "{message}");
}
