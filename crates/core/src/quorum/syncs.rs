//! Rules 7 to 9: a primary takes a partial resync as a vote, so no server may lose grants without a primary noticing.

use super::rule::Rule;
use super::server::{Quorum, Role};
use super::types::Protection;

/// How the server would answer a replica's PSYNC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncRequest {
    /// With a partial resync.
    Partial,
    /// With a snapshot that begins after the request.
    Full,
    /// Perhaps with a snapshot that it is already writing to disk for another connection.
    FullFromOlderSnapshot,
}

/// Why a replica must ask for its sync again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncRefusal {
    /// Rule 8: this server is a replica, so no primary would learn of the full sync.
    Chained,
    /// Rule 8: the snapshot may lack grants that the replica has confirmed, and a complete beacon may follow it.
    OlderSnapshot,
    /// Rule 9: this new primary has not written its probe yet, as during CLIENT PAUSE.
    UnwrittenProbe,
}

/// What a replica must do.
impl<T> Quorum<T> {
    /// Whether a replica that has started from a file must get a full sync.
    pub fn needs_full_sync_after_start(&self) -> bool {
        self.protection() == Protection::Majority && self.rules.has(Rule::FullSyncAfterStart)
    }

    /// Whether this replica must get a full sync from the next primary that it is pointed to.
    pub fn needs_full_sync_from_next_primary(&self) -> bool {
        self.is_unproven
            && self.protection() == Protection::Majority
            && self.rules.has(Rule::FullSyncWhileUnproven)
    }
}

/// What a server may give to its replicas.
impl<T> Quorum<T> {
    /// Whether this server may give a replica a full sync.
    pub fn may_give_full_sync(&self) -> bool {
        self.is_primary()
            || self.protection() != Protection::Majority
            || !self.rules.has(Rule::NoFullSyncFromReplica)
    }

    /// Whether this server may answer a replica's PSYNC now. Only with the setting `replicas`.
    ///
    /// # Errors
    /// Why not.
    pub fn admit_sync(&self, request: SyncRequest, is_cluster: bool) -> Result<(), SyncRefusal> {
        if request != SyncRequest::Partial && !self.may_give_full_sync() {
            return Err(SyncRefusal::Chained);
        }
        if request == SyncRequest::FullFromOlderSnapshot {
            return Err(SyncRefusal::OlderSnapshot);
        }
        if self.must_write_probe_first(is_cluster) {
            return Err(SyncRefusal::UnwrittenProbe);
        }

        Ok(())
    }

    /// Without the probe, a replica could take over on an earlier primary's complete beacon. This server would then vote
    /// for it, since it can't force a full sync in a cluster or during FAILOVER.
    fn must_write_probe_first(&self, is_cluster: bool) -> bool {
        let could_hide_a_loss = match self.role {
            // This server may have lost grants itself.
            Role::Candidate(Some(_)) => true,
            // It may overwrite a replica. Outside of a cluster, that replica asks its next primary for a full sync.
            Role::Candidate(None) => is_cluster,
            Role::Replica | Role::Alone | Role::Established => false,
        };

        could_hide_a_loss && self.has_unwritten_probe()
    }
}
