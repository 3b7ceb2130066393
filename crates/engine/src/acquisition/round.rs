//! A round asks all nodes for the lock at once, without `WAIT`, and counts their votes.
//!
//! It is decided as soon as a majority is certain or impossible, so a slow node does not delay it.
//! [`lost_round`](super::lost_round) decides what follows a failure.

use super::standing::At;
use super::state::{Obstacle, State};
use super::{Acquisition, Step, Won};
use crate::cause::Cause;
use crate::context::Context;
use crate::lease::validity;
use crate::question::{Answer, Ask};
use crate::votes::Vote;

impl Acquisition {
    /// Forgets all votes, and asks the nodes. A node with a pending release is asked when it has answered that.
    pub(super) fn begin_round(&mut self, cx: &mut Context) {
        self.state = State::Round;
        self.attempt_started = cx.now;
        self.votes_deadline = None;

        for node in 0..self.nodes.len() {
            self.nodes[node].pending_raise = None;
            self.votes.clear(node);

            if self.nodes[node].at != At::Leaving {
                self.request_vote(node, cx);
            } else if self.nodes[node].awaited.is_none() {
                // The release has timed out, so no answer will come.
                self.votes.set(node, Vote::Unreachable("has not answered a release".into()));
            }
        }
    }

    /// Asks a node for the lock. If it has granted already, this renews the lease, so that it counts from this round.
    pub(super) fn request_vote(&mut self, node: usize, cx: &mut Context) {
        let propose = self.propose_token(cx);
        let (at, ask) = match self.nodes[node].at {
            At::Held => (At::Held, Ask::Confirm { propose }),
            At::Asked | At::Unsure => (At::Unsure, Ask::Take { propose }),
            At::Nothing | At::Leaving => (At::Asked, Ask::Take { propose }),
        };

        self.nodes[node].at = at;
        self.send(node, ask, cx);
    }

    /// Counts a node's answer as its vote, or asks again if the answer is inconclusive.
    pub(super) fn handle_vote(&mut self, answer: Answer, cx: &mut Context) -> Step {
        let node = answer.node;
        if let Some(raise) = self.nodes[node].pending_raise.take()
            && matches!(answer.vote, Vote::Rejected(_))
        {
            return self.handle_refused_raise(node, raise, cx);
        }

        // After a failover, the server's hold count can differ from ours, and it rejects a nested hold. A renewal is
        // enough then: we count the holds ourselves, and our last release ends all of them.
        let is_plain_reentry = self.terms.fence.is_some();
        if is_plain_reentry && self.nodes.len() == 1 && answer.vote.cause() == Some(Cause::WrongHoldCount) {
            self.nodes[node].at = At::Held;
            self.request_vote(node, cx);
            return None;
        }

        self.nodes[node].record_answer(&answer, &self.terms);
        if answer.vote == Vote::Refused {
            self.met_others = true;
            self.obstacle = Obstacle::Holder;
        }

        match (answer.vote, self.nodes[node].at) {
            // An earlier request was granted, but its reply was lost. We don't know when that lease began, so renew it.
            (Vote::Held(_), At::Held) => self.request_vote(node, cx),
            // This may be an older lease of the same owner, in another mode. Release it, and then ask again.
            (Vote::Held(_), At::Unsure) if !self.is_owner_in_use => self.release_at(node, cx),
            (vote, _) => {
                self.votes.set(node, vote);
                self.check_whether_owner_is_in_use();
                return self.count_votes(cx);
            }
        }
        None
    }

    /// A node may have this owner's lease because another process holds the lock, or because it has missed a release. In
    /// the second case the other nodes grant, and our late grants must be released, or they would block the lock.
    fn check_whether_owner_is_in_use(&mut self) {
        let leases = self.votes.count(|vote| matches!(vote, Vote::Held(_)));

        if leases > 0 {
            self.is_owner_in_use = leases > self.votes.count(Vote::is_grant);
        }
    }

    /// Ends the round if the votes so far decide it.
    pub(super) fn count_votes(&mut self, cx: &mut Context) -> Step {
        // A request that yields must not use its majority to pass a waiter.
        if self.votes.are_won()
            && let Some(node) = self.node_to_yield_at(cx)
        {
            let has_refused = self.votes.get(node) == Some(&Vote::Refused);
            return if has_refused { self.handle_contention(cx) } else { None };
        }

        if let Some(token) = self.agree_on_token(cx) {
            self.handle_won_round(token, cx)
        } else if self.votes.are_lost() {
            self.handle_lost_round(cx)
        } else if self.have_voted(cx.order()) {
            // A majority has granted and no answer is pending, so the nodes can't agree on a token.
            self.discard_highest_token(cx)
        } else {
            None
        }
    }

    pub(super) fn have_voted(&self, nodes: &[usize]) -> bool {
        nodes.iter().all(|node| self.votes.get(*node).is_some())
    }

    /// Returns the lock, unless the round has taken so long that nothing is left of the lease.
    fn handle_won_round(&mut self, token: u64, cx: &mut Context) -> Step {
        let spent = cx.now.since(self.attempt_started);
        if validity(self.terms.ttl, spent).is_none() {
            self.obstacle = Obstacle::SlowRound(spent);
            return self.handle_slow_round(spent, cx);
        }

        // Refusals from a minority don't count as contention. Otherwise the next request would queue behind them.
        let has_waited = self.nodes.iter().any(|standing| standing.has_queued);
        if !has_waited || self.has_yielded_in_vain {
            self.met_others = false;
        }

        // A takeover starts by assuming a lease at every node. Only those that have granted have verified its mode.
        if self.terms.takes_over {
            for node in 0..self.nodes.len() {
                if self.nodes[node].at == At::Held && self.token_at(node).is_none() {
                    self.nodes[node].at = At::Unsure;
                }
            }
        }

        Some(Ok(Won { fence: token, started: self.attempt_started }))
    }
}
