//! A child process inherits no lock and no connection.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt;
use redislock_client::Locker;

use crate::support::*;

/// Runs `work` in a forked child, and returns whether it ended without a panic.
fn succeeds_in_a_child(work: impl FnOnce()) -> bool {
    // SAFETY: The child runs only `work`, and exits without returning to the test harness.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "fork has failed");

    if child == 0 {
        // SAFETY: It has no preconditions. The signal ends a child that hangs.
        unsafe { libc::alarm(60) };
        let has_failed = catch_unwind(AssertUnwindSafe(work)).is_err();
        // SAFETY: It has no preconditions.
        unsafe { libc::_exit(has_failed.into()) };
    }

    let mut status = -1;
    // SAFETY: `status` is valid for the call.
    unsafe { libc::waitpid(child, &raw mut status, 0) };
    status == 0
}

#[test]
fn a_child_leaves_its_parents_lock_alone_and_renews_its_own() {
    // The threads of other tests could hold a lock of the C library at the moment of the fork.
    let Ok(url) = std::env::var("REDISLOCK_TEST_URL") else {
        let server = server();
        let test = "runtimes::fork::a_child_leaves_its_parents_lock_alone_and_renews_its_own";
        let output = alone(test, &server.url()).output().unwrap();
        return assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    };

    let locker = Locker::builder().node(url).node_timeout(SOON).build().unwrap();
    let mut parents = Some(without_runtime(locker.lock("parent").ttl(ms(600_000)).acquire()).unwrap());
    let request = locker.lock("child").ttl(ms(6000));

    assert!(succeeds_in_a_child(|| {
        let inherited = parents.take().unwrap();
        assert!(inherited.is_lost() && without_runtime(inherited.renew()).is_err());
        drop(inherited);

        let guard = without_runtime(request.acquire()).unwrap();
        assert!(guard.owner().to_string().contains(&format!("/{}/", std::process::id())));

        let end = || std::time::Instant::now() + guard.validity();
        let later = end() + ms(1000);
        block_until("it is renewed", || end() > later);
        without_runtime(guard.release()).unwrap();
    }));

    let parents = parents.unwrap();
    without_runtime(parents.renew()).unwrap();
    without_runtime(parents.release()).unwrap();
}

#[test]
fn a_child_that_cancels_and_closes_leaves_its_parents_wait_alone() {
    let Ok(url) = std::env::var("REDISLOCK_TEST_URL") else {
        let server = server();
        let test = "runtimes::fork::a_child_that_cancels_and_closes_leaves_its_parents_wait_alone";
        let output = alone(test, &server.url()).output().unwrap();

        return assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    };

    let locker = Locker::builder().node(url).node_timeout(SOON).build().unwrap();
    let request = locker.lock("k").ttl(ms(600_000));
    let waiters = || without_runtime(locker.waiters("k")).remove(0).1.unwrap();
    let holder = without_runtime(request.acquire()).unwrap();

    let mut wait = Some(Box::pin(request.acquire()));
    assert!(wait.as_mut().unwrap().now_or_never().is_none());
    block_until("it waits", || waiters().len() == 1);

    assert!(succeeds_in_a_child(|| {
        drop(wait.take());
        without_runtime(locker.clone().close());

        assert_eq!(waiters().len(), 1);
    }));

    assert_eq!(waiters().len(), 1);
    without_runtime(holder.release()).unwrap();
    assert!(!without_runtime(wait.unwrap()).unwrap().is_lost());
}

#[cfg(feature = "blocking")]
#[test]
fn a_child_can_drop_a_blocking_locker_without_ending_its_parents_lock() {
    let Ok(url) = std::env::var("REDISLOCK_TEST_URL") else {
        let server = server();
        let test = "runtimes::fork::a_child_can_drop_a_blocking_locker_without_ending_its_parents_lock";
        let output = alone(test, &server.url()).output().unwrap();

        return assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    };

    let locker = redislock_client::blocking::Locker::new(builder([]).node(&url).node_timeout(SOON)).unwrap();
    let acquire = |key| locker.acquire(&locker.lock(key).ttl(ms(600_000))).unwrap();
    let mut last_handle = Some(acquire("kept"));
    let dropped = acquire("dropped");
    drop(locker);

    // The child must not wait for this release, because only the parent reads its reply.
    let mut admin = redis::Client::open(url).unwrap().get_connection().unwrap();
    redis::cmd("CLIENT").arg(("PAUSE", 600_000, "WRITE")).exec(&mut admin).unwrap();
    drop(dropped);

    assert!(succeeds_in_a_child(|| {
        let inherited = last_handle.take().unwrap();
        assert_eq!(inherited.lost_within(SOON), Some(redislock_client::LossReason::Forked));
    }));

    redis::cmd("CLIENT").arg("UNPAUSE").exec(&mut admin).unwrap();
    last_handle.unwrap().release().unwrap();
}
