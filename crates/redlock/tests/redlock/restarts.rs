//! A leader keeps its lock through a rolling restart, while standbys compete for each restarted node.

use std::time::Duration;

use redislock_client::Locker;
use redislock_redlock::{Redlock, RedlockError};
use redislock_testkit::{Server, cmd, eventually, until_waiting, waiters};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::other_clients::exec;
use crate::support::*;

const STANDBYS: usize = 8;

/// A leader renews every 2 seconds, and a busy machine leaves it the other 4.
const LEADER_TTL: Duration = Duration::from_secs(6);

fn start_with_quarantine() -> [Server; 3] {
    let servers = start_with(|it| it.module_args(["quarantine", "yes", "quarantine-time", "1000"]));

    servers.iter().for_each(until_quarantine_ends);
    servers
}

fn until_quarantine_ends(server: &Server) {
    eventually(PATIENCE, || server.info("lock_quarantine") == "0");
}

/// Starts standbys that call `acquire` again and again. One that gets the lock, or a wrong error, ends.
fn start_standbys(servers: &[Server], wait: Duration) -> JoinSet<()> {
    let standby = |_| {
        let redlock = Redlock::new(servers.iter().map(Server::url)).unwrap();

        async move {
            while let Err(RedlockError::Busy | RedlockError::NoQuorum(_)) =
                redlock.acquire(KEY, LEADER_TTL, wait).await
            {
                sleep(ms(50)).await;
            }
        }
    };

    (0..STANDBYS).map(standby).collect()
}

/// Restarts each node, and waits until the leader has the lock there again.
///
/// Standbys that wait without limit stay in one queue. The others ask anew all the time, so that one of them always
/// has the restarted node, and further ones wait for it.
fn restart_all_nodes_beside_standbys(servers: &[Server]) {
    until_holds(servers, 1);
    let leader = holder(&servers[0]).unwrap().owner;

    let mut standbys = [Duration::MAX, ms(1_000)].map(|wait| start_standbys(servers, wait));
    eventually(PATIENCE, || waiters(&mut servers[0].connect(), KEY).len() >= STANDBYS);

    for server in servers {
        server.kill9();
        server.restart();

        eventually(PATIENCE, || holder(server).is_some_and(|holder| holder.owner == leader));
    }

    assert!(standbys.iter_mut().all(|standbys| standbys.try_join_next().is_none()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_coordinator_stays_the_leader() {
    let servers = start_with_quarantine();
    let guard = redlock(&servers).acquire(KEY, LEADER_TTL, PATIENCE).await.unwrap().keep_alive();

    restart_all_nodes_beside_standbys(&servers);

    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_rust_client_stays_the_leader() {
    let servers = start_with_quarantine();
    let locker =
        Locker::builder().nodes(servers.iter().map(Server::url)).node_timeout(PATIENCE).build().unwrap();
    let guard = locker.lock(KEY).ttl(LEADER_TTL).acquire_within(PATIENCE).await.unwrap();

    restart_all_nodes_beside_standbys(&servers);

    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_cli_stays_the_leader() {
    let servers = start_with_quarantine();
    let mut job = exec(&servers, &["--ttl", "6s"]).spawn().unwrap();

    restart_all_nodes_beside_standbys(&servers);

    assert!(job.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_holder_queues_at_an_occupied_node_and_gets_its_holds_and_token_there() {
    let servers = start::<3>();
    raise_tokens_by_an_hour(&servers[1]);
    plant_stale_lease(&servers[0]);

    let guard = redlock(&servers).try_acquire(KEY, TTL).await.unwrap();
    let _nested = guard.reenter().await.unwrap();
    let token = guard.fencing_token().await.unwrap();
    guard.extend(TTL).await.unwrap();
    until_waiting(&servers[0], KEY, 1);

    cmd!(servers[0].connect(), "LOCK.RELEASE", KEY, "stale").int();
    let restored = eventually(PATIENCE, || holder(&servers[0]).filter(|it| it.fence.unsigned_abs() == token));

    assert_eq!(restored.holds, 2);
    assert!(ms(restored.ttl.unsigned_abs()) > TTL / 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_holder_leaves_that_queue_when_it_releases_or_loses_the_lock() {
    let servers = start::<3>();
    let redlock = redlock(&servers);
    plant_stale_lease(&servers[0]);

    for is_lost in [false, true] {
        let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
        guard.extend(TTL).await.unwrap();
        until_waiting(&servers[0], KEY, 1);

        if is_lost {
            break_lock(&servers[1]);
            assert_eq!(guard.extend(TTL).await, Err(RedlockError::Lost));
        } else {
            guard.release().await.unwrap();
        }
        until_waiting(&servers[0], KEY, 0);
    }
}

/// Leaves the coordinator with 16 idle connections to the first node.
async fn fill_the_pool(redlock: &Redlock, servers: &[Server]) {
    servers.iter().for_each(plant_stale_lease);

    let wait = |_| {
        let redlock = redlock.clone();
        async move { redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().release().await.unwrap() }
    };
    let waits: JoinSet<()> = (0..16).map(wait).collect();
    until_waiting(&servers[0], KEY, 16);

    for server in servers.iter().rev() {
        cmd!(server.connect(), "LOCK.RELEASE", KEY, "stale").int();
    }
    waits.join_all().await;
    until_free(servers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_renewal_brings_a_holder_back_although_the_restart_has_closed_its_idle_connections() {
    let servers = start_without_quarantine::<3>();
    let redlock = redlock(&servers);
    fill_the_pool(&redlock, &servers).await;

    let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
    until_holds(&servers, 1);
    let leader = holder(&servers[0]).unwrap().owner;

    // A standby gets to the restarted node first.
    servers[0].kill9();
    servers[0].restart();
    plant_stale_lease(&servers[0]);

    guard.extend(TTL).await.unwrap();
    until_waiting(&servers[0], KEY, 1);

    cmd!(servers[0].connect(), "LOCK.RELEASE", KEY, "stale").int();
    eventually(PATIENCE, || holder(&servers[0]).is_some_and(|holder| holder.owner == leader));
}
