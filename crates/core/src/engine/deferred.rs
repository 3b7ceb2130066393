//! What deferred work will do to leases, for commands that only look and so can't do that work first.

use super::state::{Engine, Note};
use crate::fence::Fence;
use crate::lock::{Lease, Mode};
use crate::request::Grant;
use crate::session::Client;
use alloc::collections::{BTreeMap, BTreeSet};

/// The changes of leases that are decided, and that the next transaction carries out.
#[derive(Debug, Default)]
pub struct Deferred {
    closed: BTreeSet<Client>,
    undone: BTreeMap<Fence, Grant>,
}

impl Engine {
    /// The changes of leases that wait for the next transaction.
    pub fn deferred(&self) -> Deferred {
        let mut deferred = Deferred::default();

        for note in &self.notes {
            match note {
                Note::Closed(session) => _ = deferred.closed.insert(*session),
                Note::Unheard { grant, .. } => _ = deferred.undone.insert(grant.fence, *grant),
                _ => {}
            }
        }

        deferred
    }
}

impl Deferred {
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
