//! Over Redlock, many calls that are stuck delay no other key, and don't pile up.

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use redislock_client::{Error, Guard, Locker};
use redislock_testkit::{Proxy, Server};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::support::*;

fn start_try(locker: &Locker, key: String) -> JoinHandle<Result<Guard, Error>> {
    let request = locker.lock(key);

    tokio::spawn(async move { request.try_acquire().await })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_body_of_a_buffered_stream_can_take_a_second_lock() {
    let servers = servers(3);
    let locker = builder(&servers).node_timeout(SOON).build().unwrap();

    let requests: Vec<_> = (0..200).map(|number| locker.lock(format!("k{number}"))).collect();
    let mut guards = stream::iter(&requests).map(|request| request.try_acquire()).buffer_unordered(66);

    // The stream's futures are not polled while the body runs.
    while let Some(guard) = guards.next().await {
        let second = timeout(SOON, locker.lock("second").try_acquire()).await.expect("it hangs");
        second.unwrap().release().await.unwrap();
        assert!(!guard.unwrap().is_lost());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tries_for_a_busy_key_and_a_slow_node_delay_no_other_key() {
    let servers = servers(3);
    let proxies = proxies(&servers);
    let locker =
        Locker::builder().nodes(proxies.iter().map(Proxy::url)).node_timeout(2 * SOON).build().unwrap();
    caught_up(&locker).await;

    for server in &servers {
        server.connect().run("LOCK.ACQUIRE busy rival 600000").int();
    }

    // The node answers within its timeout, but only after the free key is granted.
    proxies[2].freeze(true);
    let tries: Vec<_> = (0..500).map(|_| start_try(&locker, "busy".into())).collect();
    eventually("the tries have begun", || calls(&servers[0], "lock.acquire") > 64).await;

    let free = timeout(SOON, locker.lock("free").try_acquire()).await.expect("it waits for the slow node");
    assert!(!free.unwrap().is_lost());

    proxies[2].freeze(false);
    for outcome in join_all(tries).await {
        assert!(matches!(outcome, Ok(Err(Error::Refused { .. }))), "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tries_do_not_pile_up_while_a_majority_hangs() {
    let servers = servers(3);
    let locker = builder(&servers).node_timeout(SOON / 4).build().unwrap();
    caught_up(&locker).await;

    // Tries that ran in batches of 64 would need five timeouts.
    servers[1..].iter().for_each(Server::stop_signal);
    let tries = (0..300).map(|number| start_try(&locker, format!("k{number}")));
    for outcome in timeout(SOON, join_all(tries)).await.expect("they pile up") {
        assert!(matches!(outcome, Ok(Err(Error::NoQuorum { .. }))), "{outcome:?}");
    }

    servers[1..].iter().for_each(Server::resume);
    assert!(!locker.lock("free").acquire_within(SOON).await.unwrap().is_lost());
}
