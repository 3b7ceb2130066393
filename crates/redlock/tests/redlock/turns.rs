//! After a long turn, a caller looks for a hand-off before it locks the same key again.

use std::thread;
use std::time::Duration;

use redislock_redlock::{Redlock, RedlockError, RedlockGuard};
use redislock_testkit::{Server, cmd, eventually, until_waiting};
use tokio::time::{sleep, timeout};

use crate::support::*;

/// A turn is remembered for so long, so a busy machine has time to lock again.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// More than a tenth of the node timeout.
const LONG_TURN: Duration = ms(600);

/// Returns a guard that is at the end of a long turn. All nodes have run its request.
async fn long_turn(servers: &[Server]) -> (Redlock, RedlockGuard) {
    let redlock = Redlock::with_node_timeout(servers.iter().map(Server::url), NODE_TIMEOUT).unwrap();
    let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap();

    until_requests_have_run(&redlock).await;
    sleep(LONG_TURN).await;
    (redlock, guard)
}

/// Queues a waiter that never asks the other nodes, so its hand-off lasts until the test ends it.
fn queue_slow_waiter(server: &Server) {
    let mut client = server.connect();

    thread::spawn(move || cmd!(client, "LOCK.ACQUIRE", KEY, "waiter", 600_000, "WAIT", 0));
    until_waiting(server, KEY, 1);
}

/// Locks again during a hand-off at this node, and checks that the caller queues there.
async fn assert_queues(redlock: &Redlock, first: &Server) {
    let mut again = Box::pin(redlock.acquire(KEY, TTL, PATIENCE));

    // A dropped guard's release may not have arrived yet.
    eventually(PATIENCE, || holder(first).is_some_and(|it| it.owner == b"waiter"));
    poll_until_queued(&mut again, first, 1).await;

    break_lock(first);
    assert!(again.await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_holder_that_locks_again_queues_behind_the_waiter() {
    let servers = start::<3>();
    let (redlock, guard) = long_turn(&servers).await;
    queue_slow_waiter(&servers[0]);

    guard.release().await.unwrap();

    assert_queues(&redlock, &servers[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn so_does_one_that_drops_its_guard_while_the_first_of_five_nodes_is_dead() {
    let servers = start::<5>();
    servers[0].kill9();
    let (redlock, guard) = long_turn(&servers).await;
    queue_slow_waiter(&servers[1]);

    drop(guard);

    assert_queues(&redlock, &servers[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn long_turns_on_other_keys_do_not_make_the_coordinator_forget_one() {
    let servers = start::<3>();
    let (redlock, guard) = long_turn(&servers).await;
    queue_slow_waiter(&servers[0]);

    let mut others = Vec::new();
    for key in 0..50 {
        others.push(redlock.try_acquire(key.to_string(), TTL).await.unwrap());
    }
    sleep(LONG_TURN).await;
    drop((guard, others));

    assert_queues(&redlock, &servers[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_wait_that_ends_behind_the_waiter_reports_a_busy_lock() {
    let servers = start::<3>();
    let (redlock, guard) = long_turn(&servers).await;
    queue_slow_waiter(&servers[0]);
    guard.release().await.unwrap();

    // The other nodes grant the probe. Then the waiter takes them, too.
    let mut again = Box::pin(redlock.acquire(KEY, TTL, ms(3_000)));
    poll_until_queued(&mut again, &servers[0], 1).await;
    servers[1..].iter().for_each(plant_stale_lease);

    sleep(ms(3_000)).await;
    assert_eq!(again.await.unwrap_err(), RedlockError::Busy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stale_lease_costs_a_lone_worker_one_probe_and_one_look() {
    let servers = start::<3>();
    plant_stale_lease(&servers[0]);
    let (redlock, guard) = long_turn(&servers).await;
    let requests_before = calls(&servers[1], "lock.reenter");

    drop(guard);
    redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().release().await.unwrap();

    // The probe and the attempt. A second probe would come only after a second.
    assert_eq!(calls(&servers[1], "lock.reenter"), requests_before + 2);
    assert_eq!(calls(&servers[0], "lock.info"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_short_wait_gets_past_a_stale_lease_without_the_permission_for_lock_info() {
    let servers = start::<3>();
    plant_stale_lease(&servers[0]);
    let (redlock, guard) = long_turn(&servers).await;
    set_permission(&servers[0], "-lock.info");

    drop(guard);

    assert!(redlock.acquire(KEY, TTL, ms(500)).await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_hangs_does_not_use_up_a_short_wait() {
    let servers = start::<3>();
    let (redlock, guard) = long_turn(&servers).await;

    servers[0].stop_signal();
    drop(guard);

    assert!(redlock.acquire(KEY, TTL, ms(500)).await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_lone_worker_does_not_await_a_later_node() {
    let servers = start::<3>();
    let (redlock, guard) = long_turn(&servers).await;

    servers[2].stop_signal();
    drop(guard);

    let before_the_node_counts_as_down = NODE_TIMEOUT - LONG_TURN;
    let again = timeout(before_the_node_counts_as_down, redlock.acquire(KEY, TTL, Duration::MAX)).await;

    assert!(again.expect("it has awaited the last node").unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_first_node_that_replies_last_is_awaited_wherever_it_is_listed() {
    let servers = start::<3>();
    let mut proxies = proxies(&servers);
    proxies.reverse();

    let redlock = redlock_behind(&proxies, NODE_TIMEOUT).await;
    let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap();
    until_requests_have_run(&redlock).await;
    sleep(LONG_TURN).await;
    queue_slow_waiter(&servers[0]);

    proxies[2].delay_replies(ms(200));
    drop(guard);

    assert_queues(&redlock, &servers[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn neither_a_try_nor_another_key_probes() {
    let servers = start::<3>();
    let (redlock, guard) = long_turn(&servers).await;
    let requests_before = calls(&servers[0], "lock.reenter");

    drop(guard);
    redlock.acquire("other", TTL, PATIENCE).await.unwrap().release().await.unwrap();
    redlock.try_acquire(KEY, TTL).await.unwrap().release().await.unwrap();

    assert_eq!(calls(&servers[0], "lock.reenter"), requests_before + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn short_turns_need_no_probe() {
    let servers = start::<3>();
    let redlock = Redlock::with_node_timeout(servers.iter().map(Server::url), 10 * PATIENCE).unwrap();

    for _ in 0..5 {
        redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().release().await.unwrap();
    }

    assert_eq!(calls(&servers[0], "lock.reenter"), 5);
}
