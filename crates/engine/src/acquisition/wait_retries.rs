//! Tries again after a wait in a [`queue`](super::queue) has failed.
//!
//! A release costs the request its position in the queue, and a backoff also costs time. So a wait that was only
//! *interrupted*, because its mailbox has ended or with the error `TRYAGAIN`, is retried without either if possible:
//!
//! | situation | retry | releases | delay |
//! |---|---|---|---|
//! | interrupted, and the lock is taken | `resend_wait`: asks the same node | nothing | none |
//! | interrupted, and the lock may be free | `begin_round`: asks all nodes | nothing | none |
//! | failed after a while | `leave_queue_for_round`: asks all nodes | at the queue's node | none |
//! | failed quickly, or interrupted too often | `back_off`: asks all nodes later | at all nodes | random |

use super::Acquisition;
use super::standing::At;
use super::state::{Obstacle, State};
use crate::cause::Cause;
use crate::context::Context;
use crate::votes::Vote;

/// Limits how often in a row a wait is resent without a backoff, so that a lasting error causes no busy loop.
const MAX_RESENDS: u32 = 3;

impl Acquisition {
    /// Retries after the wait at `node` has ended with this vote.
    pub(super) fn retry_wait(&mut self, node: usize, vote: Vote, cx: &mut Context) {
        if is_interruption(&vote) {
            return self.retry_interrupted_wait(cx);
        }

        // If a timeout would report an outage, it should name this failure. If it would report a holder, the node's
        // earlier refusal has to stay among the votes.
        if self.obstacle == Obstacle::Outage && vote.is_failure() {
            self.votes.set(node, vote);
        }
        self.leave_failed_queue(cx);
    }

    fn retry_interrupted_wait(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &mut self.state else { return };
        wait.resends += 1;
        if wait.resends > MAX_RESENDS {
            return self.back_off(cx);
        }

        // `Outage` means that no node has reported a holder since the start, or since the last outage. A round finds out
        // whether there is one. A blocking request would not, so its timeout would be reported as an outage.
        let may_be_free = self.obstacle == Obstacle::Outage;
        if may_be_free {
            self.begin_round(cx);
        } else {
            self.resend_wait(cx);
        }
    }

    /// Sends the wait again with the same owner, which keeps its position if it is still in the queue.
    fn resend_wait(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &mut self.state else { return };

        // This time there may be no mailbox, so the pings have to start again.
        let first_check = cx.now.after(cx.reply_timeout(self.terms.ttl));
        wait.health_check_at = wait.health_check_at.min(first_check);

        // If the earlier wait may have been granted, a reply of `HELD` may mean our own lease. `Unsure` records that.
        let node = wait.node;
        self.nodes[node].at = if self.nodes[node].may_have_lease() { At::Unsure } else { At::Asked };
        self.send_wait(node, cx);
    }

    /// Asks all nodes again. If the wait has failed quickly, it backs off first, to avoid a busy loop.
    pub(super) fn leave_failed_queue(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &self.state else { return };

        let has_failed_quickly = cx.now.since(wait.since) < cx.reply_timeout(self.terms.ttl);
        if has_failed_quickly {
            self.back_off(cx);
        } else {
            self.leave_queue_for_round(cx);
        }
    }

    /// Gives up the position in the queue, and begins a round at once. Grants from other nodes are kept.
    pub(super) fn leave_queue_for_round(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &self.state else { return };

        self.has_yielded_in_vain = self.is_yielding();
        self.release_at(wait.node, cx);
        self.retries.lost_rounds = 0;
        self.begin_round(cx);
    }
}

/// Returns whether the wait has ended for a reason that does not keep the same node from accepting it again.
fn is_interruption(vote: &Vote) -> bool {
    matches!(vote, Vote::Unreachable(_))
        && matches!(vote.cause(), Some(Cause::MailboxEnded | Cause::TryAgain))
}
