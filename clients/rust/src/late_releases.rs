//! Locks whose release has failed, and goes on in the background. They count as released only when it has arrived.

use std::collections::BTreeSet;
use std::sync::Arc;

use redislock_redlock::{Ask, Delivery, Ending, LossReason, Moment, Question, Terms, Vote, Votes, vote};

#[derive(Default)]
pub(crate) struct LateReleases {
    /// Sorted by the ends of their leases.
    open: Vec<LateRelease>,
}

struct LateRelease {
    terms: Arc<Terms>,
    lease_ends: Moment,
    /// The nodes that have run it, and how many must.
    reached: BTreeSet<usize>,
    quorum: usize,
}

impl LateReleases {
    pub(crate) fn add(&mut self, terms: Arc<Terms>, votes: &Votes, lease_ends: Moment) {
        let nodes = 0..votes.iter().count();
        let reached = nodes.filter(|node| votes.get(*node).is_some_and(has_run)).collect();

        let position = self.open.partition_point(|other| other.lease_ends <= lease_ends);
        self.open.insert(position, LateRelease { terms, lease_ends, reached, quorum: votes.quorum() });
    }

    /// Takes any answer. Returns the ending of the lock whose release it completes.
    pub(crate) fn answered(&mut self, question: &Question, delivery: &Delivery) -> Option<Ending> {
        let Question { node, ask: Ask::Release, terms, .. } = question else { return None };
        let replies = delivery.replies.as_ref().ok().filter(|_| !terms.is_nested())?;

        let is_meant = |late: &LateRelease| late.terms.owner == terms.owner && late.terms.keys == terms.keys;
        let position = self.open.iter().position(is_meant)?;

        let late = &mut self.open[position];
        if has_run(&vote(terms, Ask::Release, replies)) {
            late.reached.insert(*node);
        }
        if late.reached.len() < late.quorum {
            return None;
        }

        self.open.remove(position);
        Some(Ending::Released)
    }

    pub(crate) fn wake_at(&self) -> Moment {
        self.open.first().map_or(Moment::NEVER, |late| late.lease_ends)
    }

    /// The endings of the locks whose leases have run out first.
    pub(crate) fn expire(&mut self, now: Moment) -> impl Iterator<Item = Ending> {
        let count = self.open.partition_point(|late| late.lease_ends <= now);
        self.open.drain(..count).map(|late| Ending::of_loss(&LossReason::Lapsed, &late.terms))
    }
}

/// A refusal counts, since an earlier copy of the release may have arrived.
fn has_run(vote: &Vote) -> bool {
    matches!(vote, Vote::Granted(_) | Vote::Refused)
}
