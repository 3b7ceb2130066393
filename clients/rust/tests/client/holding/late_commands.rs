//! A renewal or a downgrade that arrives after later commands gives the lock no second holder.

use std::time::Duration;

use redislock_client::{Error, Guard, Locker, Owner};
use redislock_testkit::{Reply, Server, Version, wait_in_sync};

use super::interceptor::{Fault, Interceptor};
use crate::support::*;

const SHORT: Duration = Duration::from_secs(60);
const LONG: Duration = Duration::from_secs(600);

/// A locker whose commands a test can keep back.
struct Setup {
    server: Server,
    link: Interceptor,
    locker: Locker,
}

impl Setup {
    fn new() -> Self {
        let server = server();
        let link = Interceptor::new(server.addr());
        let locker = Locker::builder().node(&link.url).node_timeout(PATIENT).retry_for(SOON).build().unwrap();

        Self { server, link, locker }
    }

    async fn deliver_late(&self, command: &str) {
        let earlier_calls = calls(&self.server, command);

        self.link.caught.recv_timeout(SOON).unwrap().deliver_and_close();
        eventually("the late command has run", || calls(&self.server, command) > earlier_calls).await;
    }

    fn lease_on_server(&self) -> Duration {
        ms(self.server.connect().run("PTTL k").int().try_into().unwrap())
    }

    /// Extends the lock, and then delivers the short renewal that was kept back.
    async fn assert_extension_allows_for_late_renewal(&self, guard: &Guard) {
        let validity = guard.renew_for(LONG).await.unwrap();
        assert!(validity < SHORT, "it relies on {validity:?}");
        assert!(self.lease_on_server() > SHORT);

        self.deliver_late("LOCK.RENEW").await;

        let on_server = self.lease_on_server();
        assert!(on_server <= SHORT);
        assert!(guard.validity() <= on_server);
        assert!(!guard.is_lost());
    }

    fn admits_reader(&self) -> bool {
        self.server.connect().run("LOCK.ACQUIRE k reader 1 SHARED") != Reply::Nil
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unanswered_renewal_limits_a_longer_one() {
    for fault in [Fault::Closed, Fault::Silent] {
        let setup = Setup::new();
        let guard = setup.locker.lock("k").ttl(SHORT).without_watchdog().acquire().await.unwrap();

        setup.link.intercept_with("LOCK.RENEW", fault);
        guard.renew().await.unwrap();

        setup.assert_extension_allows_for_late_renewal(&guard).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_unanswered_renewal_of_a_takeover_limits_a_longer_one() {
    for fault in [Fault::Closed, Fault::Silent] {
        let setup = Setup::new();
        setup.server.connect().run("LOCK.ACQUIRE k worker 600000").int();
        let request = setup.locker.lock("k").owner(&Owner::new("worker").unwrap()).ttl(SHORT);

        setup.link.intercept_with("LOCK.RENEW", fault);
        let guard = request.take_over().await.unwrap();

        setup.assert_extension_allows_for_late_renewal(&guard).await;
    }
}

/// Such a request has a connection of its own, which stays open after the timeout.
#[tokio::test(flavor = "multi_thread")]
async fn the_unanswered_renewal_of_a_takeover_that_waits_for_replicas_limits_a_longer_one() {
    let setup = Setup::new();
    let replica = settings(Version::first()).replica_of(&setup.server).start();
    setup.server.connect().run("LOCK.ACQUIRE k worker 600000").int();
    wait_in_sync(&setup.server, &replica);
    let request = setup.locker.lock("k").owner(&Owner::new("worker").unwrap()).ttl(SHORT);

    setup.link.intercept_with("LOCK.RENEW", Fault::Silent);
    let guard = request.acknowledged_by(1, ms(3000)).take_over().await.unwrap();

    setup.assert_extension_allows_for_late_renewal(&guard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_that_is_answered_after_its_timeout_limits_nothing() {
    let server = server();
    let locker = locker([&server]);
    let guard = locker.lock("k").ttl(SHORT).without_watchdog().acquire().await.unwrap();

    server.stop_signal();
    guard.renew().await.unwrap_err();
    server.resume();
    caught_up(&locker).await;

    server.connect().run("CLIENT KILL TYPE normal").int();
    caught_up(&locker).await;

    assert!(guard.renew_for(LONG).await.unwrap() > SHORT);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_watchdog_keeps_a_lock_that_a_late_renewal_has_shortened() {
    let ttl = ms(6000);
    let setup = Setup::new();
    let guard = setup.locker.lock("k").ttl(LONG).acquire().await.unwrap();

    setup.link.intercept("LOCK.RENEW");
    guard.renew_for(ttl).await.unwrap();
    guard.renew_for(LONG).await.unwrap();
    setup.deliver_late("LOCK.RENEW").await;

    tokio::time::sleep(ttl + ms(500)).await;

    assert!(!is_free(&setup.server, "k"));
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_waits_until_an_unanswered_downgrade_can_not_arrive_any_more() {
    let setup = Setup::new();
    let request = setup.locker.lock("k").owner(&Owner::random()).reentrant().ttl(ms(10_000));
    let outer = request.acquire().await.unwrap();

    setup.link.intercept("LOCK.DOWNGRADE");
    outer.downgrade().await.unwrap();

    let error = request.acquire_within(ms(500)).await.unwrap_err();
    assert!(matches!(error, Error::NoQuorum { .. }), "{error}");
    assert!(error.to_string().contains("unanswered downgrade"), "{error}");

    setup.deliver_late("LOCK.DOWNGRADE").await;
    assert!(setup.admits_reader());

    let _writer = request.acquire_within(SOON).await.unwrap();
    assert!(!setup.admits_reader());
    assert!(!outer.is_lost());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_follows_an_answered_downgrade_at_once() {
    let setup = Setup::new();
    let request = setup.locker.lock("k").owner(&Owner::random()).reentrant().ttl(LONG);
    let outer = request.acquire().await.unwrap();

    outer.downgrade().await.unwrap();
    let _writer = request.try_acquire().await.unwrap();

    assert!(!setup.admits_reader());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_follows_a_cancelled_wait_for_an_upgrade() {
    let setup = Setup::new();
    let request = setup.locker.lock("k").owner(&Owner::random()).reentrant().ttl(LONG);
    let _outer = request.clone().shared().acquire().await.unwrap();
    let other_reader = setup.locker.lock("k").shared().acquire().await.unwrap();
    let is_waiting = || setup.server.info("lock_waiters") == "1";

    tokio::select! {
        outcome = request.acquire() => panic!("{outcome:?}"),
        () = eventually("the upgrade waits", is_waiting) => {}
    }
    eventually("the wait has ended", || !is_waiting()).await;
    other_reader.release().await.unwrap();

    let _writer = request.acquire_within(SOON).await.unwrap();
    assert!(!setup.admits_reader());
}
