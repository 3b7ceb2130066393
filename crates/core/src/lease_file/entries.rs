//! Where each entry is in the file.
//!
//! A copy of each key and owner would double the memory of a lock. So a holder is known by a random hash of both, with 64 bits.

use super::format::{Entry, Kind};
use super::frames::units_for;
use super::snapshots::{Dumped, LastSnapshot};
use super::space::Space;
use super::writes::{Extent, Writes};
use crate::key::Db;
use alloc::collections::BTreeMap;
use core::hash::{BuildHasher, Hasher};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HolderId {
    hash: u64,
    db: Db,
}

/// The entry of a lease that runs.
#[derive(Clone, Copy, Debug)]
struct Running {
    extent: Extent,
    /// The key's hash slot in a cluster.
    hash_slot: u16,
    /// Whether its changes must outlast a power loss. Those of a short lease need not.
    is_synced: bool,
}

/// The entry of a lease that has ended.
#[derive(Clone, Copy, Debug)]
struct Ended {
    extent: Extent,
    dumped: Dumped,
}

#[derive(Debug)]
pub(super) struct Entries<S> {
    hasher: S,
    hash_slot_of: fn(&[u8]) -> u16,
    running: BTreeMap<HolderId, Running>,
    /// A holder can be here, too: an owner may take the same lock again.
    ended: BTreeMap<HolderId, Ended>,
    /// During a full sync, the entries of the data that it replaces if it succeeds.
    superseded: BTreeMap<HolderId, Running>,
    pub(super) space: Space,
    /// The shortest of the spans that were [noted](Self::note_span).
    shortest_span: u64,
}

/// The entries of leases that run.
impl<S: BuildHasher> Entries<S> {
    pub(super) fn new(hasher: S, hash_slot_of: fn(&[u8]) -> u16) -> Self {
        let (running, ended, superseded) = Default::default();

        Self {
            hasher,
            hash_slot_of,
            running,
            ended,
            superseded,
            space: Space::new(),
            shortest_span: u64::MAX,
        }
    }

    pub(super) fn has_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// No young lease with a shorter span has an entry.
    pub(super) fn shortest_span(&self) -> u64 {
        if self.has_running() { self.shortest_span } else { u64::MAX }
    }

    /// A young lease with this span gets an entry next.
    pub(super) fn note_span(&mut self, span: u64) {
        self.shortest_span = self.shortest_span().min(span);
    }

    pub(super) fn hash_slot_of(&self, name: &[u8]) -> u16 {
        (self.hash_slot_of)(name)
    }

    fn hash(&self, name: &[u8], owner: &[u8]) -> u64 {
        let mut hasher = self.hasher.build_hasher();

        hasher.write_usize(name.len());
        hasher.write(name);
        hasher.write(owner);
        hasher.finish()
    }

    fn id_of(&self, entry: &Entry<'_>) -> HolderId {
        HolderId { hash: self.hash(entry.key.name, entry.owner), db: entry.key.db }
    }

    /// Writes the entry of a lease, with this content. It keeps its place unless the size has changed.
    pub(super) fn put(&mut self, entry: &Entry<'_>, content: &[u8], writes: &mut Writes) {
        let units = units_for(content.len());
        let is_synced = entry.kind != Kind::Short;

        let running = self.running.entry(self.id_of(entry)).or_insert_with(|| Running {
            extent: self.space.allocate(units),
            hash_slot: (self.hash_slot_of)(entry.key.name),
            is_synced,
        });
        let previous = *running;

        running.is_synced = is_synced;
        if previous.extent.units != units {
            running.extent = self.space.allocate(units);
            self.space.release(previous.extent, writes);
        }

        writes.set_entry(running.extent, content);
        writes.needs_sync |= is_synced || previous.is_synced;
    }

    /// Takes over the next entry of an existing file. If its holder has an earlier one of that kind, that one is erased.
    pub(super) fn adopt(&mut self, entry: &Entry<'_>, extent: Extent, writes: &mut Writes) {
        self.space.adopt(extent);

        if entry.kind == Kind::Ended {
            return self.add_ended(entry, Ended { extent, dumped: Dumped::IN_BOTH }, writes);
        }

        let hash_slot = self.hash_slot_of(entry.key.name);
        let running = Running { extent, hash_slot, is_synced: entry.kind != Kind::Short };

        if let Some(earlier) = self.running.insert(self.id_of(entry), running) {
            earlier.release(&mut self.space, writes);
        }
    }

    /// The database of a holder's entry, if only one has this name and owner.
    pub(super) fn only_database(&self, name: &[u8], owner: &[u8]) -> Option<Db> {
        let hash = self.hash(name, owner);
        let mut matching =
            self.running.range(HolderId { hash, db: Db(0) }..=HolderId { hash, db: Db(u32::MAX) });
        let (id, _) = matching.next()?;

        matching.next().is_none().then_some(id.db)
    }

    /// Erases the entry of a lease, if it has one.
    pub(super) fn erase(&mut self, db: Db, name: &[u8], owner: &[u8], writes: &mut Writes) {
        if self.has_running()
            && let Some(running) = self.running.remove(&HolderId { hash: self.hash(name, owner), db })
        {
            running.release(&mut self.space, writes);
        }
    }

    /// Erases the entries of the leases that pass a test of their database and their hash slot.
    pub(super) fn erase_where(&mut self, is_meant: impl Fn(Db, u16) -> bool, writes: &mut Writes) {
        self.erase_running(|id, running| is_meant(id.db, running.hash_slot), writes);
    }

    /// Erases the entries of short leases.
    pub(super) fn erase_short(&mut self, writes: &mut Writes) {
        self.erase_running(|_, running| !running.is_synced, writes);
    }

    fn erase_running(&mut self, is_meant: impl Fn(HolderId, Running) -> bool, writes: &mut Writes) {
        let is_all_meant = self.running.iter().all(|(id, running)| is_meant(*id, *running));
        if is_all_meant && self.ended.is_empty() && self.superseded.is_empty() {
            return self.clear(writes);
        }

        self.running.retain(|id, running| {
            let is_erased = is_meant(*id, *running);
            if is_erased {
                running.release(&mut self.space, writes);
            }
            !is_erased
        });
    }

    /// Cuts all entries off the file.
    pub(super) fn clear(&mut self, writes: &mut Writes) {
        self.running.clear();
        self.ended.clear();
        self.superseded.clear();
        self.space.clear(writes);
    }
}

impl Running {
    fn release(self, space: &mut Space, writes: &mut Writes) {
        space.release(self.extent, writes);
        writes.needs_sync |= self.is_synced;
    }
}

/// The entries of leases that have ended.
impl<S: BuildHasher> Entries<S> {
    pub(super) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Writes the entry of a lease that has ended, in place of that of an earlier end of the same holder.
    pub(super) fn put_ended(
        &mut self,
        entry: &Entry<'_>,
        content: &[u8],
        dumped: Dumped,
        writes: &mut Writes,
    ) {
        let extent = self.space.allocate(units_for(content.len()));

        writes.set_entry(extent, content);
        writes.needs_sync = true;
        self.add_ended(entry, Ended { extent, dumped }, writes);
    }

    fn add_ended(&mut self, entry: &Entry<'_>, mut ended: Ended, writes: &mut Writes) {
        let id = self.id_of(entry);

        // The new entry stands for the earlier lease, too, which may be in the older snapshot.
        if let Some(earlier) = self.ended.remove(&id) {
            ended.dumped = Dumped::IN_BOTH;
            self.space.release(earlier.extent, writes);
        }
        self.ended.insert(id, ended);
    }

    /// A snapshot begins that may contain any of the ended leases.
    pub(super) fn keep_ended(&mut self) {
        for ended in self.ended.values_mut() {
            ended.dumped = Dumped::IN_BOTH;
        }
    }

    /// A snapshot begins. Erases the entries of the ended leases that no dump can contain any more.
    pub(super) fn forget_ended(&mut self, last: LastSnapshot, writes: &mut Writes) {
        self.ended.retain(|_, ended| match ended.dumped.after_next(last) {
            Some(dumped) => {
                ended.dumped = dumped;
                true
            }
            None => {
                self.space.release(ended.extent, writes);
                false
            }
        });
    }
}

/// A full sync.
impl<S: BuildHasher> Entries<S> {
    /// Sets the entries aside, so that the new data can get its own.
    pub(super) fn begin_full_sync(&mut self, writes: &mut Writes) {
        self.release_superseded(writes);
        self.superseded = core::mem::take(&mut self.running);
    }

    /// Erases the entries of the old data, or after a failure those of the new data.
    pub(super) fn end_full_sync(&mut self, has_succeeded: bool, writes: &mut Writes) {
        if !has_succeeded {
            core::mem::swap(&mut self.running, &mut self.superseded);
            self.shortest_span = 0;
        }

        self.release_superseded(writes);
    }

    /// Erases the entries of ended leases, since the dump that may contain them is replaced.
    pub(super) fn erase_ended(&mut self, writes: &mut Writes) {
        for ended in core::mem::take(&mut self.ended).into_values() {
            self.space.release(ended.extent, writes);
            writes.needs_sync = true;
        }
    }

    fn release_superseded(&mut self, writes: &mut Writes) {
        for running in core::mem::take(&mut self.superseded).into_values() {
            running.release(&mut self.space, writes);
        }
    }
}
