//! The errors of lock operations, and the reasons for a lost lock.

use std::fmt;
use std::time::Duration;

use crate::votes::Votes;

/// The reason why a lock was not acquired, renewed or released.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Somebody else holds the lock: enough nodes answered, and no majority granted.
    #[error("the lock is held by another owner ({votes})")]
    Refused {
        /// The answer of each node.
        votes: Votes,
    },
    /// The time limit has passed while somebody else had the lock.
    #[error("the lock was not granted within {waited:?} ({votes})")]
    TimedOut {
        /// How long the request waited, in whole milliseconds.
        waited: Duration,
        /// The votes of the last round.
        votes: Votes,
    },
    /// Too few nodes could serve the request. They are unreachable, out of memory, read-only, without their replicas,
    /// or in quarantine. This says nothing about other holders.
    #[error("no majority of the nodes could be reached ({})", votes.describe_failures())]
    NoQuorum {
        /// The answer of each node.
        votes: Votes,
    },
    /// The nodes reject the request, and retrying can't help. Typical causes are a wrong argument or password, a key of
    /// another type, a missing ACL permission, or a server without the module.
    #[error("the request was rejected ({votes})")]
    Rejected {
        /// The answer of each node, with its error message.
        votes: Votes,
    },
    /// The TTL is too short for the time that the nodes took to answer. Whatever they granted has been released.
    #[error(
        "a ttl of {ttl:?} is too short: {spent:?} of waiting and the allowance for clock drift use it up"
    )]
    TooSlow {
        /// The requested TTL.
        ttl: Duration,
        /// The time from before the first request to the last vote.
        spent: Duration,
    },
    /// The owner that you have set already holds this lock. Use a reentrant request to nest holds.
    #[error("this owner holds the lock already, with fence {fence}. Use a reentrant request to nest")]
    Held {
        /// The fencing token of the existing hold.
        fence: u64,
    },
    /// The wait would have closed a cycle of owners that wait for one another.
    #[error("deadlock: {0}")]
    Deadlock(String),
    /// The same owner asked for the same lock from elsewhere, and that newer request took over the position in the queue.
    #[error("replaced: {0}")]
    Replaced(String),
    /// The lock is no longer held.
    #[error("the lock is lost: {0}")]
    Lost(LossReason),
    /// The lock was lost in the middle of a pipeline of guarded commands.
    #[error("the lock is lost: {reason}; the first {ran} of the guarded commands ran, the others did not")]
    LostMidway {
        /// The number of commands that have run. They are the first ones.
        ran: usize,
        /// Why the lock was lost.
        reason: LossReason,
    },
    /// `Locker::close` was called while the request waited. The request has left the queue.
    #[error("the locker was closed while the request waited")]
    Closed,
    /// The request or the configuration is wrong; no server was asked.
    #[error("{0}")]
    Configuration(String),
}

impl Error {
    pub(crate) fn not_held() -> Self {
        Self::Configuration("the lock is not held: it has not been granted yet, or has been released".into())
    }

    /// Returns whether the same request may succeed later.
    ///
    /// That is true after contention, an outage, slow answers, a deadlock or a lost lock. It is false if the request
    /// itself is wrong, or if a part of it has already run.
    ///
    /// ```
    /// # use redislock_engine::{Error, LossReason};
    /// assert!(Error::Lost(LossReason::Lapsed).is_retryable());
    /// assert!(!Error::Configuration("no nodes".into()).is_retryable());
    /// ```
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused { .. }
            | Self::TimedOut { .. }
            | Self::NoQuorum { .. }
            | Self::TooSlow { .. }
            | Self::Deadlock(_)
            | Self::Lost(_) => true,
            // Of several commands some ran already, and would run again.
            Self::LostMidway { .. }
            | Self::Held { .. }
            | Self::Replaced(_)
            | Self::Closed
            | Self::Rejected { .. }
            | Self::Configuration(_) => false,
        }
    }
}

/// Why a held lock was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossReason {
    /// The lease expired, because it was not renewed by a majority in time.
    Lapsed,
    /// A majority is no longer possible, because too many nodes say that this owner does not hold the lock. It was
    /// broken or deleted, has expired there, or was lost in a restart or failover.
    Taken {
        /// The answer of each node.
        votes: Votes,
    },
    /// The lock has been held for its `max_hold`.
    MaxHold,
    /// The connections that the lock was bound to have ended, or were silent for so long that the servers may have
    /// closed them.
    SessionEnded,
    /// This process has inherited the guard by a fork. Its parent holds the lock.
    Forked,
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lapsed => f.write_str("its lease expired before it was renewed"),
            Self::Taken { votes } => write!(f, "the nodes say that this owner no longer holds it ({votes})"),
            Self::MaxHold => f.write_str("the maximum hold was reached"),
            Self::SessionEnded => f.write_str("the connection that it was bound to has ended"),
            Self::Forked => f.write_str("it belongs to the process from which this one was forked"),
        }
    }
}
