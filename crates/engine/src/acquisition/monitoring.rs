//! Keeps a queued request from waiting in vain, and from blocking others.
//!
//! A request waits in the queue of one node, and may keep grants from the nodes before that one. Meanwhile:
//!
//! * The queue's node may fail, or failed nodes may return. Pings notice both.
//! * Other clients may need the grants that we keep. So we release them after a while.
//! * The queue may be stuck behind a *stale* lease, which no majority has. Then we leave it.

use std::time::Duration;

use super::Acquisition;
use super::standing::At;
use super::state::{Ping, StaleNodes, State};
use crate::context::Context;
use crate::lease::renewal_interval;
use crate::question::{Answer, Ask};
use crate::time::Moment;
use crate::votes::Vote;

/// Grants that we can win without are kept for the reply timeout divided by this. That covers a quick hand-off. Keeping
/// them longer would block clients that can reach only some of the nodes, and need these.
const OPTIONAL_GRANTS_DIVISOR: u32 = 8;

/// Grants that we need for a majority are kept for so many reply timeouts, plus jitter. Keeping them forever would
/// deadlock with a client that sorts the nodes in another order.
const NEEDED_GRANTS_TIMEOUTS: u32 = 20;

/// The time between health checks, in reply timeouts. A ping must have time to fail before the next one replaces it.
const HEALTH_CHECK_TIMEOUTS: u32 = 2;

/// How many pings in a row a single node may miss. Leaving its queue after a brief stall would cost our position, and
/// there is no other node to go to.
const MAX_MISSED_PINGS_OF_SINGLE_NODE: u32 = 5;

/// After this time, a queue that may be stuck is left. It doubles each time, so that a long queue that does move
/// serves us in the end.
const STUCK_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

impl Acquisition {
    pub(crate) fn is_queued(&self) -> bool {
        matches!(self.state, State::Queued(_))
    }

    /// Leaves the queue if its node is stale, and avoids these nodes when it chooses the next one.
    pub(crate) fn avoid_stale_nodes(&mut self, stale: StaleNodes, cx: &mut Context) {
        self.stale = stale;

        if let State::Queued(wait) = &self.state
            && self.stale.contains(wait.node, cx.now)
        {
            self.leave_queue_for_round(cx);
        }
    }

    /// Returns when to release the grants of the nodes before `queue_node`.
    pub(super) fn deadline_for_kept_grants(&self, queue_node: usize, cx: &mut Context) -> Moment {
        if self.nodes.iter().all(|standing| standing.at != At::Held) {
            return Moment::NEVER;
        }

        let remaining_nodes = cx.order().iter().skip_while(|node| **node != queue_node);
        let available = remaining_nodes.filter(|node| !self.votes.has_failed(**node)).count();
        let timeout = cx.reply_timeout(self.terms.ttl);

        if available >= self.votes.quorum() {
            return cx.now.after(timeout / OPTIONAL_GRANTS_DIVISOR);
        }

        let keep_for = timeout * NEEDED_GRANTS_TIMEOUTS;
        let jitter = cx.up_to(keep_for);
        cx.now.after(keep_for + jitter)
    }

    pub(super) fn run_wait_timers(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &mut self.state else { return };
        if wait.release_grants_at <= cx.now {
            wait.release_grants_at = Moment::NEVER;
            return self.release_where(|_, at| at == At::Held, cx);
        }
        if cx.now < wait.health_check_at {
            return;
        }

        if self.may_be_stuck(cx) {
            self.retries.restarts += 1;
            self.leave_queue_for_round(cx);
        } else {
            self.send_health_checks(cx);
        }
    }

    /// Returns whether we may be waiting behind a stale lease that the coordinator can't detect.
    ///
    /// Once we have released an earlier node, other clients queue there, and can win without our node. If they keep the
    /// lock busy, only `LOCK.INFO` can show that our node is stale. So if the ACL denies that command, we use a timeout.
    fn may_be_stuck(&self, cx: &Context) -> bool {
        let State::Queued(wait) = &self.state else { return false };
        let timeout = STUCK_QUEUE_TIMEOUT * 2_u32.saturating_pow(self.retries.restarts);
        let was_released = |node: &usize| self.token_at(*node).is_some() && self.nodes[*node].at != At::Held;

        cx.is_info_denied()
            && cx.now.since(wait.since) >= timeout
            && cx.nodes_before(wait.node).iter().any(was_released)
    }

    /// Renews the grants that we keep. Pings the other nodes while we wait, so that the next round need not time out on
    /// a dead one.
    fn send_health_checks(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &mut self.state else { return };
        let ttl = self.terms.ttl;
        let interval = (cx.reply_timeout(ttl) * HEALTH_CHECK_TIMEOUTS).min(renewal_interval(ttl));
        wait.health_check_at = cx.now.after(interval);

        for (node, standing) in self.nodes.iter_mut().enumerate() {
            if standing.at == At::Held {
                standing.awaited = Some(cx.ask(node, &self.terms, Ask::renew(ttl)));
            } else {
                wait.pings[node].awaited = Some(cx.ask(node, &self.terms, Ask::Ping));
            }
        }
    }

    /// Leaves the queue if a ping shows that its node is unresponsive, or that we can now win without that node. Ignores
    /// answers to anything but a pending ping.
    pub(super) fn handle_ping_answer(&mut self, answer: &Answer, cx: &mut Context) {
        let State::Queued(wait) = &mut self.state else { return };
        if wait.pings[answer.node].awaited != Some(answer.serial) {
            return;
        }

        let was_answered = !matches!(answer.vote, Vote::Unreachable(_));
        wait.pings[answer.node] = Ping { awaited: None, was_answered };

        if answer.node == wait.node {
            let max_missed = if self.nodes.len() == 1 { MAX_MISSED_PINGS_OF_SINGLE_NODE } else { 0 };
            wait.missed_pings = if was_answered { 0 } else { wait.missed_pings + 1 };

            if wait.missed_pings > max_missed {
                self.leave_failed_queue(cx);
            }
        } else if self.may_win_with_recovered_nodes() {
            self.back_off(cx);
        }
    }

    /// Returns whether the nodes that have granted, and those that have recovered since the round, form a majority.
    fn may_win_with_recovered_nodes(&self) -> bool {
        let State::Queued(wait) = &self.state else { return false };

        // A request that yields has had a majority all along. Another round would only cost it its position.
        if self.is_yielding() {
            return false;
        }

        let may_grant = |node: &usize| match self.votes.get(*node) {
            Some(Vote::Granted(_)) => true,
            Some(Vote::Unreachable(_)) => wait.pings[*node].was_answered,
            _ => false,
        };
        (0..self.nodes.len()).filter(may_grant).count() >= self.votes.quorum()
    }
}
