//! The locks that the server has removed while a lease in them runs, and that must be restored.
//!
//! The server evicts a lock like any other key. It also expires one too early if its wall clock was stepped, or if a
//! client has changed the key's TTL. The callback that reports this must not write, so the lock waits here until a
//! transaction opens its key.

use super::deadlines::Deadlines;
use crate::ffi::Ctx;
use hashbrown::HashTable;
use redislock_core::{Db, Key, KeyBuf, Lock, Millis};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

/// How many locks without a native TTL are expired in one event-loop iteration.
const BATCH: usize = 1_000;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

pub(crate) struct MissingLocks {
    /// The locks to restore as soon as possible.
    due: BTreeMap<KeyBuf, Missing>,
    /// The locks to restore at the server's next tick, because they were evicted twice since the last one. A server that is
    /// over its memory limit would otherwise evict the same locks again and again, and nothing else. Replicas and the AOF
    /// get them back at once.
    delayed: BTreeMap<KeyBuf, Missing>,
    /// Whether replicas and the AOF still lack one of the delayed locks.
    has_unreplicated: bool,
    /// The locks that were restored without a native TTL, so that the module must expire them. An entry that is left over
    /// from a lock that has gone only costs one lookup of its key.
    watched: Deadlines,
    /// The hashes of the keys that were restored since the server's last tick.
    restored: HashTable<u64>,
    /// Whether the server evicts only keys with a TTL. It is read once between two ticks.
    is_policy_volatile: Option<bool>,
}

/// A lock that must be restored.
pub(crate) struct Missing {
    pub(super) lock: Lock,
    pub(super) is_evicted: bool,
    /// Whether replicas and the AOF have it back. They get it once more when it is restored here, since a replica or a new
    /// AOF may have been made from the keys in between.
    is_replicated: bool,
}

/// The missing locks.
impl MissingLocks {
    pub(super) const fn new() -> Self {
        Self {
            due: BTreeMap::new(),
            delayed: BTreeMap::new(),
            has_unreplicated: false,
            watched: Deadlines::new(),
            restored: HashTable::new(),
            is_policy_volatile: None,
        }
    }

    /// Adds a lock that the server has removed.
    pub(crate) fn add(&mut self, key: KeyBuf, lock: Lock, is_evicted: bool) {
        let hash = hash(key.as_key());
        let was_just_restored = self.restored.find(hash, |other| *other == hash).is_some();
        self.has_unreplicated |= was_just_restored;

        let locks = if was_just_restored { &mut self.delayed } else { &mut self.due };
        locks.insert(key, Missing { lock, is_evicted, is_replicated: false });
    }

    /// Whether a lock must be restored now, here or on replicas and in the AOF.
    pub(crate) fn has_work(&self) -> bool {
        !self.due.is_empty() || self.has_unreplicated
    }

    /// The keys whose locks must be restored now.
    pub(crate) fn keys(&self) -> Vec<KeyBuf> {
        self.due.keys().cloned().collect()
    }

    /// Takes out the missing lock of a key.
    pub(crate) fn take(&mut self, key: Key<'_>) -> Option<Missing> {
        if self.due.is_empty() && self.delayed.is_empty() {
            return None;
        }

        let key = key.to_buf();
        self.due.remove(&key).or_else(|| self.delayed.remove(&key))
    }

    /// A copy of the missing lock of a key, for commands that only read.
    pub(crate) fn peek(&self, key: Key<'_>) -> Option<Lock> {
        let key = key.to_buf();
        self.due.get(&key).or_else(|| self.delayed.get(&key)).map(|missing| missing.lock.clone())
    }

    /// All missing locks, for a dump.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&KeyBuf, &Lock)> {
        self.due.iter().chain(&self.delayed).map(|(key, missing)| (key, &missing.lock))
    }

    /// Calls `replicate` with each delayed lock that replicas and the AOF still lack.
    pub(super) fn replicate_delayed(&mut self, mut replicate: impl FnMut(Key<'_>, &Lock)) {
        if !std::mem::take(&mut self.has_unreplicated) {
            return;
        }

        for (key, missing) in &mut self.delayed {
            if !std::mem::replace(&mut missing.is_replicated, true) {
                replicate(key.as_key(), &missing.lock);
            }
        }
    }

    /// Remembers that a lock was restored. If the server removes it again before its next tick, it is delayed.
    pub(super) fn mark_restored(&mut self, key: Key<'_>) {
        let hash = hash(key);
        self.restored.entry(hash, |other| *other == hash, |other| *other).or_insert(hash);
    }

    /// Makes the delayed locks due. Call this at each tick of the server.
    pub(crate) fn end_delay(&mut self) {
        self.restored = HashTable::new();
        self.is_policy_volatile = None;
        self.due.append(&mut self.delayed);
    }

    /// Whether the server evicts only keys with a TTL, so that a lock without one is safe. Under the other policies,
    /// [watching](Self::watch) a lock would only take memory.
    pub(super) fn is_policy_volatile(&mut self, ctx: Ctx<'_>) -> bool {
        *self.is_policy_volatile.get_or_insert_with(|| {
            // CONFIG may be renamed. A module reads INFO without a command.
            let policy = ctx.server_info(c"memory", &[c"maxmemory_policy"]).pop().flatten();
            policy.is_none_or(|policy| !policy.starts_with("allkeys"))
        })
    }

    /// Forgets the locks of a database that was flushed; of all databases for `None`.
    pub(crate) fn forget(&mut self, flushed: Option<Db>) {
        let stays = |db: Db| flushed.is_some_and(|flushed| db != flushed);

        self.due.retain(|key, _| stays(key.db));
        self.delayed.retain(|key, _| stays(key.db));
        self.has_unreplicated &= !self.delayed.is_empty();
        self.watched.move_all(|db| stays(db).then_some(db));
    }

    /// Follows the locks when SWAPDB swaps two databases.
    pub(crate) fn swap(&mut self, one: Db, other: Db) {
        let moved = |mut key: KeyBuf| {
            key.swap(one, other);
            key
        };

        for locks in [&mut self.due, &mut self.delayed] {
            *locks = std::mem::take(locks).into_iter().map(|(key, missing)| (moved(key), missing)).collect();
        }
        self.watched.move_all(|db| Some(moved(KeyBuf { db, ..KeyBuf::default() }).db));
    }
}

/// The restored locks that have no native TTL.
impl MissingLocks {
    /// Has the module expire the lock of this key at `end`.
    pub(super) fn watch(&mut self, key: Key<'_>, end: Millis) {
        self.watched.insert(end, key);
    }

    /// Stops watching a lock that was to end at `end`: it has a native TTL again, or has left its key.
    pub(crate) fn unwatch(&mut self, key: Key<'_>, end: Millis) {
        if self.is_watching() {
            self.watched.remove(end, key);
        }
    }

    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// When the first watched lock ends.
    pub(crate) fn next_watched_end(&self) -> Option<Millis> {
        if !self.is_watching() {
            return None;
        }

        self.watched.iter().next().map(|(end, _)| end)
    }

    /// Takes out a batch of the watched keys whose locks have expired.
    pub(crate) fn take_expired(&mut self, now: Millis) -> Vec<KeyBuf> {
        self.watched.take_due(now, BATCH)
    }
}

fn hash(key: Key<'_>) -> u64 {
    HASHER.hash_one(key.name)
}
