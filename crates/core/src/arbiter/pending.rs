//! How the deferred events will change leases. Read-only commands can't apply those events, but must show their effect.

use super::events::DeferredEvent;
use super::state::Arbiter;
use crate::fence::Fence;
use crate::lock::{Lease, Mode};
use crate::request::Grant;
use crate::session::Client;
use alloc::collections::{BTreeMap, BTreeSet};

/// The changes of leases that the deferred events will make.
#[derive(Debug, Default)]
pub struct PendingChanges {
    closed: BTreeSet<Client>,
    undone: BTreeMap<Fence, Grant>,
}

impl Arbiter {
    /// Collects the changes of leases that the deferred events will make.
    pub fn pending_changes(&self) -> PendingChanges {
        let mut pending = PendingChanges {
            closed: self.closed_sessions.keys().copied().collect(),
            undone: BTreeMap::new(),
        };

        for event in &self.deferred_events {
            match event {
                DeferredEvent::Closed(session) => _ = pending.closed.insert(*session),
                DeferredEvent::Undelivered { grant, .. } => _ = pending.undone.insert(grant.fence, *grant),
                _ => {}
            }
        }

        pending
    }
}

impl PendingChanges {
    /// The lease as it will be after these changes; `None` if they end it.
    pub fn apply(&self, lease: &Lease) -> Option<Lease> {
        if lease.client.is_some_and(|client| self.closed.contains(&client)) {
            return None;
        }

        let Some(grant) = self.undone.get(&lease.fence) else {
            return Some(*lease);
        };

        let mode = grant.upgraded.map_or(lease.mode, Mode::Shared);
        Some(Lease { mode, holds: lease.holds.less()?, ..*lease })
    }
}
