//! What goes to `tracing` and `metrics`. The dispatcher only collects it, since a logger may block.

use std::time::Duration;

use metrics::{counter, gauge, histogram};
use redislock_engine::{Ask, Ending, Error, LossReason, Report as LockReport, Terms, Vote};
use tracing::{debug, info, warn};

#[derive(Clone, Debug)]
pub(crate) enum Report {
    Lock(LockReport),
    /// A request waits for a connection from the pool.
    HeldBack,
    NoMailbox {
        server: String,
        cause: String,
    },
    UnknownIdleTimeout {
        server: String,
    },
    UnknownIdentity {
        server: String,
    },
    Failover {
        server: String,
    },
    ConnectionLost {
        server: String,
        why: Vote,
    },
    NoConnection {
        server: String,
        why: Vote,
    },
}

impl Report {
    pub(crate) fn tell(self) {
        match self {
            Self::Lock(report) => record_lock(report),
            Self::HeldBack => {
                counter!("redislock_waits_held_back_total").increment(1);
                warn!("max_waits is reached, so this request waits for a free connection");
            }
            Self::NoMailbox { server, cause } => warn!(
                node = server,
                cause,
                "LOCK.NEXT is unavailable, so each waiter needs a connection of its own. Grant the ACL permission +lock.next"
            ),
            Self::UnknownIdleTimeout { server } => warn!(
                node = server,
                "CONFIG GET timeout is refused. If that setting is below 10 s, a session may end unnoticed. Grant the ACL permission +config|get, or set timeout to 0"
            ),
            Self::UnknownIdentity { server } => {
                warn!(
                    node = server,
                    "INFO gives no server id, so a node that is listed twice will not be noticed. Grant the ACL permission +info"
                );
            }
            Self::Failover { server } => {
                info!(node = server, "the Sentinels name another primary, so the locker reconnects")
            }
            Self::ConnectionLost { server, why } => debug!(node = server, %why, "connection lost"),
            Self::NoConnection { server, why } => {
                warn!(node = server, %why, "no connection to this node could be made. The locker keeps trying")
            }
        }
    }
}

/// Counts a request that has ended with this error, or with a grant.
pub(crate) fn record_request(error: Option<&Error>, waited: Duration) {
    let (outcome, detail) = match error {
        None => ("granted", "granted"),
        Some(Error::Refused { .. }) => ("refused", "refused"),
        Some(Error::TimedOut { .. }) => ("refused", "timed_out"),
        Some(Error::NoQuorum { .. }) => ("failed", "no_quorum"),
        Some(Error::TooSlow { .. }) => ("failed", "too_slow"),
        Some(Error::Deadlock(_)) => ("failed", "deadlock"),
        Some(_) => ("failed", "error"),
    };

    // The application has ended such a request itself.
    if error != Some(&Error::Closed) {
        counter!("redislock_requests_total", "outcome" => outcome).increment(1);
    }
    counter!("redislock_acquisitions_total", "outcome" => detail).increment(1);
    histogram!("redislock_acquire_seconds", "outcome" => detail).record(waited);
}

fn record_lock(report: LockReport) {
    match report {
        LockReport::Granted => gauge!("redislock_held").increment(1),
        LockReport::NotHeld { terms, held_for } => {
            debug!(key = terms.name(), owner = %terms.owner.escape_ascii(), "lock no longer held");
            gauge!("redislock_held").decrement(1);
            histogram!("redislock_held_seconds").record(held_for);
        }
        LockReport::Ended(ending) => {
            counter!("redislock_grants_total", "outcome" => ending_label(ending)).increment(1);
        }
        // It is a usual way to keep a job from running twice in a short time.
        LockReport::Lost { terms, fence, reason } if Ending::of_loss(&reason, &terms) == Ending::Expired => {
            debug!(key = terms.name(), owner = %terms.owner.escape_ascii(), fence, "the fixed lease has expired");
        }
        LockReport::Lost { terms, fence, reason } => {
            counter!("redislock_lost_total", "reason" => reason_label(&reason)).increment(1);
            warn!(key = terms.name(), owner = %terms.owner.escape_ascii(), fence, %reason, "lock lost");
        }
        LockReport::Decided { terms, ask: Ask::Renew { .. }, result } => {
            let error = result.err().inspect(|error| debug!(%error, "not renewed"));
            let outcome = error.map_or("renewed", |error| error_label(&error, &terms));
            counter!("redislock_renewals_total", "outcome" => outcome).increment(1);
        }
        LockReport::Decided { terms, ask: Ask::Release, result } => {
            let outcome = result.err().map_or("released", |error| error_label(&error, &terms));
            counter!("redislock_releases_total", "outcome" => outcome).increment(1);
        }
        LockReport::Decided { .. } => {}
        LockReport::NotRenewed { terms, error } => {
            warn!(key = terms.name(), owner = %terms.owner.escape_ascii(), %error, "a renewal failed. The lock is lost unless another one succeeds before the lease expires");
        }
        LockReport::NotReleased { terms, votes, .. } => {
            warn!(key = terms.name(), owner = %terms.owner.escape_ascii(), %votes, "a release failed. The lock stays held until a retry succeeds or its lease expires");
        }
        LockReport::Outage { terms, votes } => {
            warn!(key = terms.name(), %votes, "a request waits for a server, because too few nodes can grant locks")
        }
        LockReport::StaleQueue { terms, node } => {
            info!(key = terms.name(), node, "this node has a lease without a majority, so waiters avoid it");
        }
    }
}

fn ending_label(ending: Ending) -> &'static str {
    match ending {
        Ending::Released => "released",
        Ending::Expired => "expired",
        Ending::Lost => "lost",
    }
}

fn error_label(error: &Error, terms: &Terms) -> &'static str {
    match error {
        Error::Lost(reason) => ending_label(Ending::of_loss(reason, terms)),
        _ => "failed",
    }
}

fn reason_label(reason: &LossReason) -> &'static str {
    match reason {
        LossReason::Lapsed => "lapsed",
        LossReason::MaxHold => "max_hold",
        LossReason::SessionEnded => "session_ended",
        _ => "taken",
    }
}
