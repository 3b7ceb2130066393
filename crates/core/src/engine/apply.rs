//! Applies a change of one holder to a lock: a decision of this server, or a record from another.

use super::state::Engine;
use crate::lock::{Change, Lock};
use crate::owner::Owner;
use crate::record::Record;

/// What the caller must do with the key after a change.
#[derive(Debug, PartialEq, Eq)]
pub enum Applied {
    /// Put this lock there. There was none.
    Created(Lock),
    /// Nothing. The lock was changed in place, or did not have to change.
    Changed,
    /// Delete the key. Its last holder is gone.
    Freed,
}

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

impl Engine {
    /// Applies a record from a primary or from the AOF. No setting is checked, no lease ends, and nobody is granted.
    pub fn apply(&mut self, lock: Option<&mut Lock>, record: &Record<'_>) -> Applied {
        self.counter.raise(record.counter);
        if let Change::Set(lease) = record.change {
            self.counter.raise(lease.fence);
        }
        apply(lock, record.owner, record.change)
    }
}
