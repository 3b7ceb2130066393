//! Decides when a second connection, the *spare*, replaces a shared connection that has stopped replying.
//!
//! Closing the shared connection fails its requests, and ends its sessions. That is wasted if the server has only stalled.
//! So the spare first has to show that the server is up, and then the old connection gets a last *grace period*:
//!
//! ```text
//!   a request times out --> the spare connects --> it is open --(grace period)--> it takes over
//! ```
//!
//! Any reply on the old connection before the last step closes the spare. If the spare never opens, the old connection is
//! closed after [`MAX_SILENCE`](super::shared::MAX_SILENCE).

use std::time::Duration;

use redislock_engine::{Ask, Moment};

use super::connections::ConnectionId;
use super::context::Context;
use super::request::Request;

/// A stuck renewal allows a grace period of its timeout divided by this, so that a retry can still save the lease.
const RENEWAL_GRACE_DIVISOR: u32 = 4;

pub(super) struct Spare {
    pub(super) id: ConnectionId,
    grace_period: Duration,
    /// `None` until the spare is open.
    takes_over_at: Option<Moment>,
}

/// Returns the grace period that this stuck request allows, or `None` if it is not worth a spare.
pub(super) fn grace_period_for(request: &Request, has_sessions: bool, cx: &Context) -> Option<Duration> {
    let renews_ordinary_lease = matches!(request.operation(), Ask::Renew { .. }) && !request.terms().session;

    if renews_ordinary_lease {
        Some(request.timer.usual_timeout(cx) / RENEWAL_GRACE_DIVISOR)
    } else if has_sessions {
        // Only saving a lease is worth ending the sessions early.
        None
    } else {
        // Nothing is urgent, so the other requests on the connection get their full timeout.
        Some(cx.node_timeout)
    }
}

impl Spare {
    pub(super) fn new(id: ConnectionId, grace_period: Duration) -> Self {
        Self { id, grace_period, takes_over_at: None }
    }

    pub(super) fn takes_over_at(&self) -> Moment {
        self.takes_over_at.unwrap_or(Moment::NEVER)
    }

    /// Starts the grace period, because the spare is open.
    pub(super) fn start_grace_period(&mut self, cx: &mut Context) {
        self.take_over_within(self.grace_period, cx);
    }

    /// Shortens the grace period, if a further request that is stuck allows less than is left.
    pub(super) fn limit_grace_period(&mut self, limit: Duration, cx: &mut Context) {
        match self.takes_over_at {
            None => self.grace_period = self.grace_period.min(limit),
            Some(_) => self.take_over_within(limit, cx),
        }
    }

    fn take_over_within(&mut self, time: Duration, cx: &mut Context) {
        let at = self.takes_over_at().min(cx.now.after(time));
        self.takes_over_at = Some(at);
        cx.wake_by(at);
    }
}
