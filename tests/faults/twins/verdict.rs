//! Decides which jobs have lost their lease without need. It uses no server and no clock, and [`super::cases`] has examples.

use std::fmt;
use std::time::Duration;

use super::fault::Fault;
use crate::group::Manager;
use crate::history::At;
use crate::violation::Violation;

/// The default lease of the client libraries, and the default `quarantine-time`.
pub(super) const TTL_MILLIS: u64 = 30_000;
pub(super) const TTL: Duration = Duration::from_millis(TTL_MILLIS);

/// A twin that was renewed with less time left has been lucky: a client library waits that long before it tries again.
const LUCK: Duration = TTL.checked_div(10).expect("10 is not 0");

/// For how long a primary can be cut off without a failover before its jobs may lose their locks.
const HARMLESS_ISOLATION: Duration = Duration::from_secs(15);

/// The result of an attempt to renew a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// A successor may have had less time left than the holder thought, since it lacks the last renewals.
    Renewed {
        left_on_server: Option<Duration>,
    },
    NotHeld,
    /// An error, or no reply.
    Failed,
}

/// What a job knows about one of its locks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenure {
    deadline: At,
    /// The least time that was left at a renewal, for the holder or on the server.
    closest_call: Duration,
    pub(super) lost_at: Option<At>,
}

impl Tenure {
    /// A lock whose request was sent at this time.
    pub(super) fn since(sent: At) -> Self {
        Self { deadline: sent + TTL, closest_call: TTL, lost_at: None }
    }

    pub(super) fn is_held(&self) -> bool {
        self.lost_at.is_none()
    }

    /// Records an attempt to renew a lock that is held. An answer after the deadline is too late.
    pub(super) fn note(&mut self, sent: At, ended: At, answer: Answer) {
        match answer {
            _ if ended >= self.deadline => self.lost_at = Some(self.deadline),
            Answer::NotHeld => self.lost_at = Some(ended),
            Answer::Failed => {}
            Answer::Renewed { left_on_server } => {
                let left = (self.deadline - ended).min(left_on_server.unwrap_or(TTL));
                self.closest_call = self.closest_call.min(left);
                self.deadline = sent + TTL;
            }
        }
    }
}

/// The two locks of a job.
#[derive(Clone, Debug)]
pub(super) struct Locks {
    /// The key of the lease.
    pub(super) key: String,
    pub(super) lease: Tenure,
    pub(super) twin: Tenure,
}

/// The fault of a run, and its circumstances.
#[derive(Clone, Copy, Debug)]
pub(super) struct Incident {
    pub(super) fault: Fault,
    pub(super) manager: Manager,
    pub(super) has_aof: bool,
    pub(super) outage: Duration,
    /// Whether there was a failover.
    pub(super) was_replaced: bool,
}

impl Incident {
    /// Whether the manual says that this incident costs jobs their locks.
    fn has_known_price(&self) -> bool {
        let has_voters = self.manager != Manager::Person;

        match self.fault {
            // The primary can't know that it has not been replaced, and its holders have no successor to move to.
            Fault::Isolation => has_voters && !self.was_replaced && self.outage > HARMLESS_ISOLATION,
            // Only its replicas could tell it at once. In a cluster, the other primaries do.
            Fault::RestartBeforeReplicas => self.manager == Manager::Sentinel,
            // The lease file keeps no short leases if a replica may be promoted by hand.
            Fault::Crash => !has_voters && !self.has_aof,
            _ => false,
        }
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let aof = if self.has_aof { "an AOF" } else { "no AOF" };
        let failover = if self.was_replaced { "a failover" } else { "no failover" };

        write!(f, "{:?} for {:.1?}, {aof}, {failover}", self.fault, self.outage)
    }
}

/// Finds the leases that were lost although their twins were kept, and not by luck, until the end of the run.
pub(super) fn needless_losses(jobs: &[Locks], incident: &Incident) -> Vec<Violation> {
    if incident.has_known_price() {
        return Vec::new();
    }

    let loss = |Locks { key, lease, twin }: &Locks| {
        let lost_at = lease.lost_at.filter(|_| twin.is_held() && twin.closest_call >= LUCK)?;
        let what = format!("the lease is lost, and its twin always had {:.1?} left", twin.closest_call);

        Some(Violation::new(key, lost_at, what))
    };

    jobs.iter().filter_map(loss).collect()
}
