//! Nodes that reply after the node timeout. Their votes count for a background renewal, and for nothing that a caller awaits.

use std::time::Duration;

use futures_util::future::join_all;
use redislock_redlock::{RedlockError, RedlockGuard};
use redislock_testkit::{Proxy, eventually};
use tokio::time::{Instant, sleep, timeout};

use crate::support::*;

const NODE_TIMEOUT: Duration = ms(500);

/// A delay of the replies that is above the node timeout.
const SLOW: Duration = ms(700);

/// Short enough to outlive it in a test, and long enough for a busy machine.
const SHORT_TTL: Duration = ms(9_000);

fn delay_replies(proxies: &[Proxy], delay: Duration) {
    proxies.iter().for_each(|proxy| proxy.delay_replies(delay));
}

async fn hold_behind(proxies: &[Proxy]) -> RedlockGuard {
    let redlock = redlock_behind(proxies, NODE_TIMEOUT).await;

    redlock.acquire(KEY, SHORT_TTL, PATIENCE).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn keep_alive_keeps_many_locks_at_slow_nodes() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, NODE_TIMEOUT).await;

    let hold = async |number: u32| {
        let guard = redlock.acquire(number.to_string(), SHORT_TTL, PATIENCE).await;
        guard.unwrap().keep_alive()
    };
    let guards = join_all((0..300).map(hold)).await;

    delay_replies(&proxies, SLOW);
    sleep(SHORT_TTL + SLOW).await;

    assert_eq!(guards.iter().filter(|guard| guard.is_held()).count(), guards.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_late_renewal_counts_from_its_request() {
    const DELAY: Duration = ms(2_000);

    let servers = start::<3>();
    let proxies = proxies(&servers);
    let guard = hold_behind(&proxies).await.keep_alive();
    let valid_until = || Instant::now() + guard.validity();
    let first_end = valid_until();

    delay_replies(&proxies, DELAY);
    eventually(PATIENCE, || valid_until() > first_end + SHORT_TTL / 6);

    assert!(guard.is_held());
    assert!(guard.validity() <= SHORT_TTL - DELAY);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn votes_that_arrive_after_the_lease_has_ended_do_not_bring_it_back() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, NODE_TIMEOUT).await;
    let guard = redlock.acquire(KEY, ms(3_000), PATIENCE).await.unwrap().keep_alive();

    // The nodes run the first renewal, a second after the grant. Its replies arrive half a second after the lease's end.
    delay_replies(&proxies, ms(2_500));
    timeout(PATIENCE, guard.lost()).await.unwrap();

    delay_replies(&proxies, Duration::ZERO);
    redlock.acquire("barrier", TTL, PATIENCE).await.map(drop).unwrap();

    assert!(!guard.is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn late_refusals_end_the_lock() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let guard = hold_behind(&proxies).await;

    // With this validity, only the refusals can end the lock during the test.
    while let Err(error) = guard.extend(TTL).await {
        assert!(matches!(error, RedlockError::NoQuorum(_)), "{error}");
    }
    until_holds(&servers, 1);
    servers.iter().for_each(break_lock);
    delay_replies(&proxies, SLOW);

    timeout(PATIENCE, guard.keep_alive().lost()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_renewal_that_awaits_a_silent_node_does_not_hold_up_the_next_one() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let guard = hold_behind(&proxies).await;
    until_holds(&servers, 1);

    set_permission(&servers[1], "-lock.renew");
    proxies[2].freeze(true);
    let guard = guard.keep_alive();

    eventually(PATIENCE, || servers[1].connect().info("errorstat_NOPERM").is_some());
    set_permission(&servers[1], "+lock.renew");

    assert!(timeout(SHORT_TTL, guard.lost()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_caller_does_not_wait_for_late_votes() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let guard = hold_behind(&proxies).await.keep_alive();

    delay_replies(&proxies, 4 * SLOW);

    assert!(matches!(guard.extend(TTL).await, Err(RedlockError::NoQuorum(_))));
}
