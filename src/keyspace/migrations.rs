//! What the module knows about slots that are about to migrate, while a node of a cluster evicts locks.

use redislock_core::Millis;
use std::collections::BTreeMap;

/// For how long an announced slot counts as migrating, in milliseconds. The server evicts keys before it runs CLUSTER
/// SETSLOT, and Valkey first waits up to 2 s for its replicas. Afterwards, the server itself can be asked.
const ANNOUNCEMENT: u64 = 5_000;

/// How often one round of evictions gets a lock of a migrating slot back. By default, the server ends a round much sooner.
/// With `maxmemory-eviction-tenacity 100` and nothing else to evict, it might never end.
const LONGEST_ROUND: usize = 2_000;

pub(crate) struct Migrations {
    /// Whether the command filter must look for announcements.
    pub(crate) is_watching: bool,
    /// When each slot was last named by `CLUSTER SETSLOT slot MIGRATING`.
    announced: BTreeMap<u16, Millis>,
    /// How often the running round of evictions has taken a lock of a migrating slot.
    round_length: usize,
}

impl Migrations {
    pub(super) const fn new() -> Self {
        Self { is_watching: false, announced: BTreeMap::new(), round_length: 0 }
    }

    /// Remembers that a slot is about to migrate. Returns whether that is new.
    pub(crate) fn announce(&mut self, slot: u16, now: Millis) -> bool {
        self.announced.insert(slot, now).is_none()
    }

    pub(crate) fn is_announced(&self, slot: u16) -> bool {
        self.announced.contains_key(&slot)
    }

    pub(crate) fn forget_old_announcements(&mut self, now: Millis) {
        self.announced.retain(|_, at| now.since(*at) < ANNOUNCEMENT);
    }

    /// Whether the running round of evictions may get another lock back.
    pub(crate) fn may_prolong_round(&mut self) -> bool {
        self.round_length += 1;
        self.round_length <= LONGEST_ROUND
    }

    /// The server has done something other than evict.
    pub(crate) fn end_round(&mut self) {
        self.round_length = 0;
    }
}
