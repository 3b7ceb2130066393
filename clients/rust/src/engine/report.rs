//! What goes to `tracing` and `metrics`. The driver tells it outside its mutex, since a logger may block.

use std::sync::Arc;
use std::time::Duration;

use metrics::{counter, gauge, histogram};
use tracing::{debug, warn};

use crate::error::{Error, LossReason};
use crate::terms::{Ask, Terms};
use crate::votes::Vote;

#[derive(Clone, Debug)]
pub(crate) enum Report {
    Granted,
    /// The lock with this fence.
    Lost(Arc<Terms>, u64, LossReason),
    /// The lock was held for so long.
    Ended(Arc<Terms>, Duration),
    Verdict(Ask, Result<(), Error>),
    HeldBack,
    ConnectionLost(String, Vote),
    NoConnection(String, Vote),
}

impl Report {
    pub(crate) fn tell(self) {
        let failure = |error| if matches!(error, Error::Lost(_)) { "lost" } else { "failed" };
        match self {
            Self::Granted => gauge!("redislock_held").increment(1),
            Self::Lost(terms, fence, reason) => {
                counter!("redislock_lost_total", "reason" => reason.label()).increment(1);
                warn!(key = terms.name(), owner = %terms.owner, fence, %reason, "lock lost");
            }
            Self::Ended(terms, held) => {
                debug!(key = terms.name(), owner = %terms.owner, "lock no longer held");
                gauge!("redislock_held").decrement(1);
                histogram!("redislock_held_seconds").record(held);
            }
            Self::Verdict(Ask::Renew { .. }, verdict) => {
                let error = verdict.err().inspect(|error| debug!(%error, "not renewed"));
                counter!("redislock_renewals_total", "outcome" => error.map_or("renewed", failure))
                    .increment(1);
            }
            Self::Verdict(Ask::Release, verdict) => {
                let outcome = verdict.err().map_or("released", failure);
                counter!("redislock_releases_total", "outcome" => outcome).increment(1);
            }
            Self::Verdict(..) => {}
            Self::HeldBack => {
                counter!("redislock_waits_held_back_total").increment(1);
                warn!("the locker's limit of waiting requests is reached: this one waits for another to end");
            }
            Self::ConnectionLost(node, why) => debug!(node, %why, "connection lost"),
            Self::NoConnection(node, why) => warn!(node, %why, "no connection"),
        }
    }
}
