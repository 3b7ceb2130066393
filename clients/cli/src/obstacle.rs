//! The states in which a server answers, but grants no lock to anybody.

use std::fmt;
use std::time::Duration;

use redislock_engine::{Cause, Vote};

use crate::format;

/// Why a server grants no locks. In each of these states, it may also not know who holds one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Quarantine { left: Duration },
    NoMajority,
    MayBeReplaced,
}

impl Obstacle {
    /// The state that a server's error shows, if it shows one.
    pub(crate) fn of(vote: &Vote) -> Option<Self> {
        match vote.cause()? {
            Cause::Quarantine { remaining } => Some(Self::Quarantine { left: remaining? }),
            Cause::NoMajority => Some(Self::NoMajority),
            Cause::Stopped => Some(Self::MayBeReplaced),
            _ => None,
        }
    }
}

/// A clause about the server, which begins with "it".
impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quarantine { left } => {
                let left = format::whole_seconds(*left);
                write!(f, "it is in quarantine for another {left}, because it may have lost locks")
            }
            Self::NoMajority => {
                f.write_str("it has no majority, because too few replicas answer or too many are connected")
            }
            Self::MayBeReplaced => f.write_str(
                "it is a stopped primary, because a replica may have replaced it \
                 (if its replicas and Sentinels are down for good, send it LOCK.QUARANTINE END)",
            ),
        }
    }
}
