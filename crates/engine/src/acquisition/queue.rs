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
//! [`monitoring`](super::monitoring) has the timers that run during the wait.

use std::time::Duration;

use super::standing::At;
use super::state::{Obstacle, Ping, QueuedWait, State};
use super::{Acquisition, Step, Won};
use crate::cause::Cause;
use crate::context::Context;
use crate::error::Error;
use crate::lease::{SHORT_LEASE, renewal_interval, validity};
use crate::question::{Answer, Ask, Id};
use crate::terms::Wait;
use crate::time::{Moment, millis};
use crate::votes::Vote;

/// The longest lease that a waiter asks for. If it dies right after the grant, the lock is blocked for so long.
const MAX_WAITER_TTL: Duration = Duration::from_secs(30);

/// After repeated lost rounds, a waiter asks for a lease of at least so many node timeouts. On a slow network, a shorter
/// one would keep expiring before the next round has renewed it.
const SLOW_NETWORK_LEASE_TIMEOUTS: u32 = 4;

/// The node's timeout ends this much before ours. Then the node removes the waiter, and we need not send a release.
const TIMEOUT_MARGIN_MILLIS: u64 = 2;

/// The argument of `WAIT` for a wait without a timeout.
const NO_TIMEOUT: u64 = 0;

/// Limits how often in a row a wait is resent without a backoff, so that a lasting error causes no busy loop.
const MAX_RESENDS: u32 = 3;

/// A blocking request that is answered within the node timeout divided by this has probably found the lock free. If it
/// counted as contended, all later requests for that lock would block, too.
const UNCONTENDED_DIVISOR: u32 = 20;

/// Joining a queue.
impl Acquisition {
    /// Waits at the first of the `available` nodes, and assumes the votes that a round would probably have had.
    pub(super) fn join_queue_without_round(&mut self, available: &[usize], cx: &mut Context) {
        let queue_node = available[0];
        for node in (0..self.nodes.len()).filter(|node| !available.contains(node)) {
            self.votes.set(node, Vote::Unreachable("did not answer lately".into()));
        }

        // A blocking request gets no first reply. Without this refusal, its timeout would be reported as an outage.
        if self.nodes.len() > 1 && available.len() >= self.votes.quorum() {
            self.votes.set(queue_node, Vote::Refused);
            self.obstacle = Obstacle::Holder;
        }

        self.join_queue(queue_node, cx);
    }

    /// Waits at `queue_node`. Keeps the grants of earlier nodes, and releases everything else.
    pub(super) fn join_queue(&mut self, queue_node: usize, cx: &mut Context) {
        let earlier_nodes = cx.nodes_before(queue_node).to_vec();
        let is_kept = |node, at| at == At::Held && earlier_nodes.contains(&node);
        self.release_where(|node, at| !is_kept(node, at), cx);

        self.nodes[queue_node].at = At::Asked;
        self.send_wait(queue_node, cx);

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

    fn send_wait(&mut self, node: usize, cx: &mut Context) {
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
    fn one_grant_suffices(&self) -> bool {
        self.nodes.len() == 1
            && !self.terms.session
            && self.terms.replicas.is_none()
            && !self.terms.is_nested()
    }

    fn millis_left(&self, cx: &Context) -> u64 {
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

        if self.votes.are_blocked_by(Vote::is_failure) {
            self.obstacle = Obstacle::Outage;
            self.outage_to_report = Some(self.votes.clone());
        } else {
            self.obstacle = Obstacle::Holder;
        }
    }
}

/// Leaving it.
impl Acquisition {
    /// Handles the end of the wait: a grant, the node's timeout, or an error.
    pub(super) fn handle_wait_outcome(&mut self, answer: Answer, cx: &mut Context) -> Step {
        let node = answer.node;
        self.nodes[node].record_answer(&answer, &self.terms);

        // Only its duration shows whether a blocking request has found the lock contended.
        let was_blocking = answer.lease_start.is_none();
        if was_blocking && cx.now.since(self.attempt_started) > cx.node_timeout / UNCONTENDED_DIVISOR {
            self.met_others = true;
        }

        if let Some(won) = self.usable_grant(&answer, cx) {
            return Some(Ok(won));
        }
        if self.nodes[node].at == At::Held {
            // The round renews the lease at this node, and asks the others.
            self.begin_round(cx);
            return None;
        }
        self.handle_failed_wait(node, answer.vote, cx)
    }

    /// Returns the lock if this answer grants the full TTL, and is so recent that no renewal is due yet.
    fn usable_grant(&self, answer: &Answer, cx: &Context) -> Option<Won> {
        let won = Won { fence: answer.vote.fence()?, started: answer.lease_start? };
        let ttl = self.terms.ttl;
        let age = cx.now.since(won.started);

        let has_full_ttl = self.one_grant_suffices() && ttl <= MAX_WAITER_TTL;
        let is_recent = age < renewal_interval(ttl) && validity(ttl, age).is_some();
        (has_full_ttl && is_recent).then_some(won)
    }

    /// Fails if the error is final. Otherwise it retries.
    fn handle_failed_wait(&mut self, node: usize, vote: Vote, cx: &mut Context) -> Step {
        match (vote.cause(), vote) {
            // Another user of this owner holds the lock.
            (_, Vote::Held(fence)) if self.nodes[node].at == At::Nothing => Some(Err(Error::Held { fence })),
            // The wait has reached its timeout at the node.
            (_, Vote::Refused) if self.millis_left(cx) <= TIMEOUT_MARGIN_MILLIS => {
                self.votes.set(node, Vote::Refused);
                self.obstacle = Obstacle::Holder;
                self.give_up(cx)
            }
            (Some(Cause::Deadlock), Vote::Rejected(why)) => Some(Err(Error::Deadlock(why))),
            // The node will never grant again, and there is no other.
            (Some(Cause::Retired), vote) if self.nodes.len() == 1 => {
                self.votes.set(node, vote);
                Some(Err(Error::Rejected { votes: self.votes.clone() }))
            }
            // With a generated owner this is not final: only a delayed request of our own can have replaced the wait.
            (Some(Cause::Replaced), Vote::Rejected(why)) if self.terms.has_custom_owner() => {
                Some(Err(Error::Replaced(why)))
            }
            (Some(Cause::MailboxEnded | Cause::TryAgain), Vote::Unreachable(_)) => {
                self.resend_wait(cx);
                None
            }
            (_, vote) => {
                // Keep the failure for the error that the application gets at its timeout.
                if self.obstacle == Obstacle::Outage && vote.is_failure() {
                    self.votes.set(node, vote);
                }
                self.leave_failed_queue(cx);
                None
            }
        }
    }

    /// Sends the wait again with the same owner, which keeps its position if it is still in the queue.
    fn resend_wait(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &mut self.state else { return };
        wait.resends += 1;
        if wait.resends > MAX_RESENDS {
            return self.back_off(cx);
        }

        // We don't know yet whether the lock is held. A round finds that out, and a blocking request would not.
        let may_be_free = self.obstacle == Obstacle::Outage;
        if may_be_free {
            return self.begin_round(cx);
        }

        // This time there may be no mailbox, so the pings have to start again.
        let first_check = cx.now.after(cx.reply_timeout(self.terms.ttl));
        wait.health_check_at = wait.health_check_at.min(first_check);

        // If the earlier wait has reached the node, it may have been granted.
        let node = wait.node;
        self.nodes[node].at = if self.nodes[node].at == At::Nothing { At::Asked } else { At::Unsure };
        self.send_wait(node, cx);
    }

    /// Asks all nodes again. If the wait has failed quickly, it backs off first, to avoid a busy loop.
    pub(super) fn leave_failed_queue(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &self.state else { return };

        if cx.now.since(wait.since) < cx.reply_timeout(self.terms.ttl) {
            self.back_off(cx);
        } else {
            self.leave_queue_for_round(cx);
        }
    }

    pub(super) fn leave_queue_for_round(&mut self, cx: &mut Context) {
        let State::Queued(wait) = &self.state else { return };

        self.release_at(wait.node, cx);
        self.retries.lost_rounds = 0;
        self.begin_round(cx);
    }
}
