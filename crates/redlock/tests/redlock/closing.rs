//! `close` at the end of a program.

use std::future::pending;

use redislock_redlock::Redlock;
use redislock_testkit::{Server, holders};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::support::*;

#[test]
fn a_guard_that_a_signal_has_dropped_leaves_no_lock() {
    let servers = start::<3>();
    let (signal, signalled) = oneshot::channel();

    runtime().block_on(async {
        let redlock = redlock(&servers);
        let job = async {
            let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().keep_alive();
            let _nested = guard.reenter().await.unwrap();
            signal.send(()).unwrap();
            pending::<()>().await;
        };

        tokio::select! {
            () = job => unreachable!("the job never ends"),
            _ = signalled => {}
        }
        redlock.close().await;
    });

    assert!(servers.iter().all(|server| holder(server).is_none()));
}

#[test]
fn a_cancelled_attempt_leaves_no_grant_even_at_a_slow_node() {
    let servers = start::<3>();
    let proxies = proxies(&servers);

    runtime().block_on(async {
        let redlock = redlock_behind(&proxies, PATIENCE).await;
        proxies[1..].iter().for_each(|proxy| proxy.freeze(true));

        let mut attempt = Box::pin(redlock.acquire(KEY, TTL, PATIENCE));
        while holder(&servers[0]).is_none() {
            timeout(ms(10), &mut attempt).await.unwrap_err();
        }
        drop(attempt);

        proxies[2].delay(ms(100));
        proxies[1..].iter().for_each(|proxy| proxy.freeze(false));
        redlock.close().await;
    });

    for server in &servers {
        assert_eq!((calls(server, "lock.reenter"), holder(server)), (2, None));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_guard_that_still_lives_keeps_its_lock() {
    let servers = start::<3>();
    let redlock = redlock(&servers);
    let guard = redlock.try_acquire(KEY, TTL).await.unwrap();

    redlock.close().await;

    assert!(servers.iter().all(|server| holders(&mut server.connect(), KEY).len() == 1));
    guard.extend(TTL).await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn close_returns_although_one_node_is_dead_and_one_hangs() {
    let servers = start::<3>();
    let redlock = Redlock::with_node_timeout(servers.iter().map(Server::url), SHORT_TIMEOUT).unwrap();
    let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap();

    servers[1].kill9();
    servers[2].stop_signal();
    drop(guard);

    timeout(PATIENCE, redlock.close()).await.expect("it waits for one node timeout");
    until_free(&servers[..1]);
}
