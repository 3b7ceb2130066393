//! Runs a holder's renewals, downgrades and releases, and applies their results to the lock.
//!
//! Each is a *round*: it goes to all nodes, and a [`HolderRound`] counts their votes. The caller gets the result as soon
//! as a majority has decided it. But the round is kept until all nodes have answered, because a late answer can still
//! show that a node lacks the lease. So several rounds can be open at once.

use std::sync::Arc;

use super::Lock;
use super::context::LockContext;
use super::state::Round;
use crate::error::Error;
use crate::events::{Call, Ending, Report};
use crate::holder_round::HolderRound;
use crate::question::{Answer, Ask, Id};
use crate::terms::Terms;
use crate::time::Moment;
use crate::votes::Vote;

impl Lock {
    /// Returns whether the question with this serial releases the last hold.
    pub(crate) fn is_last_release(&self, serial: Id) -> bool {
        let is_release = |round: &Round| round.ask == Ask::Release && round.voting.awaits(serial);
        self.holds.count == 0
            && serial > self.serial_before_latest_round
            && self.rounds.iter().any(is_release)
    }

    /// Sends a renewal to all nodes, or a downgrade or a release to those that may have the lease.
    pub(super) fn begin_round(
        &mut self,
        call: Option<Call>,
        terms: Arc<Terms>,
        ask: Ask,
        cx: &mut LockContext,
    ) {
        self.serial_before_latest_round = cx.next_id();

        let ask_at = |node: usize| match ask {
            Ask::Renew { ttl, .. } => {
                // Send SESSION only where it is needed. A delayed renewal with it would bind the lease to a dead connection.
                let binds = !self.nodes[node].is_bound(self.lease.began);
                Some(Ask::Renew { ttl, binds, reclaim: None })
            }
            ask => self.nodes[node].may_exist().then_some(ask),
        };

        let voting = HolderRound::start(terms, ask_at, cx);
        self.rounds.push(Round { ask, call, fence: self.fence, voting });
    }

    /// Passes a node's answer to the round that waits for it, or else to the pending acquisition.
    pub(super) fn handle_answer(&mut self, ask: Ask, answer: Answer, cx: &mut LockContext) {
        self.update_node_lease(ask, &answer, cx);
        self.continue_reacquiring(ask, &answer, cx);

        match self.rounds.iter().position(|round| round.voting.awaits(answer.serial)) {
            Some(index) => self.count_vote(index, ask, answer, cx),
            None => self.step_acquisition(cx, |acquisition, cx| acquisition.answer(answer, cx)),
        }
    }

    /// Records what an answer shows about the lease at its node, even if no round waits for it any more.
    fn update_node_lease(&mut self, ask: Ask, answer: &Answer, cx: &LockContext) {
        let node = &mut self.nodes[answer.node];

        match (ask, &answer.vote) {
            (Ask::Take { .. } | Ask::Confirm { .. } | Ask::Renew { .. }, Vote::Granted(_)) => {
                node.record_grant(answer);
                if self.holds.count > 0 {
                    node.record_extension(answer);
                }
                if self.terms.binds(ask) {
                    node.bind(answer.asked);
                }
            }
            (Ask::Take { .. } | Ask::Confirm { .. }, vote) if cx.node_count() > 1 => {
                node.record_failed_request(vote, cx.now);
            }
            _ => {}
        }
    }

    /// Counts a vote in the round with this index, and finishes the round if the vote decides it.
    fn count_vote(&mut self, index: usize, ask: Ask, mut answer: Answer, cx: &mut LockContext) {
        let reclaim_token = self.may_reclaim(cx.now).then_some(self.fence);
        let round = &mut self.rounds[index];

        // A node renews a lease in any mode. If it may have only a shared one, it does not protect an exclusive lock.
        if let (Ask::Renew { .. }, Vote::Granted(token)) = (ask, &answer.vote) {
            let node = &mut self.nodes[answer.node];
            node.check_renewed_token(*token, round.fence);
            if node.may_have_wrong_mode() {
                answer.vote = Vote::Refused;
            }
        }

        let known_without_lease = round.voting.nodes_without_the_lease();
        if let Some(result) = round.voting.answer(ask, answer, reclaim_token, cx) {
            let call = round.call;
            let started = round.voting.started;
            self.finish_round(call, ask, started, result, cx);
        }

        // Reacquire the lock at each node as soon as we learn that it lacks the lease. The last vote may take long.
        if matches!(ask, Ask::Renew { .. }) && self.is_held() && self.can_request_hold() {
            for node in self.rounds[index].voting.nodes_without_the_lease() {
                if !known_without_lease.contains(&node) {
                    self.reacquire(node, cx);
                }
            }
        }

        if self.rounds[index].voting.is_complete() {
            self.rounds.remove(index);
        }
    }

    /// Applies the result of a round that began at `started`, and gives it to the caller.
    pub(super) fn finish_round(
        &mut self,
        call: Option<Call>,
        ask: Ask,
        started: Moment,
        mut result: Result<(), Error>,
        cx: &mut LockContext,
    ) {
        // A loss is final, whatever the nodes say afterwards.
        if let Some(reason) = &self.lost {
            result = Err(Error::Lost(reason.clone()));
        }

        match (ask, &result) {
            (Ask::Release, _) if self.holds.count == 0 => self.report_last_release(&result, cx),
            (_, Err(Error::Lost(reason))) => self.lose(reason.clone(), cx),
            (Ask::Renew { ttl, .. }, Ok(())) => self.apply_renewal(ttl, started),
            (Ask::Renew { .. }, Err(error)) => self.retry_renewal_soon(error, cx),
            _ => {}
        }

        cx.report(Report::Decided { terms: self.terms.clone(), ask, result: result.clone() });
        if let Some(call) = call {
            cx.finish_call(call, result);
        }
    }

    /// Tells the metrics how the lock has ended.
    fn report_last_release(&mut self, result: &Result<(), Error>, cx: &mut LockContext) {
        match result {
            Err(Error::Lost(_)) => self.metrics.report_ending(Ending::Lost, cx),
            Err(Error::NoQuorum { votes } | Error::Rejected { votes }) => {
                self.metrics.report_failed_release(&self.terms, votes, self.lease.valid_until, cx);
            }
            _ => self.metrics.report_ending(Ending::Released, cx),
        }
    }
}
