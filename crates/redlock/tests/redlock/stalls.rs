//! When a call gives up, if it waits for its admission or its votes while the coordinator's runtime stands still.
//!
//! A call checks for progress after each node timeout. Here both the coordinator's runtime and the call move only when
//! the test lets them, so the order of checks and votes does not depend on the machine's speed.

use std::thread;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use redislock_redlock::{Redlock, RedlockError, RedlockGuard};
use redislock_testkit::{Server, cmd, eventually};
use tokio::runtime::Runtime;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use crate::support::*;

const NODE_TIMEOUT: Duration = ms(500);

type Outcome = Result<RedlockGuard, RedlockError>;

/// The requests for these keys take all admissions, one after the other.
fn keys_of_a_burst() -> impl Iterator<Item = String> {
    (0..20).map(|number| format!("{}{number}", long_key()))
}

/// A coordinator whose runtime runs only when the test drives it.
struct Coordinator {
    redlock: Redlock,
    runtime: Runtime,
}

impl Coordinator {
    fn new(servers: &[Server]) -> Self {
        let runtime = runtime();
        let urls = servers.iter().map(Server::url);
        let redlock = runtime.block_on(async { Redlock::with_node_timeout(urls, NODE_TIMEOUT).unwrap() });

        Self { redlock, runtime }
    }

    /// Lets the tasks that are ready run once.
    fn step(&self) {
        self.runtime.block_on(yield_now());
    }

    /// Queues a waiter for each key of a burst.
    fn queue_burst(&self) -> JoinSet<Outcome> {
        let mut burst = JoinSet::new();

        for key in keys_of_a_burst() {
            let redlock = self.redlock.clone();
            let waiter = async move { redlock.acquire(key, TTL, PATIENCE).await };
            burst.spawn_on(waiter, self.runtime.handle());
        }

        self.step();
        burst
    }
}

/// A call for [`KEY`] on another runtime.
struct Call {
    future: BoxFuture<'static, Outcome>,
    runtime: Runtime,
}

impl Call {
    fn start(coordinator: &Coordinator, wait: Duration) -> Self {
        let redlock = coordinator.redlock.clone();
        let future = async move { redlock.acquire(KEY, TTL, wait).await }.boxed();

        let mut call = Self { future, runtime: runtime() };
        assert!(call.poll_after(Duration::ZERO).is_none());
        call
    }

    fn poll_after(&mut self, pause: Duration) -> Option<Outcome> {
        self.runtime.block_on(async {
            sleep(pause).await;
            self.future.as_mut().now_or_never()
        })
    }

    /// Lets the call make its next check, after which it must go on waiting.
    #[track_caller]
    fn assert_waits_after_a_check(&mut self) {
        let outcome = self.poll_after(NODE_TIMEOUT);

        assert!(outcome.is_none(), "{outcome:?}");
    }

    /// Lets the call make its next check, at which it must give up.
    #[track_caller]
    fn assert_gives_up_at_a_check(&mut self) {
        let error = self.poll_after(NODE_TIMEOUT).expect("it still waits").unwrap_err();

        assert!(matches!(&error, RedlockError::NoQuorum(why) if why.contains("runtime")), "{error}");
    }
}

#[test]
fn a_try_gives_up_after_two_checks_in_a_row_without_progress() {
    let servers = start::<1>();
    let coordinator = Coordinator::new(&servers);
    let mut burst = coordinator.queue_burst();

    let mut call = Call::start(&coordinator, Duration::ZERO);
    call.assert_waits_after_a_check();

    // The second check sees these grants, so the count begins again. One would not do: the first attempt has timed out
    // while the runtime stood still. Its late vote can still grant the lock, but is no progress.
    for _ in 0..3 {
        let _guard = coordinator.runtime.block_on(burst.join_next()).unwrap().unwrap().unwrap();
    }
    call.assert_waits_after_a_check();

    call.assert_waits_after_a_check();
    call.assert_gives_up_at_a_check();
}

#[test]
fn any_votes_of_a_majority_are_progress() {
    // Without the third node, a refusal at the first node alone leaves the vote undecided.
    for refusing_nodes in [1, 2] {
        let servers = start::<3>();
        servers[2].kill9();

        for server in &servers[..refusing_nodes] {
            let mut client = server.connect();

            for key in keys_of_a_burst() {
                cmd!(client, "LOCK.ACQUIRE", key, "stale", 600_000).int();
            }
        }

        let coordinator = Coordinator::new(&servers);
        let _burst = coordinator.queue_burst();
        let mut call = Call::start(&coordinator, Duration::ZERO);

        // A waiter queues when it has had its votes.
        eventually(PATIENCE, || {
            coordinator.step();
            servers[0].info("lock_waiters") != "0"
        });

        call.assert_waits_after_a_check();
        call.assert_waits_after_a_check();
    }
}

#[test]
fn a_try_that_has_been_sent_gets_one_more_node_timeout() {
    let servers = start::<1>();
    let coordinator = Coordinator::new(&servers);
    servers[0].stop_signal();

    let mut call = Call::start(&coordinator, Duration::ZERO);
    call.assert_waits_after_a_check();

    coordinator.step();
    call.assert_waits_after_a_check();
    call.assert_gives_up_at_a_check();
}

#[test]
fn a_waiter_begins_its_checks_when_its_wait_is_over() {
    let servers = start::<1>();
    let coordinator = Coordinator::new(&servers);

    let wait = 3 * NODE_TIMEOUT;
    let mut call = Call::start(&coordinator, wait);
    assert!(call.poll_after(wait).is_none());

    // On a busy machine the first check may be over by now, so the call gets up to two more.
    let outcome = call.poll_after(NODE_TIMEOUT).or_else(|| call.poll_after(NODE_TIMEOUT));
    assert!(matches!(outcome, Some(Err(RedlockError::NoQuorum(_)))), "{outcome:?}");
}

#[test]
fn a_waiter_outlasts_a_stall_that_ends_a_try() {
    let servers = start::<1>();
    let coordinator = Coordinator::new(&servers);

    let mut call = Call::start(&coordinator, PATIENCE);
    for _ in 0..3 {
        call.assert_waits_after_a_check();
    }

    let outcome = thread::scope(|scope| {
        let waiter = scope.spawn(|| call.runtime.block_on(&mut call.future));

        while !waiter.is_finished() {
            coordinator.runtime.block_on(async { sleep(ms(10)).await });
        }
        waiter.join().unwrap()
    });

    assert!(outcome.unwrap().is_held());
}

#[test]
fn a_call_whose_runtime_stands_still_keeps_no_admission() {
    let servers = start::<1>();
    let first_runtime = runtime();
    let redlock = first_runtime.block_on(async { redlock(&servers) });

    let still_runtime = runtime();
    let mut stuck = Box::pin(redlock.try_acquire(long_key(), TTL));
    still_runtime.block_on(async {
        assert!(stuck.as_mut().now_or_never().is_none());
        yield_now().await;
    });

    let outcome = first_runtime.block_on(async { timeout(PATIENCE, redlock.try_acquire(KEY, TTL)).await });
    assert!(outcome.expect("it hangs").unwrap().is_held());
}
