//! Keeps a request from passing the waiters when there are several nodes.
//!
//! A waiter is queued at one node, so a later request can still win a majority at the others. Two kinds of requests could
//! do that forever:
//!
//! * Readers, since only the node with the waiting writer refuses them.
//! * A writer that locks again at once after a [long turn](crate::turns). Its release has handed only the first node to
//!   the next waiter, which then asks the others too late.
//!
//! So these requests *yield*, if they can wait: when a node that may have a waiter refuses, the request gives up its
//! majority, and queues there.
//!
//! The refusal may also come from a leftover lease, so the coordinator checks the nodes for that at once. And shortly
//! before its timeout a request accepts any majority, as a non-blocking acquire does.

use std::time::Duration;

use super::state::{QueuedWait, State, Yielding};
use super::{Acquisition, Step};
use crate::context::Context;
use crate::terms::{Mode, Terms, Wait};
use crate::time::Moment;
use crate::votes::Vote;

/// A reader stops yielding this long before its timeout, so that it does not fail although a majority would admit it.
const TIME_FOR_LAST_ROUND: Duration = Duration::from_secs(1);

/// A writer keeps only the node timeout divided by this for its last round, so that loops with short timeouts yield, too.
const WRITERS_LAST_ROUND_DIVISOR: u32 = 2;

/// Within this time, the coordinator's check with `LOCK.INFO` tells a leftover lease from a waiter.
pub(crate) const QUICK_CHECK_TIME: Duration = Duration::from_millis(500);

impl Yielding {
    /// Returns how a request that begins now yields, or `None` if it never does.
    pub(super) fn for_request(terms: &Terms, cx: &mut Context) -> Option<Self> {
        // A nested hold must not yield: the waiters wait for the outer hold, so that would be a deadlock.
        if terms.is_nested() || cx.node_count() == 1 {
            return None;
        }

        let (nodes, time_for_last_round) = if terms.mode == Mode::Shared {
            // A writer queues at the first node that refuses it. The lock is held at a majority then, so that node is
            // among the first `quorum` nodes that the writer can use.
            (cx.node_count() / 2 + 1, TIME_FOR_LAST_ROUND)
        } else if cx.turns.take_long_turn(&terms.keys, cx.now) {
            (1, TIME_FOR_LAST_ROUND.min(cx.node_timeout / WRITERS_LAST_ROUND_DIVISOR))
        } else {
            return None;
        };

        let until = match terms.wait {
            Wait::Unlimited => Moment::NEVER,
            Wait::UpTo(timeout) if timeout > time_for_last_round => {
                cx.now.after(timeout - time_for_last_round)
            }
            Wait::UpTo(_) | Wait::Try => return None,
        };
        Some(Self { nodes, until })
    }
}

impl Acquisition {
    /// Returns whether it waits in a queue although a majority has granted.
    pub(crate) fn is_yielding(&self) -> bool {
        self.is_queued() && self.votes.are_won()
    }

    /// Returns the first node that may have a waiter: it has refused this request, or has not voted yet. Returns `None`
    /// for a request that does not yield.
    pub(super) fn node_to_yield_at(&self, cx: &Context) -> Option<usize> {
        let yielding = self.yielding?;

        // A writer that has queued once is a waiter like the others, and must not give up its turn.
        let has_queued = self.nodes.iter().any(|standing| standing.has_queued);
        if has_queued && self.terms.mode != Mode::Shared {
            return None;
        }

        let is_usable = |node: &usize| !self.votes.has_failed(*node) && !self.stale.contains(*node, cx.now);
        let mut candidates = cx.order().iter().copied().filter(is_usable).take(yielding.nodes);
        candidates.find(|node| matches!(self.votes.get(*node), None | Some(Vote::Refused)))
    }

    /// Accepts any majority from now on, because the timeout is near.
    pub(super) fn stop_yielding(&mut self, cx: &mut Context) -> Step {
        self.yielding = None;
        if !self.votes.are_won() {
            return None;
        }

        match &self.state {
            State::Round => return self.count_votes(cx),
            State::Queued(wait) if self.may_still_have_majority(wait, cx) => self.leave_queue_for_round(cx),
            State::Queued(_) | State::Backoff { .. } | State::Finished => {}
        }
        None
    }

    /// Returns whether a last round is worth the position in the queue.
    ///
    /// A majority admits a reader for as long as other readers hold the lock. But a writer's majority has gone to the next
    /// holder, unless the queue is behind a leftover lease. The check would have shown that, given time and permission.
    fn may_still_have_majority(&self, wait: &QueuedWait, cx: &Context) -> bool {
        let is_queue_checked = cx.now.since(wait.since) >= QUICK_CHECK_TIME && !cx.is_info_denied();

        self.terms.mode == Mode::Shared || !is_queue_checked
    }
}
