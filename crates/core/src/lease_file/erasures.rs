//! Which entries of running leases are outdated, because an event has erased many at once.
//!
//! The [sweep](super::sweep) removes them later, and must spare those that were written meanwhile. So each such event begins a
//! new *generation*, and each entry has the generation of its last write.

use crate::key::Db;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// The locks that have left the server at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    /// The locks of all databases.
    All,
    /// The locks of one database.
    Database(Db),
    /// The locks of some hash slots of a cluster.
    Slots(&'a [RangeInclusive<u16>]),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Generation(u32);

impl Generation {
    /// The generation of the previous process's entries.
    pub(super) const PREVIOUS_PROCESS: Self = Self(0);

    /// The first one of this process.
    const FIRST: Self = Self(1);
}

/// For each kind of entry, the oldest generation that is not outdated.
#[derive(Debug)]
pub(super) struct Erasures {
    current: Generation,
    all: Generation,
    short: Generation,
    databases: BTreeMap<Db, Generation>,
    /// By hash slot, up to the highest one that was erased.
    slots: Vec<Generation>,
}

impl Erasures {
    pub(super) fn new() -> Self {
        Self {
            current: Generation::FIRST,
            all: Generation::default(),
            short: Generation::default(),
            databases: BTreeMap::new(),
            slots: Vec::new(),
        }
    }

    /// The generation of an entry that is written now.
    pub(super) fn current(&self) -> Generation {
        self.current
    }

    /// Outdates the entries of these locks.
    pub(super) fn erase(&mut self, scope: Scope<'_>) {
        let generation = self.begin_generation();

        match scope {
            Scope::All => self.all = generation,
            Scope::Database(db) => _ = self.databases.insert(db, generation),
            Scope::Slots(ranges) => {
                for slot in ranges.iter().cloned().flatten().map(usize::from) {
                    self.slots.resize(self.slots.len().max(slot + 1), Generation::default());
                    self.slots[slot] = generation;
                }
            }
        }
    }

    /// Outdates the entries of short leases.
    pub(super) fn erase_short(&mut self) {
        self.short = self.begin_generation();
    }

    /// Outdates the entries that this process has not written.
    pub(super) fn erase_previous_process(&mut self) {
        self.all = self.all.max(Generation::FIRST);
    }

    /// After the last generation, entries would stay for too long. That is safer than to erase a new one.
    fn begin_generation(&mut self) -> Generation {
        self.current = Generation(self.current.0.saturating_add(1));
        self.current
    }

    /// Whether a lock has left the server since this generation.
    pub(super) fn is_gone(&self, db: Db, hash_slot: u16, written: Generation) -> bool {
        let marks = [Some(&self.all), self.databases.get(&db), self.slots.get(usize::from(hash_slot))];

        marks.into_iter().flatten().any(|oldest| written < *oldest)
    }

    /// Whether the entries of short leases were erased since this generation.
    pub(super) fn is_short_erased(&self, written: Generation) -> bool {
        written < self.short
    }
}
