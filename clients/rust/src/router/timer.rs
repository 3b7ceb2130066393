//! Decides when a request times out, and whether there is time left to retry it.

use std::mem::take;
use std::time::Duration;

use redislock_engine::{Moment, Question};

use super::context::Context;
use super::errors::Failure;

/// The shortest backoff after a transient error, which prevents a busy loop.
const MIN_BACKOFF: Duration = Duration::from_millis(20);

/// The longest one, so that a request soon notices that the server has recovered.
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// A request's one timer. Whenever its deadline changes, it makes sure that the router wakes up in time.
pub(super) struct Timer {
    pub(super) created_at: Moment,
    /// How long to wait for the replies to one attempt.
    pub(super) timeout: Duration,
    /// Until when the sender waits out an outage, in which the request is retried or stays queued. Only a holder's
    /// release and the application's commands may have time for that.
    pub(super) give_up_at: Option<Moment>,
    /// When the current attempt times out, or the backoff ends.
    deadline: Moment,
    is_backing_off: bool,
}

impl Timer {
    /// The coordinator's question has the times of a lock's request. All other requests get the node timeout.
    pub(super) fn start(question: Option<&Question>, cx: &mut Context) -> Self {
        let mut timer = Self {
            created_at: question.map_or(cx.now, |it| it.asked),
            timeout: question.map_or(cx.node_timeout, |it| it.limit),
            give_up_at: question.filter(|it| it.retry_until > it.asked).map(|it| it.retry_until),
            deadline: Moment::NEVER,
            is_backing_off: false,
        };

        timer.restart(cx);
        timer
    }

    /// The timeout by which a silent connection is replaced. A background renewal waits longer, but is no less urgent.
    pub(super) fn usual_timeout(&self, cx: &Context) -> Duration {
        self.timeout.min(cx.node_timeout)
    }

    pub(super) fn deadline(&self) -> Moment {
        self.deadline
    }

    pub(super) fn set(&mut self, deadline: Moment, cx: &mut Context) {
        self.deadline = deadline;
        cx.wake_by(deadline);
    }

    pub(super) fn set_in(&mut self, time: Duration, cx: &mut Context) {
        self.set(cx.now.after(time), cx);
    }

    /// Gives the request the full time of one attempt.
    pub(super) fn restart(&mut self, cx: &mut Context) {
        self.set_in(self.timeout, cx);
    }

    /// Returns until when the sender waits out an outage, or `None` if it has no time left for that.
    pub(super) fn waits_until(&self, now: Moment) -> Option<Moment> {
        self.give_up_at.filter(|give_up_at| now < *give_up_at)
    }

    /// Returns whether this failure is transient, and there is time left to retry.
    pub(super) fn may_retry(&self, failure: &Failure, now: Moment) -> bool {
        self.waits_until(now).is_some() && matches!(failure, Failure::Unreachable(_))
    }

    /// Sets the timer to a random delay, which ends before the sender gives up.
    pub(super) fn begin_backoff(&mut self, cx: &mut Context) {
        let delay = MIN_BACKOFF + cx.jitter(MAX_BACKOFF - MIN_BACKOFF);

        self.is_backing_off = true;
        self.set(cx.now.after(delay).min(self.give_up_at.unwrap_or(cx.now)), cx);
    }

    /// Call this at the deadline. Returns whether a backoff has ended. Otherwise an attempt has timed out.
    pub(super) fn end_backoff(&mut self) -> bool {
        take(&mut self.is_backing_off)
    }

    /// Returns the failure for a timeout. It names the whole time that the sender has allowed.
    pub(super) fn failure(&self) -> Failure {
        let for_outage = self.give_up_at.map_or(Duration::ZERO, |it| it.since(self.created_at));

        Failure::silent(self.timeout.max(for_outage))
    }
}
