//! A retried job requests its lock again, under the owner that holds it already. That must not end the first lease.

use redislock_client::{Error, LockRequest, Locker, Owner};
use redislock_testkit::{Holder, Server, cmd};

use crate::support::*;

fn hold(server: &Server, owner: &str) -> i64 {
    cmd!(server.connect(), "LOCK.ACQUIRE", "k", owner, 600_000).int()
}

fn token_at(server: &Server) -> i64 {
    Holder::of(&mut server.connect(), "k").fence
}

fn repeated_request(locker: &Locker) -> LockRequest {
    locker.lock("k").owner(&Owner::new("job").unwrap()).ttl(ms(600_000))
}

#[tokio::test]
async fn a_refusal_keeps_the_lease_at_a_node_that_has_not_answered_yet() {
    let servers = servers(3);
    let tokens: Vec<_> = servers.iter().map(|server| hold(server, "job")).collect();
    let proxies = proxies(&servers);
    let locker = locker_behind(&proxies);
    caught_up(&locker).await;

    proxies[2].freeze(true);
    let error = repeated_request(&locker).acquire_within(SOON).await.unwrap_err();
    assert!(matches!(error, Error::Held { .. }), "{error}");

    proxies[2].freeze(false);
    caught_up(&locker).await;

    assert_eq!(calls(&servers[2], "lock.acquire"), 2);
    assert_eq!(servers.iter().map(token_at).collect::<Vec<_>>(), tokens);
}

/// The first round ends as an outage, and the next one asks the slow nodes a second time.
#[tokio::test]
async fn a_refusal_keeps_the_leases_at_nodes_that_have_timed_out() {
    let servers = servers(3);
    let tokens: Vec<_> = servers.iter().map(|server| hold(server, "job")).collect();
    let proxies = proxies(&servers);
    let locker = locker_behind(&proxies);
    caught_up(&locker).await;

    proxies[1..].iter().for_each(|proxy| proxy.freeze(true));
    let recovery = async {
        eventually("a second round begins", || calls(&servers[0], "lock.acquire") > 2).await;
        proxies[1..].iter().for_each(|proxy| proxy.freeze(false));
    };

    let request = repeated_request(&locker);
    let (outcome, ()) = tokio::join!(request.acquire_within(SOON), recovery);
    caught_up(&locker).await;

    assert!(matches!(outcome, Err(Error::Held { .. })), "{outcome:?}");
    assert_eq!(servers.iter().map(token_at).collect::<Vec<_>>(), tokens);
}

/// The third node has a rival's lease, so the request would queue there.
#[tokio::test]
async fn a_refusal_keeps_the_lease_of_a_bare_majority() {
    let servers = servers(3);
    hold(&servers[0], "job");
    hold(&servers[1], "rival");
    let token = hold(&servers[2], "job");

    let proxies = proxies(&servers);
    let locker = locker_behind(&proxies);
    caught_up(&locker).await;

    proxies[2].delay_replies(ms(200));
    let outcome = repeated_request(&locker).acquire_within(ms(2000)).await;
    caught_up(&locker).await;

    assert!(outcome.is_err());
    assert_eq!(token_at(&servers[2]), token);
}

#[tokio::test]
async fn a_refusal_releases_what_the_request_itself_was_granted() {
    let servers = servers(3);
    hold(&servers[0], "job");
    hold(&servers[1], "job");

    let proxies = proxies(&servers);
    let locker = locker_behind(&proxies);
    caught_up(&locker).await;

    proxies[0].delay_replies(ms(700));
    let error = repeated_request(&locker).acquire_within(SOON).await.unwrap_err();
    assert!(matches!(error, Error::Held { .. }), "{error}");

    eventually("the third node is free", || calls(&servers[2], "lock.release") == 1).await;
    assert!(!is_locked(&servers[2], "k"));
    assert!(is_locked(&servers[0], "k") && is_locked(&servers[1], "k"));
}

/// The late grant must not pass for a part of the stale lease. Together they would block the lock.
#[tokio::test]
async fn a_stale_lease_and_a_late_grant_do_not_refuse_the_request() {
    let servers = servers(3);
    hold(&servers[0], "job");

    let proxies = proxies(&servers);
    let locker = locker_behind(&proxies);
    caught_up(&locker).await;

    proxies[1].freeze(true);
    let recovery = async {
        eventually("the first round is lost", || calls(&servers[2], "lock.release") > 0).await;
        proxies[1].freeze(false);
    };

    let request = repeated_request(&locker);
    let (outcome, ()) = tokio::join!(request.acquire_within(SOON), recovery);

    assert!(outcome.is_ok(), "{outcome:?}");
}

#[tokio::test]
async fn a_refusal_because_of_a_rival_still_releases_at_a_node_that_has_not_answered() {
    let servers = servers(3);
    hold(&servers[0], "rival");
    hold(&servers[1], "rival");

    let proxies = proxies(&servers);
    let locker = locker_behind(&proxies);
    caught_up(&locker).await;

    proxies[2].freeze(true);
    assert!(repeated_request(&locker).acquire_within(ms(500)).await.is_err());
    proxies[2].freeze(false);

    eventually("the late grant is released", || calls(&servers[2], "lock.release") > 0).await;
    assert!(!is_locked(&servers[2], "k"));
}
