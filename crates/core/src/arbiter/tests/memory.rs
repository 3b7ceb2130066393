//! A keyspace in memory. It keeps all records, and counts the accesses.

use crate::arbiter::{Applied, Arbiter, DeferredEvent, Transaction};
use crate::fence::Fence;
use crate::key::{Db, Key, KeyBuf};
use crate::keyspace::{Event, Found, KeyId, Keyspace};
use crate::lock::{Change, Lock};
use crate::owner::Owner;
use crate::record::Record;
use crate::time::Now;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::vec::Vec;

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Lock(Lock),
    /// Data of another type.
    Other,
    /// The lock of a client that does not know this module.
    Foreign,
    /// Another node serves the key.
    Elsewhere,
}

/// One change that would be replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Replicated {
    pub(super) key: KeyBuf,
    pub(super) owner: Owner,
    pub(super) change: Change,
    pub(super) event: Event,
    pub(super) counter: Fence,
}

/// A keyspace that checks what it is asked to do.
#[derive(Clone, Debug, Default)]
pub(super) struct Memory {
    pub(super) slots: BTreeMap<KeyBuf, Content>,
    pub(super) records: Vec<Replicated>,
    /// The keys that were opened, by their numbers.
    open: Vec<KeyBuf>,
    ids: BTreeMap<KeyBuf, KeyId>,
    /// How often a key was looked up.
    pub(super) opens: usize,
    /// How often the value of a key was read.
    pub(super) finds: usize,
    /// How often the arbiter asked whether a key is within reach. It does so for each queue that it examines.
    pub(super) asks: Cell<usize>,
    /// The first letter of the keys that are beyond reach.
    pub(super) far: Option<u8>,
}

impl Memory {
    fn is_far(&self, key: Key<'_>) -> bool {
        self.far.is_some_and(|far| key.name.starts_with(&[far]))
    }

    pub(super) fn lock(&self, key: Key<'_>) -> Option<&Lock> {
        match self.slots.get(&key.to_buf()) {
            Some(Content::Lock(lock)) => Some(lock),
            _ => None,
        }
    }

    /// The event that the module queues when a lock has moved to this key.
    pub(super) fn arrived(&self, key: Key<'_>) -> DeferredEvent {
        let leases = self.lock(key).into_iter().flat_map(Lock::iter);
        let bindings = leases
            .filter_map(|(owner, lease)| {
                Some((owner.clone(), lease.client.filter(|client| client.is_bound())?))
            })
            .collect();
        DeferredEvent::Arrived { key: key.to_buf(), bindings }
    }

    /// What a replica does with a record.
    pub(super) fn apply(&mut self, arbiter: &mut Arbiter, key: Key<'_>, record: &Record<'_>) {
        let lock = match self.slots.get_mut(&key.to_buf()) {
            Some(Content::Lock(lock)) => Some(lock),
            None => None,
            Some(other) => panic!("a record for {other:?}"),
        };

        match arbiter.apply(lock, record) {
            Applied::Created(lock) => drop(self.slots.insert(key.to_buf(), Content::Lock(lock))),
            Applied::Changed => {}
            Applied::Freed => self.delete(key),
        }
    }

    pub(super) fn delete(&mut self, key: Key<'_>) {
        self.slots.remove(&key.to_buf());
    }

    pub(super) fn overwrite(&mut self, key: Key<'_>) {
        self.slots.insert(key.to_buf(), Content::Other);
    }

    pub(super) fn rename(&mut self, from: Key<'_>, to: Key<'_>) -> bool {
        let Some(content) = self.slots.remove(&from.to_buf()) else { return false };
        self.slots.insert(to.to_buf(), content);
        true
    }

    pub(super) fn swap(&mut self, one: Db, other: Db) {
        let slots = core::mem::take(&mut self.slots);
        self.slots.extend(slots.into_iter().map(|(mut key, content)| {
            key.swap(one, other);
            (key, content)
        }));
    }
}

/// Runs one request in a transaction of its own.
pub(super) fn transact<T>(
    arbiter: &mut Arbiter,
    memory: &mut Memory,
    now: Now,
    request: impl FnOnce(&mut Transaction<'_, Memory>) -> T,
) -> T {
    let mut transaction = arbiter.begin(memory, now);
    let answer = request(&mut transaction);
    transaction.end();
    answer
}

impl Keyspace for Memory {
    fn reaches(&self, key: Key<'_>) -> bool {
        self.asks.update(|asks| asks + 1);
        !self.is_far(key)
    }

    fn reaches_all(&self) -> bool {
        self.far.is_none()
    }

    fn open(&mut self, key: Key<'_>) -> KeyId {
        assert!(!self.is_far(key), "a key beyond reach was touched: {key:?}");
        self.opens += 1;
        let key = key.to_buf();
        let next = KeyId(self.open.len());
        let id = *self.ids.entry(key.clone()).or_insert(next);
        if id == next {
            self.open.push(key);
        }

        id
    }

    fn name(&self, KeyId(index): KeyId) -> Key<'_> {
        self.open[index].as_key()
    }

    fn find(&mut self, KeyId(index): KeyId) -> Found<'_> {
        self.finds += 1;

        match self.slots.get_mut(&self.open[index]) {
            None => Found::Nothing,
            Some(Content::Lock(lock)) => Found::Lock(lock),
            Some(Content::Other) => Found::OtherType,
            Some(Content::Foreign) => Found::Foreign,
            Some(Content::Elsewhere) => Found::Elsewhere,
        }
    }

    fn create(&mut self, KeyId(index): KeyId, lock: Lock) {
        let before = self.slots.insert(self.open[index].clone(), Content::Lock(lock));
        assert_eq!(before, None, "a lock was put where something was");
    }

    fn free(&mut self, KeyId(index): KeyId) {
        let before = self.slots.remove(&self.open[index]);
        assert!(matches!(before, Some(Content::Lock(_))), "a lock was dropped where none was: {before:?}");
    }

    fn record(&mut self, KeyId(index): KeyId, owner: &[u8], change: Change, event: Event, counter: Fence) {
        let key = self.open[index].clone();
        let lease = self.lock(key.as_key()).and_then(|lock| lock.get(owner));

        match change {
            Change::Set(recorded) => assert_eq!(lease, Some(recorded), "a record of what is not so"),
            Change::Removed => assert_eq!(lease, None, "a record of someone who is still there"),
        }

        self.records.push(Replicated { key, owner: Owner::checked(owner), change, event, counter });
    }
}
