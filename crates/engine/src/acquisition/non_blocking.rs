//! Retries of a non-blocking acquire ([`Wait::Try`](crate::Wait::Try)).
//!
//! If several clients ask at the same moment, each may get a minority of the nodes. After such a *split vote*, all would
//! report that the lock is taken although nobody has it. So a request that has lost with some grants releases them, and
//! retries a few times. The clients retry one after the other, so the first one finds all nodes free.

use std::time::Duration;

use super::lost_round::MAX_SLOW_ROUNDS;
use super::{Acquisition, Step};
use crate::cause::Cause;
use crate::context::Context;
use crate::votes::Vote;

/// Limits the retries. If the vote stays split, somebody does hold the lock, with a bare majority.
const MAX_SPLIT_VOTES: u32 = 3;

/// The shortest time between the first retries of two clients. With less, scheduling delays would make them collide.
const MIN_SPACING: Duration = Duration::from_millis(10);

/// The longest such time, so that one slow round does not make the call slow.
const MAX_SPACING: Duration = Duration::from_millis(250);

/// Limits the wait for the remaining votes of a lost round, so that an unresponsive node does not delay the refusal.
const REMAINING_VOTES_TIMEOUT: Duration = Duration::from_millis(100);

impl Acquisition {
    /// Handles a round that was lost to another client. A missing vote may be the grant that reveals a split vote, so
    /// this waits briefly for all votes.
    pub(super) fn handle_non_blocking_refusal(&mut self, cx: &mut Context) -> Step {
        if self.have_voted(cx.order()) {
            return self.retry_split_vote_or_give_up(cx);
        }

        if self.votes_deadline.is_none() && self.votes.are_blocked_by(|vote| *vote == Vote::Refused) {
            let round_trip = cx.now.since(self.attempt_started);
            self.votes_deadline = Some(cx.now.after(round_trip + REMAINING_VOTES_TIMEOUT));
        }
        None
    }

    pub(super) fn retry_split_vote_or_give_up(&mut self, cx: &mut Context) -> Step {
        // A takeover or a nested hold is refused because its lease is gone, and not because of a split vote.
        let needs_existing_lease = self.terms.takes_over || self.terms.fence.is_some();
        if needs_existing_lease || self.retries.split_votes >= MAX_SPLIT_VOTES {
            return self.give_up(cx);
        }

        // Competing clients have won different nodes, so the position of its first grant gives each a different rank.
        let Some(rank) = cx.order().iter().position(|node| self.token_at(*node).is_some()) else {
            return self.give_up(cx);
        };

        // Leave one round trip for the releases, and one for each client with a lower rank.
        let round_trip = cx.now.since(self.attempt_started);
        let spacing = round_trip.clamp(MIN_SPACING, MAX_SPACING) * 2_u32.pow(self.retries.split_votes);
        let jitter = cx.up_to(spacing / 2);
        let delay = spacing * (1 + rank as u32) + jitter;

        self.retries.split_votes += 1;
        self.back_off_until(cx.now.after(delay), cx);
        None
    }

    /// Counts this round if it has timed out before the node timeout, because the TTL is short.
    pub(super) fn count_short_timeout(&mut self, cx: &Context) {
        let timeout = cx.reply_timeout(self.terms.ttl);
        if timeout < cx.node_timeout && cx.now.since(self.attempt_started) >= timeout {
            self.retries.short_timeouts += 1;
        }
    }

    /// Returns whether the request's TTL, or its timeout for replicas, makes it fail. Retrying is meant only for outages.
    pub(super) fn fails_by_its_own_limits(&self) -> bool {
        self.retries.short_timeouts >= MAX_SLOW_ROUNDS
            || self.votes.are_blocked_by(|vote| vote.cause() == Some(Cause::Unacknowledged))
    }
}
