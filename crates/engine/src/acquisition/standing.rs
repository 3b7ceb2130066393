//! Tracks what the owner may have at one node during an acquisition.
//!
//! A node may grant a request whose reply is lost. The acquisition must remember that possibility, so that it releases
//! the lock there if it fails, and does not mistake its own lease for somebody else's.

use crate::question::{Answer, Id};
use crate::terms::Terms;
use crate::votes::Vote;

/// What the owner may have at a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// No lease, and no position in the queue.
    Nothing,
    /// One request has had no reply. The node may have granted it, or may yet.
    Asked,
    /// The outcome of an earlier request or release will never be known, so the owner may have a lease.
    Unsure,
    /// A lease.
    Held,
    /// A release has had no reply. Until it has, we must not request the lock there for this owner: the release could
    /// arrive after the new grant, and end it unnoticed.
    Leaving,
}

/// The state of an acquisition at one node.
#[derive(Clone, Debug)]
pub struct Standing {
    /// What the owner may have there.
    pub at: At,
    /// The serial of the pending question. Answers to other questions are ignored.
    pub awaited: Option<Id>,
    /// Whether the owner may be in the node's queue.
    pub(super) has_queued: bool,
    pub(super) pending_raise: Option<TokenRaise>,
    /// The lowest token that the node has refused to record, because it is too far ahead of the node's clock.
    pub(super) lowest_refused_token: u64,
}

/// A `LOCK.FENCE` command, which raises the token that a node has granted.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenRaise {
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Standing {
    pub(super) fn new(at: At) -> Self {
        Self { at, awaited: None, has_queued: false, pending_raise: None, lowest_refused_token: u64::MAX }
    }

    /// Returns whether the node is known to have a lease of ours.
    pub(super) fn has_lease(&self) -> bool {
        self.at == At::Held
    }

    /// Returns whether the node has a lease of ours, or may have one because a reply is missing.
    pub(super) fn may_have_lease(&self) -> bool {
        self.at != At::Nothing
    }

    /// Updates what the owner may have, after the node has answered a request for the lock.
    pub(super) fn record_answer(&mut self, answer: &Answer, terms: &Terms) {
        self.at = match (&answer.vote, self.at) {
            (Vote::Granted(_), _) => At::Held,
            (Vote::Refused, _) => At::Nothing,

            // Nobody else uses a generated owner, so the lease comes from one of our earlier requests.
            (Vote::Held(_), _) if terms.has_generated_owner() => At::Held,
            (Vote::Held(_), At::Unsure) => At::Unsure,
            // The lease belongs to another user of this owner, so it is not ours to release.
            (Vote::Held(_), _) => At::Nothing,

            // An error neither grants a lease nor ends one.
            (Vote::Rejected(_), At::Held) => At::Held,
            (Vote::Rejected(_), _) => At::Nothing,

            // The only request never left this process.
            (Vote::Unreachable(_), At::Asked) if answer.sent == 0 => At::Nothing,
            (Vote::Unreachable(_), unchanged) => unchanged,
        };
    }
}
