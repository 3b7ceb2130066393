//! A nested hold with `acknowledged_by` has a connection of its own. It must not overtake a renewal with a shorter TTL.

use std::time::Duration;

use futures_util::poll;
use redislock_client::{Error, LockRequest, Locker, Owner};
use redislock_testkit::{Server, Version, wait_in_sync};

use super::interceptor::{Fault, Interceptor};
use crate::support::*;

const SHORT: Duration = Duration::from_secs(60);
const LONG: Duration = Duration::from_secs(600);

/// `WAIT 0` needs no replica, but takes the same way as any other `WAIT`.
fn acknowledged_request(locker: &Locker) -> LockRequest {
    let request = locker.lock("k").owner(&Owner::random()).reentrant();

    request.ttl(LONG).without_watchdog().acknowledged_by(0, BRIEFLY)
}

fn lease_on(server: &Server) -> Duration {
    ms(server.connect().run("PTTL k").int().try_into().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_hold_allows_for_a_shorter_renewal_that_has_timed_out() {
    let server = server();
    let replica = settings(Version::first()).replica_of(&server).start();
    wait_in_sync(&server, &replica);

    let link = Interceptor::new(server.addr());
    let locker = Locker::builder().node(&link.url).node_timeout(PATIENT).retry_for(SOON).build().unwrap();
    let request = acknowledged_request(&locker).acknowledged_by(1, SOON);
    let outer = request.acquire().await.unwrap();

    // This opens the shared connection, so that the renewal is written at once.
    caught_up(&locker).await;
    link.intercept_with("LOCK.RENEW", Fault::Silent);
    let mut cancelled = Box::pin(outer.renew_for(SHORT));
    assert!(poll!(&mut cancelled).is_pending());
    drop(cancelled);

    let inner = request.acquire_within(SOON).await.unwrap();

    link.caught.recv_timeout(SOON).unwrap().deliver_and_close();
    eventually("the late renewal has run", || lease_on(&server) <= SHORT).await;

    let on_server = lease_on(&server);
    let validity = inner.validity();
    assert!(validity <= on_server, "it relies on {validity:?}, but the server has {on_server:?}");
    assert!(!inner.is_lost());
}

/// A majority has ended both renewals, so the shorter one has not timed out yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_nested_hold_does_not_count_a_node_at_which_a_shorter_renewal_is_pending() {
    let servers = servers(3);
    let link = Interceptor::new(servers[0].addr());
    let locker = builder(&servers[1..]).node(&link.url).node_timeout(SOON).build().unwrap();
    let request = acknowledged_request(&locker);
    let outer = request.acquire().await.unwrap();
    eventually("all have it", || servers.iter().all(|server| is_locked(server, "k"))).await;
    caught_up(&locker).await;

    link.intercept_with("LOCK.RENEW", Fault::Silent);
    outer.renew_for(SHORT).await.unwrap();
    let late_renewal = link.caught.recv_timeout(SOON).unwrap();
    outer.renew_for(LONG).await.unwrap();

    // Now the majority needs the first node.
    servers[2].connect().run("ACL SETUSER default -lock.reenter").assert_ok();
    let error = outer.reenter().await.unwrap_err();
    assert!(matches!(error, Error::NoQuorum { .. }), "{error}");
    assert!(error.to_string().contains("has not answered a renewal"), "{error}");

    late_renewal.deliver_and_close();
    let _inner = request.acquire_within(SOON).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_shorter_renewal_changes_nothing_once_it_is_answered() {
    let server = server();
    let locker = locker([&server]);
    let outer = acknowledged_request(&locker).acquire().await.unwrap();
    caught_up(&locker).await;

    server.stop_signal();
    outer.renew_for(SHORT).await.unwrap_err();
    outer.reenter().await.unwrap_err();
    server.resume();
    caught_up(&locker).await;

    let inner = outer.reenter().await.unwrap();
    assert!(inner.validity() > SHORT);
    assert!(lease_on(&server) > SHORT);

    assert!(outer.renew().await.unwrap() > SHORT);
    assert!(outer.renew_for(2 * LONG).await.unwrap() > LONG);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_hold_may_overtake_a_renewal_with_the_same_ttl_or_of_another_lock() {
    let server = server();
    let link = Interceptor::new(server.addr());
    let locker = builder([]).node(&link.url).node_timeout(SOON).build().unwrap();
    let outer = acknowledged_request(&locker).acquire().await.unwrap();
    let other = locker.lock("other").ttl(LONG).acquire().await.unwrap();

    link.intercept_with("LOCK.RENEW", Fault::Silent);
    let mut renewals = Box::pin(async { tokio::join!(outer.renew(), other.renew_for(SHORT)) });
    assert!(poll!(&mut renewals).is_pending());

    let inner = outer.reenter().await.unwrap();

    assert!(inner.validity() > SHORT);
}
