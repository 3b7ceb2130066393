//! What makes the module look at the replication again: the command filter, and work that is scheduled for the next timer.
//!
//! A filter slows every command of the server, so a primary has it only while it awaits acknowledgements or a full sync
//! may be running. It still learns of each full sync before the replica gets any data: the server reports each fork, and
//! the filter refuses a replica that would join a running snapshot.

use crate::ffi::command_filter;
use crate::server::cluster;
use crate::state::State;
use crate::state::shared::{keyspace_state, timers};
use redislock_core::Moment;
use redislock_core::quorum::Protection;

impl State {
    /// Registers the command filter if this server needs it now, and removes it if not.
    pub(crate) fn update_command_filter(&self) {
        let is_needed = match (self.quorum.protection(), self.quorum.is_primary()) {
            (Protection::Majority, true) => self.awaits_acks() || self.failover.majority.may_be_syncing,
            // A replica refuses to give full syncs, or watches for CLUSTER FAILOVER.
            (Protection::Majority, false) => true,
            (Protection::Automatic | Protection::Strict, false) => cluster::is_enabled(),
            (Protection::Automatic | Protection::Strict, true) | (Protection::None, _) => false,
        };

        command_filter::set_enabled(is_needed || keyspace_state().migrations().needs_filter());
    }

    /// Whether an acknowledgement may change something.
    pub(crate) fn awaits_acks(&self) -> bool {
        self.quorum.has_work() || self.failover.majority.screening.has_unverified()
    }

    /// Schedules a survey of the replicas, before another acknowledgement is counted.
    pub(crate) fn schedule_survey(&mut self) {
        self.failover.contact_survey.due = Moment::START;
        self.failover.majority.next_survey = Moment::START;
        self.failover.majority.may_be_syncing = true;

        self.update_command_filter();
        timers().drain_before_sleep();
    }

    /// Schedules a change of the replication id, before this replica connects to its primary.
    pub(crate) fn schedule_full_sync(&mut self) {
        self.failover.resync.is_due = true;
        timers().drain_before_sleep();
    }
}
