//! Exponential backoff with jitter between rounds.
//!
//! Clients that retried at once would flood a failing node, or keep colliding with each other. So the acquisition
//! releases everything, and waits for a random time.

use std::sync::Arc;
use std::time::Duration;

use super::standing::At;
use super::state::State;
use super::{Acquisition, Step};
use crate::context::Context;
use crate::terms::Wait;
use crate::time::Moment;

/// The first backoff is at most the reply timeout divided by this, so that a brief failure causes little delay.
const FIRST_BACKOFF_DIVISOR: u32 = 4;

/// Limits the usual backoff, so that a waiter soon notices the end of an outage.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The base of the backoff after a livelock, in reply timeouts. The other clients need that long to finish their rounds.
const LIVELOCK_BACKOFF_TIMEOUTS: u32 = 2;

/// How often a backoff doubles. Without a limit, an unlucky client would starve.
const MAX_DOUBLINGS: u32 = 3;

impl Acquisition {
    /// Backs off, or fails if there is no time left for another round.
    pub(super) fn back_off_or_give_up(&mut self, cx: &mut Context) -> Step {
        if cx.now >= self.retry_deadline(cx) {
            return self.give_up(cx);
        }

        self.back_off(cx);
        None
    }

    /// Releases everything, and schedules the next round after a random delay.
    pub(super) fn back_off(&mut self, cx: &mut Context) {
        let timeout = cx.reply_timeout(self.terms.ttl);
        let max_delay = match self.retries.livelocks {
            0 => doubled(timeout / FIRST_BACKOFF_DIVISOR, self.retries.backoffs).min(MAX_BACKOFF),
            livelocks => doubled(timeout.saturating_mul(LIVELOCK_BACKOFF_TIMEOUTS), livelocks),
        };

        let random_delay = cx.up_to(max_delay);
        self.back_off_until(cx.now.after(random_delay).min(self.retry_deadline(cx)), cx);
    }

    /// Releases everything, and schedules the next round for `until`.
    pub(super) fn back_off_until(&mut self, until: Moment, cx: &mut Context) {
        // This sends the releases. It also sets the state `Finished`, which is replaced below.
        self.cancel(cx);
        for standing in &mut self.nodes {
            standing.lowest_refused_token = u64::MAX;
        }
        if self.terms.has_generated_owner() {
            self.replace_owner(cx);
        }

        self.retries.lost_rounds = 0;
        self.retries.backoffs += 1;
        self.state = State::Backoff { until };
    }

    /// Generates a new owner. A delayed release of the old one can't end its grants, so all nodes are usable again.
    fn replace_owner(&mut self, cx: &mut Context) {
        let owner = cx.new_owner(&self.terms.label);
        Arc::make_mut(&mut self.terms).owner = owner;

        for standing in &mut self.nodes {
            standing.at = At::Nothing;
            standing.awaited = None;
            standing.has_queued = false;
        }
    }

    /// Returns until when a failed round is retried. A non-blocking acquire has no timeout, so a setting limits it.
    fn retry_deadline(&self, cx: &Context) -> Moment {
        if self.terms.wait == Wait::Try { self.requested_at.after(cx.retry_for) } else { self.deadline() }
    }
}

fn doubled(delay: Duration, times: u32) -> Duration {
    delay.saturating_mul(2_u32.pow(times.min(MAX_DOUBLINGS)))
}
