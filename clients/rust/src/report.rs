//! What goes to `tracing` and `metrics`. The engine only collects it, since a logger may block.

use std::sync::Arc;
use std::time::Duration;

use metrics::{counter, gauge, histogram};
use redislock_redlock::{Ask, Error, LossReason, Terms, Vote, Votes};
use tracing::{debug, info, warn};

#[derive(Clone, Debug)]
pub(crate) enum Report {
    Granted,
    /// The lock with this fence.
    Lost(Arc<Terms>, u64, LossReason),
    /// The lock was held for so long.
    Ended(Arc<Terms>, Duration),
    Verdict(Ask, Result<(), Error>),
    /// The first of a series of renewals has failed.
    NotRenewed(Arc<Terms>, Error),
    /// A request waits, since too few nodes are in reach.
    Outage(Arc<Terms>, Votes),
    HeldBack,
    /// The server offers no mailbox, for this reason.
    NoMailbox(String, String),
    UnknownIdleLimit(String),
    UnknownIdentity(String),
    Failover(String),
    ConnectionLost(String, Vote),
    NoConnection(String, Vote),
}

impl Report {
    pub(crate) fn tell(self) {
        let failure = |error| if matches!(error, Error::Lost(_)) { "lost" } else { "failed" };
        match self {
            Self::Granted => gauge!("redislock_held").increment(1),
            Self::Lost(terms, fence, reason) => {
                counter!("redislock_lost_total", "reason" => label(&reason)).increment(1);

                // It is a usual way to keep a job from running twice in a short time.
                if reason == LossReason::Lapsed && !terms.renews {
                    debug!(key = terms.name(), owner = %terms.owner.escape_ascii(), fence, "the fixed lease has expired");
                } else {
                    warn!(key = terms.name(), owner = %terms.owner.escape_ascii(), fence, %reason, "lock lost");
                }
            }
            Self::Ended(terms, held) => {
                debug!(key = terms.name(), owner = %terms.owner.escape_ascii(), "lock no longer held");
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
            Self::NotRenewed(terms, error) => {
                warn!(key = terms.name(), owner = %terms.owner.escape_ascii(), %error, "a renewal failed");
            }
            Self::Outage(terms, votes) => warn!(key = terms.name(), %votes, "a request waits for a server"),
            Self::NoMailbox(node, cause) => warn!(
                node,
                cause,
                "each waiter needs a connection of its own: LOCK.NEXT needs module 0.3.0, and the ACL right +lock.next"
            ),
            Self::UnknownIdleLimit(node) => warn!(
                node,
                "CONFIG GET timeout is refused: if that setting is below 10 s, a silent session may end unnoticed"
            ),
            Self::UnknownIdentity(node) => {
                warn!(node, "INFO gives no server id: a node listed twice will not be noticed");
            }
            Self::Failover(node) => info!(node, "the Sentinels name another primary"),
            Self::HeldBack => {
                counter!("redislock_waits_held_back_total").increment(1);
                warn!("the locker's limit of waiting requests is reached: this one waits for another to end");
            }
            Self::ConnectionLost(node, why) => debug!(node, %why, "connection lost"),
            Self::NoConnection(node, why) => warn!(node, %why, "no connection"),
        }
    }
}

fn label(reason: &LossReason) -> &'static str {
    match reason {
        LossReason::Lapsed => "lapsed",
        LossReason::MaxHold => "max_hold",
        LossReason::SessionEnded => "session_ended",
        _ => "taken",
    }
}
