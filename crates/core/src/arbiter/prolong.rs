//! Renews leases as [EXPIRE and PERSIST](super::prolongations) have promised.
//!
//! Unlike LOCK.RENEW, this is never refused: not in a quarantine, nor without a majority. The server has replied
//! already, and a longer lease gives nobody else the lock.

use super::prolongations::Prolongation;
use super::state::Arbiter;
use super::transaction::Transaction;
use crate::key::Key;
use crate::keyspace::{Event, Keyspace};
use crate::lock::{Change, Lease};
use alloc::vec::Vec;

impl Arbiter {
    /// Whether the next transaction may renew leases for EXPIRE or PERSIST.
    pub fn has_prolongations(&self) -> bool {
        !self.prolongations.by_key.is_empty()
    }

    /// A lease of this key as the next transaction will leave it, for commands that only read.
    pub fn prolonged(&self, key: Key<'_>, lease: Lease) -> Lease {
        if !self.has_prolongations() {
            return lease;
        }

        let prolongations = self.prolongations.by_key.get(&key.to_buf()).into_iter().flatten();
        prolongations.fold(lease, |lease, prolongation| prolongation.apply(lease))
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Applies the prolongations whose keys are within reach. This must precede all else that looks at those keys: a
    /// lease may have passed its old deadline since the command, and would be removed as expired.
    pub(super) fn apply_prolongations(&mut self) {
        for (name, prolongations) in core::mem::take(&mut self.arbiter.prolongations).by_key {
            if self.keys.reaches(name.as_key()) {
                prolongations.into_iter().for_each(|prolongation| self.prolong(name.as_key(), prolongation));
            } else {
                self.arbiter.prolongations.by_key.insert(name, prolongations);
            }
        }
    }

    fn prolong(&mut self, name: Key<'_>, prolongation: Prolongation) {
        let key = self.keys.open(name);
        let Some(lock) = self.keys.find(key).lock() else { return };
        let leases: Vec<_> = lock.iter().map(|(owner, lease)| (owner.clone(), lease)).collect();

        for (owner, lease) in leases {
            let owner = owner.as_bytes();

            // Even a lease that is long enough now may be about to be shortened.
            self.limit_shortening(name, owner, prolongation.until);

            if prolongation.renews(&lease) {
                let lease = prolongation.apply(self.with_binding(key, owner, lease));
                self.write(key, owner, Change::Set(lease), Event::Renewed);
            }
        }
    }
}
