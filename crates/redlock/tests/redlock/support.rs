//! Nodes for the tests, and ways to look at them.
//!
//! The testkit blocks its thread, so the tests use a runtime with a worker thread for the coordinator's tasks.

use std::time::Duration;

use redislock_redlock::Redlock;
use redislock_testkit::{
    Builder, Holder, LockInfo, Proxy, Server, Version, cmd, eventually, login, module_path, waiters,
};
use tokio::runtime::Runtime;
use tokio::time::timeout;

pub(crate) const KEY: &str = "k";

/// Longer than any test, so no lease with this TTL expires by itself.
pub(crate) const TTL: Duration = Duration::from_secs(600);

/// How long a test waits for something that must happen. It is also a node timeout that a busy machine can meet.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// The node timeout of tests that wait for one.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// One request for this key takes all admissions.
pub(crate) fn long_key() -> String {
    "k".repeat(10_000)
}

/// Its tasks run only during `block_on`, so they stop at the moment at which `main` would return.
pub(crate) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Starts nodes, and returns them in the order in which clients queue at them.
pub(crate) fn start_with<const N: usize>(settings: impl Fn(Builder) -> Builder) -> [Server; N] {
    let start = |()| settings(Server::builder(Version::first()).module(module_path())).start();

    let mut servers = [(); N].map(start);
    servers.sort_by_key(Server::port);
    servers
}

pub(crate) fn start<const N: usize>() -> [Server; N] {
    start_with(|builder| builder)
}

/// Starts nodes that forget their locks in a crash, and grant again at once.
pub(crate) fn start_without_quarantine<const N: usize>() -> [Server; N] {
    start_with(|builder| builder.module_args(["quarantine", "no"]))
}

/// Starts nodes for [`requested_ttls`].
pub(crate) fn start_with_command_log<const N: usize>() -> [Server; N] {
    start_with(|builder| builder.config("slowlog-log-slower-than", 0).config("slowlog-max-len", 100_000))
}

pub(crate) fn redlock(servers: &[Server]) -> Redlock {
    Redlock::with_node_timeout(servers.iter().map(Server::url), PATIENCE).unwrap()
}

pub(crate) fn proxies(servers: &[Server]) -> Vec<Proxy> {
    servers.iter().map(|server| Proxy::new(server.addr())).collect()
}

/// A coordinator that is connected to all nodes through these proxies.
pub(crate) async fn redlock_behind(proxies: &[Proxy], timeout: Duration) -> Redlock {
    let redlock =
        Redlock::with_node_timeout(proxies.iter().map(|it| login::url(it.port())), timeout).unwrap();

    redlock.acquire("warm-up", TTL, PATIENCE).await.unwrap().release().await.unwrap();
    redlock
}

pub(crate) fn holder(server: &Server) -> Option<Holder> {
    LockInfo::of(&mut server.connect(), KEY)?.holders.pop()
}

/// Gives the lock at one node to an owner that will never release it.
pub(crate) fn plant_stale_lease(server: &Server) {
    cmd!(server.connect(), "LOCK.ACQUIRE", KEY, "stale", 600_000, "WAIT", 0).int();
}

pub(crate) fn break_lock(server: &Server) {
    assert_eq!(cmd!(server.connect(), "LOCK.BREAK", KEY).int(), 1);
}

/// Changes an ACL permission of the user that the tests log in as.
pub(crate) fn set_permission(server: &Server, rule: &str) {
    let mut client = server.connect();
    let user = client.run("ACL WHOAMI");

    cmd!(client, "ACL", "SETUSER", user.text(), rule).assert_ok();
}

pub(crate) fn raise_tokens_by_an_hour(server: &Server) {
    let mut client = server.connect();
    let token = client.run("LOCK.ACQUIRE ahead x 600000").int();
    cmd!(client, "LOCK.FENCE", "ahead", "x", token + 3_600_000_000).int();
}

/// The coordinator's tasks can't run between two requests of this future, so they send both in one batch.
pub(crate) async fn on_the_worker_thread<F: Future<Output: Send> + Send + 'static>(future: F) -> F::Output {
    tokio::spawn(future).await.unwrap()
}

/// How often a node has run a command, named in lower case.
pub(crate) fn calls(server: &Server, command: &str) -> u64 {
    let statistics = server.connect().run("INFO commandstats").text().to_lowercase();
    let prefix = format!("cmdstat_{command}:calls=");
    let rest = statistics.lines().find_map(|line| line.strip_prefix(&prefix));

    rest.map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

/// The TTLs with which a node has run a command, named in upper case. The oldest comes first.
pub(crate) fn requested_ttls(server: &Server, command: &str) -> Vec<Duration> {
    let log = server.connect().run("SLOWLOG GET 100000");
    let requests = log.array().iter().rev().map(|entry| entry.array()[3].texts());

    requests.filter(|words| words[0] == command).map(|words| ms(words[3].parse().unwrap())).collect()
}

/// A release waits for all nodes that are up, and follows all earlier requests on the same connections.
pub(crate) async fn until_requests_have_run(redlock: &Redlock) {
    redlock.try_acquire("barrier", TTL).await.unwrap().release().await.unwrap();
}

/// Polls a waiter until the queue of this node has so many entries. After that, it moves only when the test awaits it.
pub(crate) async fn poll_until_queued(waiter: &mut (impl Future + Unpin), server: &Server, count: usize) {
    while waiters(&mut server.connect(), KEY).len() < count {
        assert!(timeout(ms(10), &mut *waiter).await.is_err(), "the wait has ended");
    }
}

#[track_caller]
pub(crate) fn until_holds(servers: &[Server], holds: i64) {
    eventually(PATIENCE, || servers.iter().all(|server| holder(server).is_some_and(|it| it.holds == holds)));
}

/// Waits until nobody holds the lock or waits for it.
#[track_caller]
pub(crate) fn until_free(servers: &[Server]) {
    eventually(PATIENCE, || servers.iter().all(|server| LockInfo::of(&mut server.connect(), KEY).is_none()));
}

/// They can end only after the test has dropped its coordinator and its guards.
#[track_caller]
pub(crate) fn until_background_tasks_end() {
    let runtime = tokio::runtime::Handle::current().metrics();

    eventually(PATIENCE, || runtime.num_alive_tasks() == 0);
}
