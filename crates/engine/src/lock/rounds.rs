//! The holder's rounds. A renewal, a downgrade or a release goes to all nodes, and is decided by a majority.

use std::sync::Arc;

use super::context::LockContext;
use super::{Lock, Round};
use crate::context::{Answer, Id};
use crate::error::Error;
use crate::events::{Call, Ending, Report};
use crate::renewal::HolderRound;
use crate::terms::{Ask, Terms};
use crate::time::Moment;
use crate::votes::Vote;

impl Lock {
    /// Whether this question is the holder's release of its last hold.
    pub(crate) fn is_last_release(&self, serial: Id) -> bool {
        let is_release = |round: &Round| round.ask == Ask::Release && round.voting.awaits(serial);
        self.holds.count == 0 && serial > self.last_round && self.rounds.iter().any(is_release)
    }

    pub(super) fn begin_round(
        &mut self,
        call: Option<Call>,
        terms: Arc<Terms>,
        ask: Ask,
        cx: &mut LockContext,
    ) {
        self.last_round = cx.next_id();

        let ask_at = |node: usize| match ask {
            Ask::Renew { ttl, .. } => {
                // SESSION goes only where it is needed: in a late renewal it would bind the lease to a broken connection.
                let binds = !self.nodes[node].is_bound(self.lease.began);
                Some(Ask::Renew { ttl, binds, reclaim: None })
            }
            ask => self.nodes[node].may_exist().then_some(ask),
        };

        let voting = HolderRound::start(terms, ask_at, cx);
        self.rounds.push(Round { ask, call, fence: self.fence, voting });
    }

    pub(super) fn answered(&mut self, ask: Ask, answer: Answer, cx: &mut LockContext) {
        let node = &mut self.nodes[answer.node];
        match (ask, &answer.vote) {
            (Ask::Take { .. } | Ask::Confirm { .. } | Ask::Renew { .. }, Vote::Granted(_)) => {
                node.granted(&answer, self.terms.binds(ask), self.holds.count > 0);
            }
            (Ask::Take { .. } | Ask::Confirm { .. }, vote) if cx.names.len() > 1 => {
                node.not_granted(vote, cx.now)
            }
            _ => {}
        }
        self.continue_win_back(ask, &answer, cx);

        match self.rounds.iter().position(|round| round.voting.awaits(answer.serial)) {
            Some(index) => self.count_vote(index, ask, answer, cx),
            None => self.advance(cx, |acquisition, cx| acquisition.answer(answer, cx)),
        }
    }

    fn count_vote(&mut self, index: usize, ask: Ask, mut answer: Answer, cx: &mut LockContext) {
        let reclaim_token = self.may_reclaim(cx.now).then_some(self.fence);
        let round = &mut self.rounds[index];

        if let (Ask::Renew { .. }, Vote::Granted(token)) = (ask, &answer.vote)
            && !self.nodes[answer.node].check_renewal(*token, round.fence)
        {
            answer.vote = Vote::Refused;
        }

        let asked_already = round.voting.nodes_without_the_lease();
        if let Some(result) = round.voting.answer(ask, answer, reclaim_token, cx) {
            let (call, started) = (round.call, round.voting.started);
            self.decide(call, ask, started, result, cx);
        }

        // This does not wait for the end of the round, because another node may hang.
        if !ask.gives_back() && self.is_held() && self.can_nest() {
            for node in self.rounds[index].voting.nodes_without_the_lease() {
                if !asked_already.contains(&node) {
                    self.win_back(node, cx);
                }
            }
        }

        if self.rounds[index].voting.is_complete() {
            self.rounds.remove(index);
        }
    }

    pub(super) fn decide(
        &mut self,
        call: Option<Call>,
        ask: Ask,
        started: Moment,
        result: Result<(), Error>,
        cx: &mut LockContext,
    ) {
        let result = self.lost.clone().map_or(result, |reason| Err(Error::Lost(reason)));
        match (ask, &result) {
            (Ask::Release, Err(Error::Lost(_))) if self.holds.count == 0 => {
                self.metrics.report_ending(Ending::Lost, cx)
            }
            (Ask::Release, Err(Error::NoQuorum { votes } | Error::Rejected { votes }))
                if self.holds.count == 0 =>
            {
                self.metrics.report_failed_release(&self.terms, votes, self.lease.valid_until, cx);
            }
            (Ask::Release, _) if self.holds.count == 0 => self.metrics.report_ending(Ending::Released, cx),
            (_, Err(Error::Lost(reason))) => self.lose(reason.clone(), cx),
            (Ask::Renew { ttl, .. }, Ok(())) => {
                self.metrics.note_renewal();
                self.renewals.is_unconfirmed = false;
                Arc::make_mut(&mut self.terms).ttl = ttl;
                self.lease.prolong(ttl, started);
            }
            (Ask::Renew { .. }, Err(error)) => self.renewal_failed(error, cx),
            _ => {}
        }

        cx.report(Report::Decided { terms: self.terms.clone(), ask, result: result.clone() });
        if let Some(call) = call {
            cx.done(call, result);
        }
    }
}
