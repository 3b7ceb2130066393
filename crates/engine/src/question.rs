//! The messages between a lock's state machine and one node, without their encoding as commands and replies.
//!
//! A [`Question`] asks a node to perform one operation, an [`Ask`], on one lock. It gets exactly one [`Answer`], which
//! has the same serial number, and contains the node's [`Vote`].

use std::sync::Arc;
use std::time::Duration;

use crate::terms::{Replicas, Terms};
use crate::time::Moment;
use crate::votes::Vote;

/// A number from [`Context::next_id`](crate::Context::next_id). They start at 1, so zero can stand for "none".
pub type Id = u64;

/// The operation that a node is asked to perform on one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Take the lock, without waiting: `LOCK.ACQUIRE`, or `LOCK.REENTER` for a numbered hold.
    Take {
        /// A fencing token to raise the granted one to, in the same round trip.
        propose: Option<u64>,
    },
    /// Wait in the queue: as `Take`, with `WAIT`.
    Queue {
        /// The lease to ask for.
        ttl: Duration,
        /// The lease to ask for if the request blocks its connection, because the node offers no mailbox.
        blocking_ttl: Duration,
        /// The longest wait in milliseconds, or 0 for no limit.
        timeout: u64,
    },
    /// As `Take`, where the owner holds the lock already: `LOCK.RENEW`.
    Confirm {
        /// As for `Take`.
        propose: Option<u64>,
    },
    /// Restart the lease: `LOCK.RENEW`.
    Renew {
        /// Its new length.
        ttl: Duration,
        /// Whether to bind it to this connection.
        binds: bool,
        /// The token of the lease, for a node in quarantine.
        reclaim: Option<u64>,
    },
    /// Raise the token of this owner's lease: `LOCK.FENCE`.
    Raise {
        /// The lowest token that it may have afterwards.
        to: u64,
    },
    /// Make an exclusive hold a shared one: `LOCK.DOWNGRADE`.
    Downgrade,
    /// Release what this owner holds, and end its wait: `LOCK.RELEASE`.
    Release,
    /// Check that the node responds: `PING`.
    Ping,
    /// Any command whose reply is not a vote, such as `LOCK.INFO`.
    Other,
}

impl Ask {
    /// A renewal without options.
    pub fn renew(ttl: Duration) -> Self {
        Self::Renew { ttl, binds: false, reclaim: None }
    }

    pub(crate) fn proposed_token(self) -> Option<u64> {
        match self {
            Self::Take { propose } | Self::Confirm { propose } => propose,
            _ => None,
        }
    }

    /// Returns whether this is a release or a downgrade. Both are idempotent, so a driver may resend them.
    pub fn gives_back(self) -> bool {
        matches!(self, Self::Release | Self::Downgrade)
    }
}

/// What the driver has to ask one node. It gets exactly one [`Answer`].
#[derive(Clone, Debug)]
pub struct Question {
    /// The index of the node in [`Context::names`](crate::Context::names).
    pub node: usize,
    /// The number that the answer must have.
    pub serial: Id,
    /// The lock that it is about.
    pub terms: Arc<Terms>,
    /// What the node has to do.
    pub ask: Ask,
    /// When the question was made.
    pub asked: Moment,
    /// The timeout for the reply, after which the driver answers [`Vote::Unreachable`]. A queued request has none.
    pub limit: Duration,
    /// Until this moment the driver retries, rather than report a transient failure. It is later than `asked` only for
    /// a holder's release.
    pub retry_until: Moment,
    /// For a release: whether the owner may still be in the queue.
    pub ends_wait: bool,
    /// For a release: the serial of the only request that can have taken the lock. If the driver has not sent that
    /// request yet, it need not send either.
    pub undoes: Option<Id>,
}

/// The result of a [`Question`].
#[derive(Clone, Debug)]
pub struct Answer {
    /// As in the question.
    pub node: usize,
    /// As in the question.
    pub serial: Id,
    /// As in the question.
    pub asked: Moment,
    /// What the node has said, or why it has said nothing.
    pub vote: Vote,
    /// How often the request was written to a connection. Each copy may have reached the node, or may yet.
    pub sent: u32,
    /// For a wait: a moment from which a granted lease lasts for its TTL, if the server has told.
    pub lease_start: Option<Moment>,
}

impl Answer {
    /// The answer to a question that was sent once.
    pub fn to(question: &Question, vote: Vote) -> Self {
        let Question { node, serial, asked, .. } = *question;
        Self { node, serial, asked, vote, sent: 1, lease_start: None }
    }
}

/// Which of a lock's options apply to which operations.
#[doc(hidden)]
impl Terms {
    /// Returns whether the command has the option `SESSION`, which binds the lease to its connection. A wait never has:
    /// the renewal after its grant binds the lease.
    pub fn binds(&self, ask: Ask) -> bool {
        self.session && matches!(ask, Ask::Take { .. } | Ask::Confirm { .. } | Ask::Renew { binds: true, .. })
    }

    /// Returns whether the command would also bind an existing lease of this owner. Only a plain `LOCK.ACQUIRE` would
    /// not, because it fails with `HELD`.
    pub fn moves_binding(&self, ask: Ask) -> bool {
        self.binds(ask) && (self.is_reentrant() || !matches!(ask, Ask::Take { .. }))
    }

    /// The replicas that this request has to wait for.
    pub fn replicas_for(&self, ask: Ask) -> Option<Replicas> {
        self.replicas.filter(|_| matches!(ask, Ask::Take { .. } | Ask::Confirm { .. } | Ask::Raise { .. }))
    }
}
