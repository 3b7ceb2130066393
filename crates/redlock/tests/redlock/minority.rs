//! One node hangs, is slow or has missed a command, while the others decide.

use redislock_redlock::{Redlock, RedlockError};
use redislock_testkit::{Proxy, cmd, eventually};
use tokio::time::{sleep, timeout};

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_hung_node_delays_neither_a_grant_nor_a_renewal_nor_the_news_of_a_loss() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, 4 * PATIENCE).await;
    proxies[0].freeze(true);

    let work = async {
        let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
        guard.extend(TTL).await.unwrap();
        guard.fencing_token().await.unwrap();
        let _nested = guard.reenter().await.unwrap();

        servers[1..].iter().for_each(break_lock);
        assert_eq!(guard.extend(TTL).await, Err(RedlockError::Lost));
    };
    timeout(PATIENCE, work).await.expect("it waits for the hung node");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_the_first_release_waits_for_a_hung_node() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let node_timeout = ms(4_000);
    let redlock = redlock_behind(&proxies, node_timeout).await;

    let first = redlock.try_acquire(KEY, TTL).await.unwrap();
    let second = redlock.try_acquire("other", TTL).await.unwrap();
    proxies[0].freeze(true);
    first.release().await.unwrap();

    timeout(node_timeout - ms(100), second.release()).await.expect("it waits for the hung node").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_was_down_is_awaited_if_its_vote_is_needed_and_counts_as_up_after_it() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    proxies[0].refuse(true);
    let redlock = redlock_behind(&proxies, PATIENCE).await;

    proxies[0].refuse(false);
    proxies[0].delay_requests(ms(200));
    servers[1].kill9();
    redlock.try_acquire("needed", TTL).await.unwrap().release().await.unwrap();

    servers[1].restart();
    let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
    until_holds(&servers[..1], 1);

    guard.release().await.unwrap();
    assert_eq!(holder(&servers[0]), None, "the release has not waited for a node that is up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_first_call_awaits_a_slow_node_that_decides_the_vote() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    plant_stale_lease(&servers[0]);
    proxies[2].delay_replies(ms(100));

    let redlock = Redlock::with_node_timeout(proxies.iter().map(Proxy::url), PATIENCE).unwrap();

    assert!(redlock.try_acquire(KEY, TTL).await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_last_release_frees_a_node_that_has_missed_a_nested_one() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let guard = redlock_behind(&proxies, PATIENCE).await.try_acquire(KEY, TTL).await.unwrap();
    let nested = guard.reenter().await.unwrap();
    until_holds(&servers, 2);

    proxies[0].refuse(true);
    proxies[0].cut();
    nested.release().await.unwrap();
    assert_eq!(holder(&servers[0]).unwrap().holds, 2);

    proxies[0].refuse(false);
    guard.release().await.unwrap();
    until_free(&servers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_release_is_retried_for_as_long_as_an_extension_lasts() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let guard = redlock_behind(&proxies, PATIENCE).await.acquire(KEY, ms(3_000), PATIENCE).await.unwrap();
    guard.extend(TTL).await.unwrap();
    eventually(PATIENCE, || holder(&servers[0]).is_some_and(|holder| holder.ttl > 3_000));

    proxies[0].refuse(true);
    proxies[0].cut();
    guard.release().await.unwrap();
    sleep(ms(3_300)).await;

    proxies[0].refuse(false);
    until_free(&servers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_release_of_a_lost_lock_is_retried_too() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let guard = redlock_behind(&proxies, PATIENCE).await.try_acquire(KEY, TTL).await.unwrap();
    until_holds(&servers, 1);

    proxies[0].refuse(true);
    proxies[0].cut();
    servers[1..].iter().for_each(break_lock);
    assert_eq!(guard.extend(TTL).await, Err(RedlockError::Lost));
    drop(guard);
    sleep(ms(300)).await;

    proxies[0].refuse(false);
    until_free(&servers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_retries_of_a_release_end_with_its_lease() {
    let servers = start::<3>();
    let guard = redlock(&servers).acquire(KEY, ms(2_000), PATIENCE).await.unwrap();
    eventually(PATIENCE, || calls(&servers[0], "lock.reenter") > 0);

    servers[0].kill9();
    drop(guard);

    until_background_tasks_end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_rejects_does_not_make_an_outage_permanent() {
    let servers = start::<3>();
    cmd!(servers[0].connect(), "SET", KEY, "text").assert_ok();
    servers[1].kill9();

    let redlock = redlock(&servers);
    assert!(matches!(redlock.try_acquire(KEY, TTL).await, Err(RedlockError::NoQuorum(_))));

    servers[1].restart();
    assert!(redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn half_of_the_nodes_are_no_minority() {
    let servers = start::<4>();
    let guard = redlock(&servers).try_acquire(KEY, TTL).await.unwrap();
    until_holds(&servers, 1);

    break_lock(&servers[0]);
    guard.fencing_token().await.unwrap();

    break_lock(&servers[1]);
    assert_eq!(guard.fencing_token().await, Err(RedlockError::Lost));
}
