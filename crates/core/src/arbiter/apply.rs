//! Applies the change of one holder to a lock. The change is this server's own, or comes in a replicated record.

use super::state::Arbiter;
use crate::lock::{Change, Lock};
use crate::owner::Owner;
use crate::record::Record;

/// What the caller must do with the key after a change.
#[derive(Debug, PartialEq, Eq)]
pub enum Applied {
    /// Store this new lock at the key.
    Created(Lock),
    /// Nothing. The lock was changed in place, or did not have to change.
    Changed,
    /// Delete the key. Its last holder is gone.
    Freed,
}

#[inline(always)]
pub(super) fn apply(lock: Option<&mut Lock>, owner: &[u8], change: Change) -> Applied {
    match (lock, change) {
        (None, Change::Set(lease)) => return Applied::Created(Lock::new(Owner::checked(owner), lease)),
        (Some(lock), Change::Set(lease)) => lock.set(owner, lease),
        (Some(lock), Change::Removed) => {
            if lock.get(owner).is_some() && !lock.remove(owner) {
                return Applied::Freed;
            }
        }
        (None, Change::Removed) => {}
    }

    Applied::Changed
}

impl Arbiter {
    /// Applies a record from a primary or from the AOF. This checks no setting, expires no lease, and grants no waiter.
    pub fn apply(&mut self, lock: Option<&mut Lock>, record: &Record<'_>) -> Applied {
        self.counter.raise(record.counter);
        if let Change::Set(lease) = record.change {
            self.counter.raise(lease.fence);
        }

        apply(lock, record.owner, record.change)
    }
}
