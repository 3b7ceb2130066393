//! The state of the folder `failover`, and of the callbacks about roles.

use crate::server::replication::planned_failover::PlannedFailover;
use crate::server::replication::resync::Resync;
use crate::server::replication::sentinels::SentinelConnections;
use crate::server::replication::skipped_writes::SkippedWrites;
use crate::server::replication::snapshot::Snapshot;
use crate::server::replication::uplink::UplinkWatch;
use crate::waiting::clients::PendingReply;
use redislock_core::quorum::{Contact, Notice, Screening};
use redislock_core::{Moment, Provisional};

/// What the shell remembers about the server's replication.
#[derive(Default)]
pub(crate) struct Failover {
    pub(crate) majority: Majority,
    /// Whether a primary without the setting `replicas` may have been replaced.
    pub(crate) contact: Contact,
    pub(crate) contact_survey: ContactSurvey,
    pub(crate) promotion: Promotion,
    pub(crate) resync: Resync,
    pub(crate) stats: Stats,
}

/// What `failover/majority.rs` remembers between two calls. It is used with the setting `replicas`.
#[derive(Default)]
pub(crate) struct Majority {
    /// Whether the replicas must still be asked to acknowledge. That is not possible while the server is paused.
    pub(crate) is_ask_due: bool,
    pub(crate) next_survey: Moment,
    /// When a primary of a cluster next reads its slots.
    pub(crate) next_slot_check: Moment,
    /// Whether a full sync may be running: the last survey has found one, or the next one must look.
    pub(crate) may_be_syncing: bool,
    /// Which replicas are known to run the module.
    pub(crate) screening: Screening,
    /// The server's count of full syncs at the last survey.
    pub(crate) full_syncs: u64,
    pub(crate) snapshot: Snapshot,
    pub(crate) skipped_writes: SkippedWrites,
}

/// What `failover/contact.rs` remembers between two surveys. It is used without the setting `replicas`.
#[derive(Default)]
pub(crate) struct ContactSurvey {
    /// When the next survey is due.
    pub(crate) due: Moment,
    pub(crate) sentinels: SentinelConnections,
    pub(crate) uplink: UplinkWatch,
}

/// What `callbacks/roles.rs` remembers about the last promotion, and about the commands that may cause the next one.
#[derive(Default)]
pub(crate) struct Promotion {
    pub(crate) planned: PlannedFailover,
    /// What must still be logged about the last promotion.
    pub(crate) notice: Option<Notice>,
}

/// The counters of INFO for failovers.
#[derive(Default)]
pub(crate) struct Stats {
    /// How many replies have become errors because the replicas did not confirm them.
    pub(crate) unconfirmed: u64,
    /// How many replies have confirmed a lease above `quarantine-time`.
    pub(crate) long_leases: u64,
    /// How many requests with RECLAIM have renewed their leases.
    pub(crate) reclaims: u64,
}

/// A reply that waits for the replicas, and what must be done when they confirm it or fail to.
#[derive(Debug)]
pub(crate) struct Unconfirmed {
    pub(crate) reply: PendingReply,
    pub(crate) provisional: Provisional,
}
