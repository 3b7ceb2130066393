//! Over Redlock, a loop that locks one key again at once does not pass the waiters.

use std::time::Duration;

use redislock_client::Locker;
use redislock_testkit::{Server, until_waiting};

use crate::support::*;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Longer than the eighth of the node timeout for which a waiter that has been passed keeps the first node.
const WORK: Duration = Duration::from_millis(600);

async fn connected(servers: &[Server]) -> Locker {
    let locker = builder(servers).node_timeout(NODE_TIMEOUT).build().unwrap();
    caught_up(&locker).await;
    locker
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_locks_again_after_a_long_turn_queues_behind_the_waiter() {
    for (nodes, awaits_release) in [(3, true), (5, false)] {
        let servers = servers(nodes);
        let locker = connected(&servers).await;
        let guard = locker.lock("k").acquire().await.unwrap();
        let other_guard = locker.lock("other").acquire().await.unwrap();
        caught_up(&locker).await;

        // The waiter learns late of its hand-off, so the holder's next request reaches the other nodes first.
        let proxies = proxies(&servers);
        let distant = locker_behind(&proxies);
        caught_up(&distant).await;
        proxies[0].delay_replies(ms(20));

        let waiter = tokio::spawn(async move { distant.lock("k").acquire().await.unwrap().fence() });
        until_waiting(&servers[0], "k", 1);
        tokio::time::sleep(WORK).await;

        if awaits_release {
            guard.release().await.unwrap();
        } else {
            drop(guard);
        }
        drop(other_guard);

        // A busy machine may let the holder pass once, so it gets a further turn.
        locker.with("k", async |_| tokio::time::sleep(WORK).await).await.unwrap();
        let third_fence = locker.with("k", async |guard| guard.fence()).await.unwrap();

        assert!(
            waiter.await.unwrap() < third_fence,
            "with {nodes} nodes, the holder had three turns in a row"
        );
    }
}
