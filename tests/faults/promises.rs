//! Which guarantees the history checker may expect from a deployment.

use std::time::Duration;

/// The guarantees that depend on the deployment. All other rules are always checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promises {
    /// No server loses an unexpired lease that it has granted.
    pub(crate) is_durable: bool,
    /// LOCK.INFO never returns stale data.
    pub(crate) has_current_info: bool,
    /// Tokens increase across keys, because all come from one counter.
    pub(crate) one_counter: bool,
    /// The tokens of each key increase. After a quarantine, this requires a clock skew below the quarantine's length.
    pub(crate) tokens_rise: bool,
    /// There is one primary at a time, and it knows of every release. Otherwise a lock can outlast its holder, and only
    /// mutual exclusion and token order are checked.
    pub(crate) one_primary: bool,
    /// How much replication or slot migration may extend a lease.
    pub(crate) transfer_delay: Duration,
    /// The minimum time for which a lease stays protected if a failover loses it.
    pub(crate) quarantine_time: Duration,
    /// If the lease file and the replica keep the long leases: how long a change may take to reach them.
    pub(crate) write_delay: Option<Duration>,
    /// After that delay, the lease file also keeps a short lease that was renewed, and the end of any lease.
    pub(crate) recovers_leases: bool,
}

impl Promises {
    /// The guarantees of a single server that loses no data.
    pub(crate) const ALL: Self = Self {
        is_durable: true,
        has_current_info: true,
        one_counter: true,
        tokens_rise: true,
        one_primary: true,
        transfer_delay: Duration::ZERO,
        quarantine_time: Duration::MAX,
        write_delay: None,
        recovers_leases: false,
    };
}
