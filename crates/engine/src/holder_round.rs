//! Decides a holder's renewal, downgrade or release by majority.
//!
//! The result comes as soon as it is certain, so a slow node does not delay it. A failure tells a lost lock, which the
//! nodes have refused, from an outage, after which the holder can retry.

use std::sync::Arc;

use crate::cause::Cause;
use crate::context::Context;
use crate::error::{Error, LossReason};
use crate::question::{Answer, Ask, Id};
use crate::terms::Terms;
use crate::time::Moment;
use crate::votes::{Vote, Votes};

/// A holder's question to all nodes. It succeeds as soon as a majority agrees.
#[derive(Debug)]
pub(crate) struct HolderRound {
    /// A renewed lease counts from this moment.
    pub(crate) started: Moment,
    terms: Arc<Terms>,
    awaited: Vec<Awaited>,
    votes: Votes,
    is_decided: bool,
}

/// A question of this round that has no answer yet.
#[derive(Debug, PartialEq)]
struct Awaited {
    node: usize,
    serial: Id,
}

impl HolderRound {
    /// Asks each node for the operation that `ask_at` returns. A node for which it returns `None` is skipped.
    pub(crate) fn start(terms: Arc<Terms>, ask_at: impl Fn(usize) -> Option<Ask>, cx: &mut Context) -> Self {
        // Waiters queue at the first node. Release it last, so that the next holder finds the other nodes free.
        let mut awaited = Vec::new();
        for node in cx.order().to_vec().into_iter().rev() {
            let Some(ask) = ask_at(node) else { continue };

            let mut question = cx.question(node, terms.clone(), ask);
            if ask == Ask::Release {
                question.retry_until = cx.now.after(cx.retry_for.min(terms.ttl));
            }
            awaited.push(Awaited { node, serial: question.serial });
            cx.questions.push(question);
        }

        Self { started: cx.now, terms, awaited, votes: cx.no_votes(), is_decided: false }
    }

    /// Whether the answer with this serial belongs to this round.
    pub(crate) fn awaits(&self, serial: Id) -> bool {
        self.awaited.iter().any(|awaited| awaited.serial == serial)
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.is_decided
    }

    pub(crate) fn has_granted(&self, node: usize) -> bool {
        self.votes.get(node).is_some_and(Vote::is_grant)
    }

    /// Whether all nodes have answered.
    pub(crate) fn is_complete(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Counts the answer to the question `ask`. Returns the result of the round, once, as soon as it is certain.
    /// A repeated answer is ignored, and so is the answer to a question of another round.
    ///
    /// A node in quarantine refuses a plain renewal. If the holder is sure that its lease has not ended, it passes its
    /// `token`, and the round reclaims the lease with it. That is not done over several nodes.
    pub(crate) fn answer(
        &mut self,
        ask: Ask,
        answer: Answer,
        token: Option<u64>,
        cx: &mut Context,
    ) -> Option<Result<(), Error>> {
        let Answer { node, serial, vote, sent, .. } = answer;
        let index = self.awaited.iter().position(|awaited| *awaited == Awaited { node, serial })?;
        self.awaited.swap_remove(index);

        let may_reclaim = token.is_some() && cx.node_count() == 1;
        if let Ask::Renew { ttl, reclaim: None, .. } = ask
            && may_reclaim
            && matches!(vote.cause(), Some(Cause::Quarantine { .. }))
        {
            self.votes.set(node, vote);
            let serial = cx.ask(node, &self.terms, Ask::Renew { ttl, binds: false, reclaim: token });
            self.awaited.push(Awaited { node, serial });
            return None;
        }

        let vote = Self::effective_vote(ask, vote, sent);
        self.votes.set(node, vote);

        let is_certain = self.votes.are_won() || self.votes.are_lost() || self.is_complete();
        if self.is_decided || !is_certain {
            return None;
        }
        self.is_decided = true;
        Some(self.result())
    }

    /// Translates the replies that mean something else to a holder than they seem to.
    fn effective_vote(ask: Ask, vote: Vote, times_sent: u32) -> Vote {
        const RELEASED: Vote = Vote::Granted(0);

        match (ask, vote.cause()) {
            // The release was resent, and its first copy has probably arrived.
            (Ask::Release, _) if times_sent > 1 && vote == Vote::Refused => RELEASED,
            // The node has missed a nested hold or its release. That is harmless, since the last release ends all holds.
            (Ask::Release, Some(Cause::WrongHoldCount)) => RELEASED,
            // Another value has replaced the lock, so it is lost.
            (_, Some(Cause::WrongType)) => Vote::Refused,
            _ => vote,
        }
    }

    /// Returns the nodes that lack the lease although a majority has renewed it. They have restarted without their
    /// data, or were unavailable. The holder should reacquire the lock there, before further nodes fail.
    pub(crate) fn nodes_without_the_lease(&self) -> Vec<usize> {
        if !self.votes.are_won() {
            return Vec::new();
        }

        let votes = self.votes.iter().enumerate();
        votes.filter(|(_, (_, vote))| *vote == Some(&Vote::Refused)).map(|(node, _)| node).collect()
    }

    fn result(&self) -> Result<(), Error> {
        let votes = &self.votes;
        if votes.are_won() {
            Ok(())
        } else if votes.are_blocked_by(|vote| *vote == Vote::Refused) {
            Err(Error::Lost(LossReason::Taken { votes: votes.clone() }))
        } else if votes.are_blocked_by(|vote| matches!(vote, Vote::Rejected(_))) {
            Err(Error::Rejected { votes: votes.clone() })
        } else {
            Err(Error::NoQuorum { votes: votes.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    /// Plays a renewal in which every node is in quarantine, and answers a reclaim with `reclaimed`.
    fn renew_in_quarantine(nodes: usize, token: Option<u64>, reclaimed: &Vote) -> Result<(), Error> {
        let mut cx = Context::new(vec![String::new(); nodes].into(), TTL, String::new(), [1; 32]);
        let mut round = HolderRound::start(Arc::default(), |_| Some(Ask::renew(TTL)), &mut cx);

        loop {
            let question = cx.questions.remove(0);
            let vote = match question.ask {
                Ask::Renew { reclaim: Some(7), .. } => reclaimed.clone(),
                _ => Vote::Unreachable("QUARANTINE 5000".into()),
            };
            if let Some(result) = round.answer(question.ask, Answer::to(&question, vote), token, &mut cx) {
                return result;
            }
        }
    }

    #[test]
    fn only_a_holder_that_is_sure_reclaims_and_only_at_a_single_node() {
        let granted = Vote::Granted(7);
        assert_eq!(renew_in_quarantine(1, Some(7), &granted), Ok(()));
        assert!(matches!(renew_in_quarantine(1, None, &granted), Err(Error::NoQuorum { .. })));
        assert!(matches!(renew_in_quarantine(3, Some(7), &granted), Err(Error::NoQuorum { .. })));
    }
}
