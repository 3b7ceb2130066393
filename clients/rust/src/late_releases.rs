//! Decides what to report about a lock whose release has failed, and is retried in the background.
//!
//! Each grant is reported with one [`Ending`]: released, expired or lost. When a release fails, that is not known yet.
//! If a retry reaches enough nodes before the lease ends, the lock was released. Otherwise it has expired or is lost.
//! A single server is one node. With Redlock there are several, and a release needs a quorum of them.
//!
//! This file sends nothing. It only watches the replies and the time.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;

use redislock_engine::{
    Ask, Delivery, Ending, LossReason, Moment, OwnerId, Question, Terms, Vote, Votes, vote,
};

/// The releases that are still being retried.
///
/// After an outage, there can be one for every lock of the program. So they are indexed, and no method scans them.
#[derive(Default)]
pub(crate) struct LateReleases {
    /// Sorted by the end of the lease.
    pending: BTreeMap<Expiry, LateRelease>,
    /// An index of `pending`. A program that reuses an owner can have several releases for the same holder.
    by_holder: BTreeSet<(Holder, Expiry)>,
    /// The latest [`Expiry::number`].
    last_number: u64,
}

/// When a lease ends. It also identifies the release of that lease.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Expiry {
    lease_ends: Moment,
    /// Distinguishes leases that end at the same moment.
    number: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    owner: OwnerId,
    keys: Arc<[Vec<u8>]>,
}

impl Holder {
    fn of(terms: &Terms) -> Self {
        Self { owner: terms.owner.clone(), keys: terms.keys.clone() }
    }
}

struct LateRelease {
    /// The keys, the owner and the options of the lock.
    terms: Arc<Terms>,
    /// The indexes of the nodes that have run the release.
    released_nodes: BTreeSet<usize>,
    /// How many nodes must run it.
    quorum: usize,
}

impl LateReleases {
    /// Begins to watch a release that has failed. `votes` has each node's result of the failed attempt.
    pub(crate) fn add(&mut self, terms: Arc<Terms>, votes: &Votes, lease_ends: Moment) {
        let nodes = 0..votes.iter().count();
        let released_nodes = nodes.filter(|node| votes.get(*node).is_some_and(has_released)).collect();

        self.last_number += 1;
        let expiry = Expiry { lease_ends, number: self.last_number };

        self.by_holder.insert((Holder::of(&terms), expiry));
        self.pending.insert(expiry, LateRelease { terms, released_nodes, quorum: votes.quorum() });
    }

    /// Takes note of a node's answer (`delivery`) to a request (`question`). Returns [`Ending::Released`] if a pending
    /// release has now reached its quorum. Answers to all other requests are ignored.
    pub(crate) fn handle_answer(&mut self, question: &Question, delivery: &Delivery) -> Option<Ending> {
        let Question { node, ask: Ask::Release, terms, .. } = question else { return None };
        let replies = delivery.replies.as_ref().ok()?;

        // The release of an inner hold of a reentrant lock does not end the lease.
        if terms.is_nested() {
            return None;
        }

        let expiry = self.earliest_of(terms)?;
        let late = self.pending.get_mut(&expiry)?;

        if has_released(&vote(terms, Ask::Release, replies)) {
            late.released_nodes.insert(*node);
        }
        if late.released_nodes.len() < late.quorum {
            return None;
        }

        self.remove(expiry);
        Some(Ending::Released)
    }

    /// When [`Self::expire`] must be called next.
    pub(crate) fn next_expiry(&self) -> Moment {
        self.pending.keys().next().map_or(Moment::NEVER, |expiry| expiry.lease_ends)
    }

    /// Removes the releases whose leases have ended by `now`, and yields an ending for each: lost if the lease was
    /// renewed automatically, and otherwise expired.
    pub(crate) fn expire(&mut self, now: Moment) -> impl Iterator<Item = Ending> {
        iter::from_fn(move || {
            let expiry = *self.pending.keys().next().filter(|expiry| expiry.lease_ends <= now)?;
            let late = self.remove(expiry)?;

            Some(Ending::of_loss(&LossReason::Lapsed, &late.terms))
        })
    }

    /// Finds the pending release of this owner and these keys. Of several, it is the one whose lease ends first.
    fn earliest_of(&self, terms: &Terms) -> Option<Expiry> {
        let (holder, expiry) = self.by_holder.range((Holder::of(terms), Expiry::default())..).next()?;
        (*holder == Holder::of(terms)).then_some(*expiry)
    }

    fn remove(&mut self, expiry: Expiry) -> Option<LateRelease> {
        let late = self.pending.remove(&expiry)?;
        self.by_holder.remove(&(Holder::of(&late.terms), expiry));

        Some(late)
    }
}

/// Whether a node's reply shows that it has run the release. `Granted` means that it has just released the lock.
/// `Refused` means that the owner did not hold it. That counts, too, since an earlier attempt may have released it.
fn has_released(vote: &Vote) -> bool {
    matches!(vote, Vote::Granted(_) | Vote::Refused)
}
