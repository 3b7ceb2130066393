//! Runs a holder's renewals, downgrades and releases, and applies their results to the lock.
//!
//! Each is a *round*: it goes to all nodes, and a [`HolderRound`] counts their votes. The caller gets the result as soon
//! as a majority has decided it. But the round is kept until all nodes have answered, because a late answer can still
//! show that a node lacks the lease. So several rounds can be open at once.
//!
//! A renewal can lead to two repairs:
//!
//! * *Reacquiring*: a majority has renewed, but one node lacks the lease. We take the lock there again.
//! * *Reclaiming*: the only node is in quarantine, and won't renew. We assert with `RECLAIM` that our lease is valid.
//!
//! All answers for a lock enter at [`Lock::handle_answer`], which passes on those that belong to an acquisition.

use std::sync::Arc;

use super::Lock;
use super::context::LockContext;
use super::state::Round;
use crate::error::Error;
use crate::events::{Call, Ending, Report};
use crate::holder_round::HolderRound;
use crate::question::{Answer, Ask, Id};
use crate::terms::Terms;
use crate::votes::Vote;

impl Lock {
    /// Returns whether the question with this serial releases the last hold.
    pub(crate) fn is_last_release(&self, serial: Id) -> bool {
        let is_release = |round: &Round| round.ask == Ask::Release && round.voting.awaits(serial);

        // The release of an inner hold may still be open, in an earlier round.
        self.holds.count == 0 && self.is_of_latest_round(serial) && self.rounds.iter().any(is_release)
    }

    /// Serials only rise, so a round's questions are above the serial that was drawn when it began.
    fn is_of_latest_round(&self, serial: Id) -> bool {
        serial > self.serial_before_latest_round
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
    ///
    /// `ask` is what this node was asked. It can differ from the round's `ask` in a renewal's `binds` and `reclaim`.
    pub(super) fn handle_answer(&mut self, ask: Ask, answer: Answer, cx: &mut LockContext) {
        // Record the real answer first: the node has a lease that needs a release, even if its grant is then counted as
        // a refusal. Recording a renewal never clears a doubt about the lease's mode.
        self.update_node_lease(ask, &answer, cx);
        self.continue_reacquiring(ask, &answer, cx);

        match self.rounds.iter().position(|round| round.voting.awaits(answer.serial)) {
            Some(index) => self.handle_round_answer(index, ask, answer, cx),
            None => self.step_acquisition(cx, |acquisition, cx| acquisition.answer(answer, cx)),
        }
    }

    /// Records what an answer shows about the lease at its node, even if no round waits for it any more.
    fn update_node_lease(&mut self, ask: Ask, answer: &Answer, cx: &LockContext) {
        let node = &mut self.nodes[answer.node];

        match (ask, &answer.vote) {
            (Ask::Take { .. } | Ask::Confirm { .. } | Ask::Renew { .. }, Vote::Granted(_)) => {
                // Any grant ends the retries at this node.
                node.record_grant(answer);
                // Only a holder notes that the lease exists. A first acquisition may still release this grant.
                if self.holds.count > 0 {
                    node.record_grant_while_held(answer);
                }
                if self.terms.binds(ask) {
                    node.bind(answer.asked);
                }
            }
            // We may hold the lock through the other nodes, and then have to reacquire it at this one.
            (Ask::Take { .. } | Ask::Confirm { .. }, vote) if cx.node_count() > 1 => {
                node.record_failed_request(vote, cx.now);
            }
            _ => {}
        }
    }

    /// Handles an answer that the round with this index waits for, and forgets the round after its last answer.
    fn handle_round_answer(&mut self, index: usize, ask: Ask, answer: Answer, cx: &mut LockContext) {
        match ask {
            Ask::Renew { .. } => self.handle_renewal_answer(index, ask, answer, cx),
            _ => self.count_vote(index, ask, answer, cx),
        }

        // Rounds are removed only here, so `index` is still valid.
        if self.rounds[index].voting.is_complete() {
            self.rounds.remove(index);
        }
    }

    /// Counts a renewal's vote, and reacquires the lock at the nodes that turn out to lack the lease.
    fn handle_renewal_answer(&mut self, index: usize, ask: Ask, mut answer: Answer, cx: &mut LockContext) {
        // An upgrade may have raised `self.fence` since the round began. A node that has renewed before that upgrade
        // rightly replies with the older token, so compare with the round's.
        self.refuse_if_mode_may_be_wrong(&mut answer, self.rounds[index].fence);

        // This list is empty until a majority has renewed, so one vote can add several nodes to it.
        let missing_before = self.rounds[index].voting.nodes_without_the_lease();
        self.count_vote(index, ask, answer, cx);
        self.reacquire_where_newly_missing(index, &missing_before, cx);
    }

    /// Counts a vote, and finishes the round if the vote decides it.
    fn count_vote(&mut self, index: usize, ask: Ask, answer: Answer, cx: &mut LockContext) {
        // The round reclaims the lease only if it gets a token. That is a new command, so it names the current one.
        let reclaim_token = self.may_reclaim().then_some(self.fence);
        let round = &mut self.rounds[index];

        let call = round.call;
        let Some(result) = round.voting.answer(ask, answer, reclaim_token, cx) else { return };

        if let (Ask::Renew { ttl, .. }, Ok(())) = (ask, &result)
            && self.lost.is_none()
        {
            self.apply_renewal(ttl, index);
        }
        self.finish_round(call, ask, result, cx);
    }

    /// Turns a renewal's grant into a refusal if the node may have only a shared lease for our exclusive lock.
    ///
    /// Suppose that we hold a shared lock with the token 5, and upgrade it to an exclusive one with the token 9. A node
    /// then restarts from older data, and has the shared lease again. It renews that, because a renewal names no mode.
    /// But it also admits other readers, so it must not count for our majority. Its reply shows this: 5 instead of 9.
    ///
    /// A node that never granted the upgrade was marked as doubtful when the upgrade ended, and is refused here, too.
    fn refuse_if_mode_may_be_wrong(&mut self, answer: &mut Answer, lock_token: u64) {
        let Vote::Granted(token) = answer.vote else { return };
        let node = &mut self.nodes[answer.node];

        node.distrust_if_token_fell(token, lock_token);
        if node.may_have_wrong_mode() {
            answer.vote = Vote::Refused;
        }
    }

    /// Reacquires the lock at each node as soon as this round shows that it lacks the lease. The last vote may take long.
    fn reacquire_where_newly_missing(
        &mut self,
        index: usize,
        missing_before: &[usize],
        cx: &mut LockContext,
    ) {
        // Reacquiring sends the hold count and the TTL, so neither may be changing.
        if !self.is_held() || !self.can_request_hold() {
            return;
        }

        for node in self.rounds[index].voting.nodes_without_the_lease() {
            if !missing_before.contains(&node) {
                self.reacquire(node, cx);
            }
        }
    }

    /// Reacts to a round that has failed or ended the lock, and gives the caller its result.
    pub(super) fn finish_round(
        &mut self,
        call: Option<Call>,
        ask: Ask,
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
