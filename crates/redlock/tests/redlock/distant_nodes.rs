//! Bursts that last longer than their TTL, because two of the three nodes are far away.
//!
//! An overloaded machine can't keep leases of a few seconds. So a scene that fails is played again in slow motion: all
//! its times, including the round trips, are multiplied by `scale`. A wrong order of the requests fails at any scale.

use redislock_redlock::{Redlock, RedlockError, RedlockGuard};
use redislock_testkit::{Proxy, report_retry};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::*;

const TRIES: u64 = 3_000;

const SLOW_MOTION: u64 = 8;

type Outcome = Result<(), Box<dyn std::error::Error>>;

async fn play(scene: impl AsyncFn(u64) -> Outcome) {
    if let Err(why) = scene(1).await {
        report_retry(format_args!("in slow motion, after: {why}"));
        scene(SLOW_MOTION).await.unwrap();
    }
}

fn start_burst(
    redlock: &Redlock,
    proxies: &[Proxy],
    scale: u64,
) -> JoinSet<Result<RedlockGuard, RedlockError>> {
    proxies[1..].iter().for_each(|proxy| proxy.delay(ms(25 * scale)));

    let task = |number: u64| {
        let redlock = redlock.clone();
        async move { redlock.try_acquire(number.to_string(), ms(2_000 * scale)).await }
    };

    (0..TRIES).map(task).collect()
}

async fn grant_a_burst(scale: u64) -> Outcome {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, ms(500 * scale)).await;

    for outcome in start_burst(&redlock, &proxies, scale).join_all().await {
        drop(outcome?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_wait_for_admission_uses_up_neither_the_ttl_nor_the_node_timeout() {
    play(grant_a_burst).await;
}

async fn lead_through_a_stall(scale: u64) -> Outcome {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, ms(500 * scale)).await;

    let ttl = ms(3_000 * scale);
    let leader = redlock.acquire(KEY, ttl, PATIENCE).await?.keep_alive();
    let burst = start_burst(&redlock, &proxies, scale);

    // The stall is longer than a node timeout, and includes the first renewal.
    sleep(ms(600 * scale)).await;
    proxies.iter().for_each(|proxy| proxy.freeze(true));
    sleep(ms(700 * scale)).await;
    proxies.iter().for_each(|proxy| proxy.freeze(false));

    // This takes the same way as a renewal, but does not extend the lease.
    leader.fencing_token().await?;
    if calls(&servers[1], "lock.reenter") >= TRIES {
        return Err("the leader has waited behind the whole burst".into());
    }
    if timeout(ttl, leader.lost()).await.is_ok() {
        return Err("the leader has lost its lock".into());
    }

    let failures = burst.join_all().await.iter().filter(|outcome| outcome.is_err()).count();
    if failures > 3 * 64 {
        return Err(format!("{failures} tries have failed, and not only those that the stall has hit").into());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_renews_during_a_burst_in_which_the_links_stall() {
    play(lead_through_a_stall).await;
}
