//! Which requests are sent again after a connection has failed, and what their replies then mean.

use std::thread;

use redislock_redlock::RedlockError;
use redislock_testkit::{Proxy, cmd, eventually};
use tokio::time::{sleep, timeout};

use crate::support::*;

/// Closes the proxy's connections, and refuses new ones until `refuse(false)`.
fn partition(proxy: &Proxy) {
    proxy.refuse(true);
    proxy.cut();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_refusal_counts_also_if_its_request_was_sent_again() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, PATIENCE).await;

    for call in ["extend", "reenter", "fencing_token", "release"] {
        let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
        let nested = guard.reenter().await.unwrap();
        break_lock(&servers[0]);

        proxies[0].cut();
        let outcome = match call {
            "extend" => nested.extend(TTL).await,
            "reenter" => nested.reenter().await.map(drop),
            "fencing_token" => nested.fencing_token().await.map(drop),
            _ => nested.release().await,
        };

        assert_eq!(outcome, Err(RedlockError::Lost), "{call}");
    }

    // The last guard's release must not be the request that finds the connection closed.
    until_requests_have_run(&redlock).await;
    plant_stale_lease(&servers[0]);

    proxies[0].cut();
    assert_eq!(redlock.try_acquire(KEY, TTL).await.unwrap_err(), RedlockError::Busy);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_refused_release_is_a_loss_unless_that_very_release_was_sent_again() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, PATIENCE).await;

    // The second time, only the request for the lock is sent again.
    for has_reconnected in [false, true] {
        if has_reconnected {
            proxies[0].cut();
        }

        let guard = redlock.try_acquire(KEY, TTL).await.unwrap();
        break_lock(&servers[0]);

        assert_eq!(guard.release().await, Err(RedlockError::Lost));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn in_a_batch_that_was_sent_again_only_releases_pass_despite_a_refusal() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, PATIENCE).await;
    let first = redlock.try_acquire("first", TTL).await.unwrap();
    let renewed = redlock.try_acquire("renewed", TTL).await.unwrap();
    let last = redlock.try_acquire("last", TTL).await.unwrap();

    // To the coordinator, this looks as if the first copy of the batch had released the locks.
    for key in ["first", "renewed", "last"] {
        assert_eq!(cmd!(servers[0].connect(), "LOCK.BREAK", key).int(), 1);
    }
    proxies[0].cut();

    let batch = async move { tokio::join!(biased; first.release(), renewed.extend(TTL), last.release()) };
    assert_eq!(on_the_worker_thread(batch).await, (Ok(()), Err(RedlockError::Lost), Ok(())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_release_that_was_sent_again_still_reports_a_rejection() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let guard = redlock_behind(&proxies, PATIENCE).await.try_acquire(KEY, TTL).await.unwrap();

    set_permission(&servers[0], "-lock.release");
    proxies[0].cut();

    assert!(matches!(guard.release().await, Err(RedlockError::Rejected(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_error_for_one_request_fails_no_other_one_of_its_batch() {
    let servers = start::<1>();
    let redlock = redlock(&servers);
    let damaged = redlock.try_acquire("damaged", TTL).await.unwrap();
    let healthy = redlock.try_acquire(KEY, TTL).await.unwrap();
    servers[0].connect().run("SET damaged text").assert_ok();

    let renewals = async move { tokio::join!(biased; damaged.extend(TTL), healthy.extend(TTL)) };
    let (first, second) = on_the_worker_thread(renewals).await;

    assert!(matches!(first, Err(RedlockError::Rejected(_))), "{first:?}");
    assert_eq!(second, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_grant_whose_reply_was_lost_is_released_when_the_node_is_back() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, PATIENCE).await;

    proxies[0].drop_replies(true);
    let attempt = tokio::spawn(async move { redlock.try_acquire(KEY, TTL).await });
    until_holds(&servers, 1);

    partition(&proxies[0]);
    proxies[0].drop_replies(false);
    assert!(matches!(attempt.await.unwrap(), Err(RedlockError::NoQuorum(_))));
    sleep(ms(300)).await;

    proxies[0].refuse(false);
    until_free(&servers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_releases_are_retried_beside_new_requests_and_before_them() {
    let keys = ["first", "second", KEY];
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, 2 * PATIENCE).await;

    let mut guards = Vec::new();
    for key in keys {
        guards.push(redlock.try_acquire(key, TTL).await.unwrap());
    }

    partition(&proxies[0]);
    for guard in guards {
        let outcome = timeout(PATIENCE, guard.release()).await.expect("it waits behind the retries");
        assert!(matches!(outcome, Err(RedlockError::NoQuorum(_))), "{outcome:?}");
    }

    proxies[0].refuse(false);
    for key in keys {
        assert!(redlock.try_acquire(key, TTL).await.unwrap().is_held(), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_is_back_gets_nothing_that_was_asked_during_its_outage() {
    let servers = start::<1>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, PATIENCE).await;
    let guard = redlock.try_acquire("held", TTL).await.unwrap();

    // This renewal is the last request that is written, so the node can't have heard of any later owner.
    partition(&proxies[0]);
    assert!(matches!(guard.extend(TTL).await, Err(RedlockError::NoQuorum(_))));

    for _ in 0..3 {
        assert!(matches!(redlock.try_acquire(KEY, TTL).await, Err(RedlockError::NoQuorum(_))));
    }

    // This follows the release of the last try, so that has failed, too.
    assert!(matches!(guard.extend(TTL).await, Err(RedlockError::NoQuorum(_))));

    proxies[0].refuse(false);
    guard.fencing_token().await.unwrap();

    // The warm-up has taken and released a lock.
    let requests = ["lock.reenter", "lock.renew", "lock.release"].map(|name| calls(&servers[0], name));
    assert_eq!(requests, [2, 0, 1]);
}

/// The first copy of the release has ended the lease, so the refusal of its retry is no sign of a loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_reply_to_a_retried_release_is_no_vote() {
    let servers = start::<2>();
    let proxies = proxies(&servers);
    let guard = redlock_behind(&proxies, PATIENCE).await.try_acquire(KEY, TTL).await.unwrap();

    // The second node keeps the round open.
    proxies[1].freeze(true);
    proxies[0].drop_replies(true);
    let release = tokio::spawn(guard.release());
    until_free(&servers[..1]);

    partition(&proxies[0]);
    proxies[0].drop_replies(false);
    sleep(ms(300)).await;

    // The warm-up, the release and its retry.
    proxies[0].refuse(false);
    eventually(PATIENCE, || calls(&servers[0], "lock.release") == 3);
    sleep(ms(100)).await;

    proxies[1].freeze(false);
    assert_ne!(release.await.unwrap(), Err(RedlockError::Lost));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_release_is_retried_while_the_node_loads_its_data() {
    let servers = start_with::<1>(|builder| builder.config("rdbcompression", "no"));
    let guard = redlock(&servers).try_acquire(KEY, TTL).await.unwrap();

    // A node that loads answers after each 2 MB. With this delay for each key, it would need 12 seconds for all.
    let mut operator = servers[0].connect();
    operator.run("DEBUG POPULATE 40 filler 1100000").assert_ok();
    operator.run("CONFIG SET key-load-delay 300000").assert_ok();

    let mut reloader = servers[0].connect();
    let reload = thread::spawn(move || cmd!(reloader, "DEBUG", "RELOAD").assert_ok());
    eventually(PATIENCE, || operator.info("loading").as_deref() == Some("1"));

    let error = guard.release().await.unwrap_err();
    assert!(error.to_string().to_lowercase().contains("loading"), "{error}");

    // This only saves time. Redis 6.2 refuses it, and loads slowly to the end.
    operator.run("CONFIG SET key-load-delay 0");
    reload.join().unwrap();
    until_free(&servers);
}
