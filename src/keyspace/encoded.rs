//! Tells MIGRATE from DEL. Both publish the event `del`, but MIGRATE encodes the lock right before it deletes it.

use redislock_core::Lock;
use std::collections::BTreeSet;

/// How many encoded locks are remembered: more than one MIGRATE moves, and fewer than a dump writes.
const CAPACITY: usize = 1_000;

/// The locks that were encoded since the server's last tick.
pub(crate) struct EncodedLocks {
    addresses: BTreeSet<usize>,
}

impl EncodedLocks {
    pub(super) const fn new() -> Self {
        Self { addresses: BTreeSet::new() }
    }

    /// Remembers that a lock is being encoded for a dump.
    pub(crate) fn insert(&mut self, lock: &Lock) {
        if self.addresses.len() < CAPACITY {
            self.addresses.insert(address(lock));
        }
    }

    /// Forgets a lock that is leaving its key. Returns whether it was encoded.
    pub(crate) fn remove(&mut self, lock: &Lock) -> bool {
        self.addresses.remove(&address(lock))
    }

    /// Forgets all locks. Call this at a tick of the server, when no MIGRATE is running.
    pub(crate) fn clear(&mut self) {
        self.addresses.clear();
    }
}

fn address(lock: &Lock) -> usize {
    std::ptr::from_ref(lock).addr()
}
