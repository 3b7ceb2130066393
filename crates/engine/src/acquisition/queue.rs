//! Waits for a contended lock in the queue of one node, which is fair and needs no polling.
//!
//! The request is `LOCK.ACQUIRE ... WAIT`. The driver sends it in one of two ways. With a *mailbox*, the node replies at
//! once that the request is queued, and delivers the outcome later. Without one, the request blocks its connection, and
//! we hear nothing until the wait ends.
//!
//! A waiter may die before its grant, so it asks for no longer a lease than it can use:
//!
//! | case | TTL of the wait | after the grant |
//! |---|---|---|
//! | a single node with a mailbox | the lock's, up to 30 s | done, unless the lease needs a renewal first |
//! | no mailbox | short | a round renews the lease, because the reply does not say when it began |
//! | several nodes | short | a round renews the lease, and asks the other nodes |
//!
//! The application's timeout can end the wait at any moment, so two fields are kept ready for its error. `obstacle`
//! chooses the kind of error, and `votes` lists what each node has said. `obstacle` starts as [`Obstacle::Outage`],
//! because no node has answered yet, and becomes [`Obstacle::Holder`] when the lock is found to be taken.
//!
//! This file begins the wait. [`monitoring`](super::monitoring) has the timers that run during it,
//! [`wait_outcome`](super::wait_outcome) handles its end, and [`wait_retries`](super::wait_retries) tries again.

use std::time::Duration;

use super::Acquisition;
use super::standing::At;
use super::state::{Obstacle, Ping, QueuedWait, State};
use crate::context::Context;
use crate::lease::SHORT_LEASE;
use crate::question::{Ask, Id};
use crate::terms::Wait;
use crate::time::{Moment, millis};
use crate::votes::Vote;

/// The longest lease that a waiter asks for. If it dies right after the grant, the lock is blocked for so long.
pub(super) const MAX_WAITER_TTL: Duration = Duration::from_secs(30);

/// After repeated lost rounds, a waiter asks for a lease of at least so many node timeouts. On a slow network, a shorter
/// one would keep expiring before the next round has renewed it.
const SLOW_NETWORK_LEASE_TIMEOUTS: u32 = 4;

/// The node's timeout ends this much before ours. Then the node removes the waiter, and we need not send a release.
pub(super) const TIMEOUT_MARGIN_MILLIS: u64 = 2;

/// The argument of `WAIT` for a wait without a timeout.
const NO_TIMEOUT: u64 = 0;

impl Acquisition {
    /// Waits at the first of the `available` nodes, and assumes the votes that a round would probably have had.
    pub(super) fn join_queue_without_round(&mut self, available: &[usize], cx: &mut Context) {
        let queue_node = available[0];
        for node in (0..self.nodes.len()).filter(|node| !available.contains(node)) {
            self.votes.set(node, Vote::Unreachable("did not answer lately".into()));
        }

        // A blocking request gets no first reply. Unless we assume a refusal, its timeout would be reported as an outage.
        // With a single node, our driver skips the round only if it expects a mailbox, which does give a first reply.
        let has_available_majority = available.len() >= self.votes.quorum();
        if self.nodes.len() > 1 && has_available_majority {
            self.record_refusal(queue_node);
        }

        self.join_queue(queue_node, cx);
    }

    /// Records that somebody else holds the lock at this node, so that a timeout reports contention.
    pub(super) fn record_refusal(&mut self, node: usize) {
        self.votes.set(node, Vote::Refused);
        self.obstacle = Obstacle::Holder;
    }

    /// Waits at `queue_node`. Keeps the grants of earlier nodes, and releases everything else.
    pub(super) fn join_queue(&mut self, queue_node: usize, cx: &mut Context) {
        let earlier_nodes = cx.nodes_before(queue_node).to_vec();
        let is_kept = |node, at| at == At::Held && earlier_nodes.contains(&node);
        self.release_where(|node, at| !is_kept(node, at), cx);

        self.nodes[queue_node].at = At::Asked;
        self.send_wait(queue_node, cx);
        self.has_yielded_in_vain = false;

        self.state = State::Queued(QueuedWait {
            node: queue_node,
            since: cx.now,
            resends: 0,
            health_check_at: cx.now.after(cx.reply_timeout(self.terms.ttl)),
            release_grants_at: self.deadline_for_kept_grants(queue_node, cx),
            pings: vec![Ping::default(); self.nodes.len()],
            missed_pings: 0,
        });
    }

    pub(super) fn send_wait(&mut self, node: usize, cx: &mut Context) {
        let timeout = match self.terms.wait {
            Wait::Unlimited => NO_TIMEOUT,
            _ => self.millis_left(cx).saturating_sub(TIMEOUT_MARGIN_MILLIS).max(1),
        };

        let short_ttl = self.short_ttl(cx);
        let ttl = if self.one_grant_suffices() { self.terms.ttl.min(MAX_WAITER_TTL) } else { short_ttl };

        self.attempt_started = cx.now;
        self.nodes[node].has_queued = true;
        self.send(node, Ask::Queue { ttl, blocking_ttl: short_ttl, timeout }, cx);
    }

    /// Returns the TTL for a grant that only has to last until the next round renews it.
    fn short_ttl(&self, cx: &Context) -> Duration {
        let mut ttl = SHORT_LEASE;
        if self.retries.lost_rounds > 1 {
            ttl = ttl.max(cx.node_timeout.saturating_mul(SLOW_NETWORK_LEASE_TIMEOUTS));
        }
        ttl.min(self.terms.ttl)
    }

    /// Returns whether a grant from the queue can complete the acquisition. Only a round can ask other nodes, bind a
    /// session, or wait for replicas. And a nested hold can't use a mailbox.
    pub(super) fn one_grant_suffices(&self) -> bool {
        self.nodes.len() == 1
            && !self.terms.session
            && self.terms.replicas.is_none()
            && !self.terms.is_nested()
    }

    pub(super) fn millis_left(&self, cx: &Context) -> u64 {
        millis(self.deadline().since(cx.now))
    }

    /// Records the status of a wait that uses a mailbox. [`Vote::Refused`] means that the request with this serial is
    /// queued. Any other vote says why its node has become unavailable.
    pub fn note_waiting(&mut self, serial: Id, vote: Vote) {
        let State::Queued(wait) = &mut self.state else { return };
        if self.nodes[wait.node].awaited != Some(serial) {
            return;
        }

        // Reading the mailbox already shows whether the node is up, so a single node needs no pings.
        if self.nodes.len() == 1 {
            wait.health_check_at = Moment::NEVER;
        }

        wait.resends = 0;
        self.met_others |= vote == Vote::Refused;
        self.votes.set(wait.node, vote);

        // The new vote can begin an outage or end one. The request keeps waiting in both cases.
        let too_few_nodes_work = self.votes.are_blocked_by(Vote::is_failure);
        if too_few_nodes_work {
            self.obstacle = Obstacle::Outage;
            self.outage_to_report = Some(self.votes.clone());
        } else {
            self.obstacle = Obstacle::Holder;
        }
    }
}
