//! `redislock doctor` on a primary that has replicas, but not the setting `replicas`. Following its advice must do no harm.

use redislock_testkit::{Cluster, Server, Version, follow, on_every_server};

use crate::support::diagnosis::*;
use crate::support::*;

/// Starts a primary, which comes first, and its replicas.
fn start_group<const N: usize>(version: Version) -> [Server; N] {
    let servers = [(); N].map(|()| good(version.with_defaults()).start());
    servers[1..].iter().for_each(|replica| follow(replica, &servers[0]));

    servers
}

/// Starts a Sentinel that knows so many replicas, and returns it with its URL.
fn watch(primary: &Server, replicas: usize) -> (Server, String) {
    let sentinel = sentinel(primary);
    let count = format!("slaves={replicas}");
    wait_until("it knows the replicas", || sentinel.connect().run("INFO sentinel").text().contains(&count));

    let url = format!("redis-sentinel://{}/primary", sentinel.addr());
    (sentinel, url)
}

/// The explanation of the finding `replicas`, which must be a danger.
#[track_caller]
fn danger(url: &str) -> String {
    let found = doctor(&[url], &[]);
    let why = found.why("replicas");

    assert!(found.status == 1 && !why.contains("This is advice"), "{why}");
    why.to_owned()
}

fn has_number(why: &str) -> bool {
    why.contains("`replicas ")
}

#[test]
fn a_replica_that_is_away_is_counted_and_named_under_sentinel() {
    on_every_server(|version| {
        let [primary, present, absent] = start_group(version);
        let (sentinel, url) = watch(&primary, 2);

        let why = danger(&url);
        assert!(why.contains("`replicas 2`") && !why.contains("away"), "{why}");

        absent.kill9();
        wait_until("the primary has noticed", || primary.info("connected_slaves") == "1");
        wait_until("the Sentinel has noticed", || danger(&url).contains(&absent.addr().to_string()));

        let why = danger(&url);
        assert!(why.contains("`replicas 2`") && why.contains("SENTINEL RESET"), "{why}");
        assert!(!why.contains(&present.addr().to_string()), "{why}");

        // Without the Sentinel's record, the absent replica is unknown.
        let why = danger(&primary.url());
        assert!(!has_number(&why) && why.contains("connected (1)"), "{why}");

        sentinel.connect().run("SENTINEL RESET primary").int();
        wait_until("the replica is forgotten", || danger(&url).contains("`replicas 1`"));
    });
}

#[test]
fn a_replica_that_is_away_is_counted_and_named_in_a_cluster() {
    let version = Version::first().with_defaults();
    let cluster = Cluster::start_with(version, 1, |_| good(version).cluster());
    let [present, absent] = [(); 2].map(|()| cluster.add_replica(0, |_| good(version).cluster()));
    let url = format!("redis-cluster://{}", cluster.node(0).addr());

    absent.kill9();
    wait_until("the primary has noticed", || cluster.node(0).info("connected_slaves") == "1");
    wait_until("the cluster has noticed", || danger(&url).contains(&absent.addr().to_string()));

    let why = danger(&url);
    assert!(why.contains("`replicas 2`") && why.contains("CLUSTER FORGET"), "{why}");
    assert!(!why.contains(&present.addr().to_string()), "{why}");
}

#[test]
fn a_user_who_may_not_list_the_replicas_or_count_the_sentinels_gets_no_number() {
    let [primary, replica] = start_group(Version::first());
    let (sentinel, url) = watch(&primary, 1);
    wait_until("the Sentinel has subscribed", || primary.info("pubsub_channels") == "1");

    for server in [&primary, &replica] {
        server.connect().run("ACL SETUSER doctor on >pw ~* +@all -pubsub").assert_ok();
    }
    let permissions = "+sentinel|get-master-addr-by-name +sentinel|master +sentinel|ckquorum";
    sentinel.connect().run(&format!("ACL SETUSER doctor on >pw -@all {permissions}")).assert_ok();

    for url in [
        format!("{url}?sentinel_username=doctor&sentinel_password=pw"),
        format!("redis://doctor:pw@{}", primary.addr()),
    ] {
        assert!(!has_number(&danger(&url)), "{url}");
        assert_eq!(doctor(&[&url], &[]).remarks, "");
    }
}

#[test]
fn a_replica_for_a_failover_by_hand_is_only_advice_until_a_sentinel_watches() {
    on_every_server(|version| {
        let [primary, _replica] = start_group(version);

        // An application's channel is no sign of a Sentinel.
        let mut subscriber = primary.connect();
        subscriber.run("SUBSCRIBE news");

        let found = doctor(&[&primary.url()], &[]);
        assert_eq!((found.status, found.rules()), (0, vec!["replicas"]), "{}", found.remarks);
        assert!(found.says("why", "If something else promotes replicas automatically"));
        assert!(!has_number(found.why("replicas")));

        let _sentinel = watch(&primary, 1);
        wait_until("the Sentinel has subscribed", || primary.info("pubsub_channels") == "2");
        danger(&primary.url());
    });
}

/// These are the settings of docs/examples/charts.
#[test]
fn a_chart_without_failover_passes_and_gets_no_command() {
    let settings = || good(Version::first()).module_args(["quarantine", "yes", "quarantine-time", "30000"]);
    let [primary, first, second] = [(); 3].map(|()| settings().start());
    primary.connect().run("LOCK.QUARANTINE END").int();
    follow(&first, &primary);
    follow(&second, &primary);

    let found = doctor(&[&primary.url()], &[]);

    assert_eq!((found.status, found.rules()), (0, vec!["replicas"]), "{}", found.remarks);
    assert_eq!(found.findings[0]["commands"].to_string(), "[]");
}
