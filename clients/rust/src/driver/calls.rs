//! Lets a caller await an operation of the dispatcher, on any async runtime.
//!
//! Once an operation has started, it makes progress whether or not its future is polled. Dropping the future cancels it,
//! so a caller that has timed out leaves no lock behind.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redislock_engine::{Coordinator, Moment};
use tokio::task::{coop::unconstrained, yield_now};
use tokio::time::timeout;

use super::Inner;
use super::stepping::Flush;
use crate::clock;
use crate::dispatcher::{Dispatcher, Operation, Outcome};

impl Inner {
    /// Reads the coordinator's state. `query` must not start any work, because no I/O follows.
    pub(crate) fn query<T>(&self, query: impl FnOnce(&mut Coordinator, Moment) -> T) -> T {
        query(&mut self.state().dispatcher.coordinator, clock::now())
    }

    /// Gives the coordinator an input whose outcome nobody waits for.
    pub(crate) fn update<T>(self: &Arc<Self>, input: impl FnOnce(&mut Coordinator, Moment) -> T) -> T {
        self.step(|state| state.dispatcher.with_coordinator(input))
    }

    /// Starts an operation, and waits for its outcome.
    pub(crate) async fn call(self: &Arc<Self>, start: impl FnOnce(&mut Dispatcher) -> Operation) -> Outcome {
        let mut start = Some(start);
        let mut call = PendingCall { inner: self, operation: None };

        poll_fn(|context| match start.take() {
            Some(start) => {
                call.start(start, context);
                Poll::Pending
            }
            None => call.poll(context.waker().clone()),
        })
        .await
    }

    /// Waits for the operation `flush`, and then for the logs and metrics. Each gets at most the node timeout.
    pub(crate) async fn finish(self: &Arc<Self>, flush: fn(&mut Dispatcher) -> Operation) {
        self.within(self.settings.node_timeout, self.call(flush)).await;

        let all_reported = self.state().reporter.caught_up();
        self.within(self.settings.node_timeout, all_reported).await;
    }

    /// Awaits `work` for at most `limit`. The timer runs on the locker's thread, so the caller needs no Tokio runtime.
    pub(crate) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let limited = {
            let _entered = self.runtime.enter();
            timeout(limit, work)
        };
        unconstrained(limited).await.ok()
    }
}

/// An operation that a caller waits for. Dropping it cancels the operation.
struct PendingCall<'a> {
    inner: &'a Arc<Inner>,
    /// `None` before it has started, and after it has ended.
    operation: Option<Operation>,
}

impl PendingCall<'_> {
    /// Starts the operation.
    ///
    /// Writing to the socket costs more than all the rest. So on a busy connection, or in a burst of callers, the commands
    /// are only buffered, and the task yields. Its next poll writes them, together with those of all tasks that have run
    /// in between.
    fn start(&mut self, start: impl FnOnce(&mut Dispatcher) -> Operation, context: &mut Context<'_>) {
        let waker = context.waker().clone();
        let has_buffered_commands = self.inner.step(|state| {
            let operation = start(&mut state.dispatcher);
            state.wakeups.register(operation, waker);
            self.operation = Some(operation);

            state.dispatcher.dispatch();
            self.inner.perform_io(state, Flush::UnlessBusy);
            !state.unflushed.is_empty()
        });

        if has_buffered_commands {
            // This wakes the task after all others that are ready. A plain wake would put it ahead of them.
            let _ = pin!(yield_now()).poll(context);
        }
    }

    fn poll(&mut self, waker: Waker) -> Poll<Outcome> {
        let operation = self.operation.expect("a finished future is not polled");
        let mut state = self.inner.state();

        let Some(outcome) = state.wakeups.take_outcome(operation) else {
            state.flush_batch();

            // Dropping a waker may run the application's code, so the mutex is released first.
            let _old_waker = state.wakeups.register(operation, waker);
            drop(state);
            return Poll::Pending;
        };

        // Other callers may have got their outcomes together with ours. It is cheaper to wake them from this thread.
        let others = state.wakeups.take_deferred();
        drop(state);
        others.into_iter().for_each(Waker::wake);

        self.operation = None;
        Poll::Ready(outcome)
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        let Some(operation) = self.operation else { return };
        // In a forked child, the operation and the sockets belong to the parent.
        if self.inner.is_inherited() {
            return;
        }

        // The waker is returned, so that it is dropped outside the mutex.
        let _waker = self.inner.step(|state| {
            state.flush_batch();
            state.dispatcher.cancel(operation);
            state.wakeups.remove(operation)
        });
    }
}
