//! `info` and `exec` at servers that answer, but grant no locks.

use redislock_testkit::{Builder, Cluster, Server, Version, cmd};
use serde_json::Value;

use crate::support::steps::*;
use crate::support::*;

/// The default user, and one who may not send INFO.
const LOGINS: [&str; 2] = ["", "app:secret@"];

/// The lease of a test, and the quarantine that covers it.
const TEN_MINUTES: &str = "600000";

#[derive(Clone, Copy, Debug)]
enum Layout {
    Single,
    Sentinel,
    Cluster,
    Redlock,
}

const LAYOUTS: [Layout; 4] = [Layout::Single, Layout::Sentinel, Layout::Cluster, Layout::Redlock];

impl Layout {
    /// Starts the servers. `check` gets a value of `--node` for each of [`LOGINS`], and the primaries of the key `k`.
    fn with_servers(self, settings: impl Fn() -> Builder, check: impl Fn(&[String], &[&Server])) {
        let settings = || with_restricted_user(settings());

        match self {
            Self::Single => {
                let server = settings().start();
                check(&LOGINS.map(|login| format!("redis://{login}{}", server.addr())), &[&server]);
            }
            Self::Sentinel => {
                let primary = settings().start();
                let sentinel = sentinel(&primary);
                let url = |login| format!("redis-sentinel://{login}{}/primary", sentinel.addr());
                check(&LOGINS.map(url), &[&primary]);
            }
            Self::Cluster => {
                // The seed is not the primary of the key.
                let cluster = Cluster::start_with(Version::first(), 2, |_| settings().cluster());
                let primary = cluster.node_for_key("k");
                let url = |login| format!("redis-cluster://{login}{}", cluster.node(1 - primary).addr());
                check(&LOGINS.map(url), &[cluster.node(primary)]);
            }
            Self::Redlock => {
                let servers = [(); 3].map(|()| settings().start());
                let urls = |login| {
                    servers.each_ref().map(|node| format!("redis://{login}{}", node.addr())).join(",")
                };
                check(&LOGINS.map(urls), &servers.each_ref());
            }
        }
    }
}

fn with_restricted_user(settings: Builder) -> Builder {
    settings.config("user", "app on >secret ~* +@all -info")
}

/// A server that begins with a quarantine.
fn quarantined() -> Builder {
    settings().module_args(["quarantine", "yes", "quarantine-time", TEN_MINUTES])
}

/// The standard output and the standard error of a call that succeeds.
#[track_caller]
fn outputs(nodes: &str, arguments: &str) -> (String, String) {
    let output = step(nodes, arguments).output().unwrap();
    assert_eq!(code(&output), 0, "{output:?}");

    (text(&output.stdout), text(&output.stderr))
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Asserts that `info` gives this reason for each of so many nodes, as text and as a warning beside its JSON.
#[track_caller]
fn assert_info_explains(nodes: &str, node_count: usize, reason: &str) {
    let (shown, _) = outputs(nodes, "info k");
    let is_explained = |line: &str| line.contains("no holder is known") && line.contains(reason);

    assert_eq!(shown.lines().filter(|line| is_explained(line)).count(), node_count, "{nodes}: {shown}");
    assert!(!shown.contains("free"), "{nodes}: {shown}");

    let (answers, events) = outputs(nodes, "--json info k");
    let (answers, events) = (json_lines(&answers), json_lines(&events));

    assert_eq!([answers.len(), events.len()], [node_count; 2], "{nodes}: {answers:?} {events:?}");
    for (answer, event) in answers.iter().zip(&events) {
        assert_eq!(answer.get("answer"), Some(&Value::Null));
        assert!(event["event"] == "warning" && is_explained(event["message"].as_str().unwrap()), "{event}");
    }
}

/// Asserts that `exec` fails as in an outage, with one line that gives this reason.
#[track_caller]
fn assert_exec_explains(nodes: &str, reason: &str) {
    let message = expect(nodes, "--node-timeout 5s exec -k k --wait 3s -E 0 true", 69);

    assert!(message.lines().count() == 1 && message.contains(reason), "{nodes}: {message}");
    assert!(!message.contains("reach"), "{nodes}: {message}");
}

#[track_caller]
fn assert_free(nodes: &str, node_count: usize) {
    let (shown, remarks) = outputs(nodes, "info k");
    assert_eq!(shown.lines().filter(|line| *line == "free").count(), node_count, "{nodes}: {shown}");
    assert_eq!(remarks, "");

    assert_eq!(outputs(nodes, "--json info k").1, "");
}

#[test]
fn info_and_exec_name_a_quarantine_and_its_time() {
    const REASON: &str = "it is in quarantine for another 9m ";

    concurrently(LAYOUTS, |layout| {
        layout.with_servers(quarantined, |urls, primaries| {
            let left = |primary: &&Server| primary.info("lock_quarantine").parse::<u64>().unwrap();
            wait_until("a second has passed", || primaries.iter().all(|primary| left(primary) < 599_000));

            concurrently(urls, |nodes| {
                assert_info_explains(nodes, primaries.len(), REASON);
                assert_exec_explains(nodes, REASON);
            });

            for primary in primaries {
                assert_eq!(primary.connect().run("LOCK.QUARANTINE END").int(), 1);
            }
            for nodes in urls {
                assert_free(nodes, primaries.len());
            }

            // The question of a user without INFO has changed nothing.
            for primary in primaries {
                assert_eq!([primary.info("lock_grants"), primary.info("lock_late_renewals")], ["0", "0"]);
            }
        });
    });
}

#[test]
fn info_and_exec_name_a_missing_majority() {
    let without_its_replicas = || settings().module_args(["replicas", "2"]);

    concurrently(LAYOUTS, |layout| {
        layout.with_servers(without_its_replicas, |urls, primaries| {
            concurrently(urls, |nodes| {
                assert_info_explains(nodes, primaries.len(), "it has no majority");
                assert_exec_explains(nodes, "it has no majority");
            });
        });
    });
}

#[test]
fn info_does_not_call_a_lock_free_that_a_crash_has_lost() {
    let server = settings().module_args(["quarantine-time", TEN_MINUTES]).start();
    cmd!(server.connect(), "LOCK.ACQUIRE", "k", "job", TEN_MINUTES).int();
    assert!(outputs(&server.url(), "info k").0.contains("held by job"));

    server.kill9();
    server.restart();

    assert_info_explains(&server.url(), 1, "in quarantine");
}

#[test]
fn one_node_in_quarantine_and_one_that_is_down_are_told_apart() {
    let servers = [quarantined().start(), server(), server()];
    let nodes = urls(&servers);

    let (shown, _) = outputs(&nodes, "info k");
    assert_eq!((shown.matches("free").count(), shown.matches("in quarantine").count()), (2, 1), "{shown}");
    expect(&nodes, "--node-timeout 5s exec -k k true", 0);

    servers[1].kill9();
    let message = expect(&nodes, "--node-timeout 5s exec -k k --wait 3s true", 69);
    let error = message.lines().last().unwrap();

    assert!(
        error.contains(&format!("{} grants no locks: it is in quarantine", servers[0].addr())),
        "{error}"
    );
    assert!(error.contains(&format!("{}: out of reach", servers[1].addr())), "{error}");
}

#[test]
fn info_says_if_its_user_can_not_find_out_whether_the_server_grants() {
    let server = quarantined().config("user", "reader on >secret ~* -@all +lock.info +lock.waiters").start();

    assert_info_explains(
        &format!("redis://reader:secret@{}", server.addr()),
        1,
        "neither INFO nor LOCK.RENEW",
    );
}
