//! Any number of waiters on one connection.

use futures_util::future::join_all;
use redislock_client::{Guard, LockRequest, Locker, Owner};
use redislock_testkit::{Server, until_waiting, waiters};
use tokio::task::JoinHandle;

use crate::support::*;

fn held_by_a_rival(server: &Server) {
    server.connect().run("LOCK.ACQUIRE k rival 600000").int();
}

fn rival_releases(server: &Server) {
    server.connect().run("LOCK.RELEASE k rival").int();
}

/// Each task gives the lock back at once, and returns its fence.
fn wait(request: LockRequest) -> JoinHandle<Result<u64, String>> {
    tokio::spawn(
        async move { request.with(async |guard| guard.fence()).await.map_err(|error| error.to_string()) },
    )
}

/// Five requests in the queue, in a known order.
fn five_in_order(locker: &Locker, server: &Server) -> Vec<JoinHandle<Result<u64, String>>> {
    let join = |number| {
        let task = wait(locker.lock("k"));
        until_waiting(server, "k", number);
        task
    };
    (1..=5).map(join).collect()
}

async fn fences(tasks: Vec<JoinHandle<Result<u64, String>>>) -> Vec<u64> {
    let all = tokio::time::timeout(3 * SOON, join_all(tasks)).await.expect("all are served");
    all.into_iter().map(|task| task.unwrap().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ttl_above_30_seconds_is_reached_by_one_renewal() {
    let server = server();
    held_by_a_rival(&server);
    let request = locker([&server]).lock("k").ttl(ms(600_000));
    let waiter = tokio::spawn(async move { request.acquire().await });
    until_waiting(&server, "k", 1);

    rival_releases(&server);
    let guard: Guard = waiter.await.unwrap().unwrap();
    assert!(guard.validity() > ms(500_000));
    assert!(server.connect().run("PTTL k").int() > 500_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn positions_outlast_broken_and_silent_connections() {
    let server = server();
    let proxies = proxies(std::slice::from_ref(&server));
    held_by_a_rival(&server);
    let locker = locker_behind(&proxies);
    let tasks = five_in_order(&locker, &server);
    // It is answered after the last PENDING.
    caught_up(&locker).await;
    let queue = waiters(&mut server.connect(), "k");

    let connections = proxies[0].connections();
    proxies[0].cut();
    eventually("both are back", || proxies[0].connections() >= connections + 2).await;
    assert_eq!(waiters(&mut server.connect(), "k"), queue);

    // The read that carries the first grant gets lost.
    eventually("it reads", || server.info("blocked_clients") == "1").await;
    proxies[0].drop_replies(true);
    rival_releases(&server);
    tokio::time::sleep(ms(200)).await;
    proxies[0].drop_replies(false);
    assert!(fences(tasks).await.is_sorted());
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_ask_again_after_a_restart() {
    let server = without_quarantine().start();
    held_by_a_rival(&server);
    let tasks = five_in_order(&locker([&server]), &server);

    server.kill9();
    server.restart();
    fences(tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_right_for_mailboxes_waiters_block_and_leave_no_connection() {
    let server = server();
    forbid_mailboxes(&server);
    held_by_a_rival(&server);
    let locker = locker([&server]);
    let tasks = five_in_order(&locker, &server);
    assert_eq!(server.info("blocked_clients"), "5");

    rival_releases(&server);
    assert!(fences(tasks).await.is_sorted());
    eventually("only the shared connection stays", || server.info("connected_clients") == "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_ends_all_waits() {
    for has_mailboxes in [true, false] {
        let server = server();
        if !has_mailboxes {
            forbid_mailboxes(&server);
        }
        held_by_a_rival(&server);
        let locker = locker([&server]);
        let held = locker.lock("other").acquire().await.unwrap();

        let mut tasks = five_in_order(&locker, &server);
        tasks.push(wait(locker.lock_all(["free", "k"])));
        tasks.push(wait(locker.lock("k").owner(&Owner::random())));
        until_waiting(&server, "k", 7);

        locker.close().await;
        for outcome in tokio::time::timeout(SOON, join_all(tasks)).await.expect("the waits end") {
            assert!(outcome.unwrap().is_err_and(|error| error.contains("closed")));
        }
        until_waiting(&server, "k", 0);
        held.release().await.expect("a guard stays held");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_several_keys_that_is_given_up_leaves_its_queues() {
    let server = server();
    held_by_a_rival(&server);
    let locker = locker([&server]);
    // It keeps the mailbox alive.
    let other = wait(locker.lock("k"));
    until_waiting(&server, "k", 1);

    let several = wait(locker.lock_all(["free", "k"]));
    until_waiting(&server, "k", 2);
    several.abort();
    until_waiting(&server, "k", 1);
    assert!(is_free(&server, "free"));

    rival_releases(&server);
    fences(vec![other]).await;
}
