//! When a lease is renewed, and what a renewal or its failure does to the validity.

use std::pin::pin;

use futures_util::FutureExt;
use redislock_redlock::RedlockError;
use redislock_testkit::{Server, cmd, eventually};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use crate::support::*;

fn denied_commands(server: &Server) -> u64 {
    let statistic = server.connect().info("errorstat_NOPERM");

    statistic.map_or(0, |text| text.trim_start_matches("count=").parse().unwrap())
}

/// On a single thread, the test's timer can't overtake the timer of the renewals, however busy the machine is.
#[tokio::test]
async fn keep_alive_renews_once_in_each_third_of_the_ttl_however_often_it_is_called() {
    let servers = start::<1>();
    let guard = redlock(&servers).acquire(KEY, ms(6_000), PATIENCE).await.unwrap();
    guard.extend(TTL).await.unwrap();
    let nested = guard.reenter().await.unwrap();
    let renewals_before = calls(&servers[0], "lock.renew");

    let started = Instant::now();
    let guard = guard.keep_alive().keep_alive();
    drop(nested.keep_alive());
    yield_now().await;
    sleep(ms(2_100)).await;

    // The renewal is queued during the first of these calls at the latest, so the second one follows it.
    guard.fencing_token().await.unwrap();
    guard.fencing_token().await.unwrap();

    let renewals = calls(&servers[0], "lock.renew") - renewals_before;
    let thirds = started.elapsed().as_secs() / 2;
    assert!((1..=thirds).contains(&renewals), "{renewals} renewals in {thirds} thirds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn failed_renewals_are_retried_ever_sooner_until_the_lock_is_lost() {
    let servers = start::<1>();
    set_permission(&servers[0], "-lock.renew");

    let guard = redlock(&servers).acquire(KEY, ms(6_000), PATIENCE).await.unwrap().keep_alive();
    timeout(PATIENCE, guard.lost()).await.unwrap();

    // Only two renewals would fit into the validity at the usual interval.
    assert!(denied_commands(&servers[0]) > 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_release_ends_the_renewing_task_without_waiting_for_its_next_renewal() {
    let servers = start::<1>();
    let guard = redlock(&servers).try_acquire(KEY, TTL).await.unwrap().keep_alive();

    // The task begins its wait during this round trip.
    guard.fencing_token().await.unwrap();
    guard.release().await.unwrap();

    until_background_tasks_end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_background_renewal_asks_for_the_ttl_of_the_lock() {
    let servers = start_with_command_log::<1>();
    let _guard = redlock(&servers).acquire(KEY, ms(6_000), PATIENCE).await.unwrap().keep_alive();

    // A longer one could exceed the nodes' `quarantine-time`.
    assert_eq!(eventually(PATIENCE, || requested_ttls(&servers[0], "LOCK.RENEW").pop()), ms(6_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_validity_is_the_ttl_in_whole_milliseconds_less_one_percent_and_two_milliseconds() {
    let servers = start::<1>();
    let guard = redlock(&servers).try_acquire(KEY, TTL).await.unwrap();

    // The bounds are tight only if nothing interrupts this thread, so there are several samples.
    for ttl in (2..10).map(|factor| factor * TTL) {
        let mut extension = pin!(guard.extend(ttl + ms(999) / 1_000));

        let before_request = Instant::now();
        let early_outcome = extension.as_mut().now_or_never();
        let after_request = Instant::now();

        match early_outcome {
            Some(outcome) => outcome.unwrap(),
            None => extension.await.unwrap(),
        }

        let expected = ttl - ttl / 100 - ms(2);
        assert!(after_request.elapsed() + guard.validity() <= expected);
        assert!(guard.validity() + before_request.elapsed() >= expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_nested_hold_renews_the_lease_for_its_ttl() {
    let servers = start_with_command_log::<1>();
    let guard = redlock(&servers).try_acquire(KEY, TTL).await.unwrap();
    sleep(ms(50)).await;

    let before = Instant::now();
    let _nested = guard.reenter().await.unwrap();

    let expected = TTL - TTL / 100 - ms(2);
    assert!(guard.validity() <= expected);
    assert!(guard.validity() + before.elapsed() >= expected);
    assert_eq!(requested_ttls(&servers[0], "LOCK.REENTER"), [TTL, TTL]);
    assert_eq!(requested_ttls(&servers[0], "LOCK.RENEW"), [TTL]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_nested_hold_that_fails_is_released() {
    let servers = start::<1>();
    let guard = redlock(&servers).try_acquire(KEY, TTL).await.unwrap();

    set_permission(&servers[0], "-lock.renew");
    assert!(matches!(guard.reenter().await, Err(RedlockError::Rejected(_))));
    until_holds(&servers, 1);

    set_permission(&servers[0], "+lock.renew");
    let _nested = guard.reenter().await.unwrap();
    until_holds(&servers, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn each_call_notices_a_broken_lock_and_none_brings_it_back() {
    let servers = start::<3>();
    let redlock = redlock(&servers);

    for call in ["extend", "reenter", "fencing_token"] {
        let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
        until_holds(&servers, 1);
        servers[..2].iter().for_each(break_lock);

        let outcome = match call {
            "extend" => guard.extend(TTL).await,
            "reenter" => guard.reenter().await.map(drop),
            _ => guard.fencing_token().await.map(drop),
        };
        assert_eq!(outcome, Err(RedlockError::Lost), "{call}");
        assert!(!guard.is_held(), "{call}");

        until_requests_have_run(&redlock).await;
        assert!(servers[..2].iter().all(|server| holder(server).is_none()), "{call}");
        assert_eq!(guard.release().await, Err(RedlockError::Lost));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_holder_whose_validity_is_over_only_releases_although_the_node_still_has_its_lease() {
    let servers = start::<1>();
    let guard = redlock(&servers).acquire(KEY, ms(3_000), PATIENCE).await.unwrap();

    // This is how a node with a slow clock looks.
    let owner = holder(&servers[0]).unwrap().owner;
    cmd!(servers[0].connect(), "LOCK.RENEW", KEY, owner, 600_000).int();
    timeout(PATIENCE, guard.lost()).await.unwrap();

    let requests = || ["lock.renew", "lock.reenter", "lock.fence"].map(|name| calls(&servers[0], name));
    let before = requests();

    assert_eq!(guard.extend(TTL).await, Err(RedlockError::Lost));
    assert_eq!(guard.reenter().await.unwrap_err(), RedlockError::Lost);
    assert_eq!(guard.fencing_token().await, Err(RedlockError::Lost));
    assert_eq!(guard.release().await, Err(RedlockError::Lost));

    assert_eq!(requests(), before);
    assert_eq!(holder(&servers[0]), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn lost_waits_through_an_extension_and_wakes_all_its_callers() {
    let servers = start::<1>();
    let guard = redlock(&servers).acquire(KEY, ms(3_000), PATIENCE).await.unwrap();

    let mut callers = pin!(async { tokio::join!(guard.lost(), guard.lost()) });
    assert!(callers.as_mut().now_or_never().is_none());

    guard.extend(TTL).await.unwrap();
    assert!(timeout(ms(3_000), &mut callers).await.is_err());

    break_lock(&servers[0]);
    assert_eq!(guard.extend(TTL).await, Err(RedlockError::Lost));
    timeout(PATIENCE, callers).await.unwrap();
}
