//! Locks that the server took away though a lease in them runs: it evicted them, or expired them early since its wall
//! clock was stepped or their native TTL was changed. They come back.
//!
//! Nothing may be written when the server tells of it. So [`Keys`](super::keys::Keys) puts the lock back where a
//! transaction opens the key and finds it empty: from Redis 7.2 on before the next command, and otherwise at the latest
//! in the drain of the same event-loop iteration. In the AOF and on replicas the server's own deletion then comes first, and the
//! records of the lock after it.

use super::deadlines::Deadlines;
use super::loading;
use crate::ffi::Ctx;
use crate::ffi::main_thread::MainThread;
use crate::server::role;
use hashbrown::HashTable;
use redislock_core::{Db, Key, KeyBuf, Lock, Millis};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

static TAKEN: MainThread<Taken> = MainThread::new(Taken {
    lost: BTreeMap::new(),
    later: BTreeMap::new(),
    is_unrecorded: false,
    untimed: Deadlines::new(),
    returned: HashTable::new(),
    ttl_invites_eviction: None,
});

/// How many locks without a native TTL are ended in one event-loop iteration.
const BATCH: usize = 1_000;

struct Taken {
    /// The locks that are to be put back.
    lost: BTreeMap<KeyBuf, Lost>,
    /// Those that must wait for the next tick of the server. When it is over its memory limit, it would evict the same
    /// locks again and again, and nothing else. Replicas and the AOF get them back at once.
    later: BTreeMap<KeyBuf, Lost>,
    /// Whether one of them is not yet back on replicas and in the AOF.
    is_unrecorded: bool,
    /// The locks that came back without a native TTL. The module watches for their end. An entry that is left over from a
    /// lock that has gone only costs a look at its key.
    untimed: Deadlines,
    /// The hashes of the keys whose locks came back since the server's last tick, and may be taken again at once.
    returned: HashTable<u64>,
    /// What the server has said about its eviction policy since its last tick.
    ttl_invites_eviction: Option<bool>,
}

/// A lock that is to be put back.
pub(crate) struct Lost {
    pub(super) lock: Lock,
    pub(super) is_evicted: bool,
    /// Replicas and the AOF have it back. They get it once more when it is back here: a replica, or a new AOF, may have
    /// been made from the keys in between.
    is_recorded: bool,
}

/// The server has taken a lock away that must come back.
pub(crate) fn taken(key: KeyBuf, lock: Lock, is_evicted: bool) {
    let taken = &mut *TAKEN.borrow();
    let hash = hash(key.as_key());
    let was_back = taken.returned.find(hash, |other| *other == hash).is_some();
    taken.is_unrecorded |= was_back;
    let lost = if was_back { &mut taken.later } else { &mut taken.lost };
    lost.insert(key, Lost { lock, is_evicted, is_recorded: false });
}

/// Whether locks are to be put back, here or on replicas and in the AOF.
pub(crate) fn has_lost() -> bool {
    let taken = TAKEN.borrow();
    !taken.lost.is_empty() || taken.is_unrecorded || loading::has_work()
}

/// Whether locks are to be put back, or are over that have no native TTL.
pub(crate) fn has_work(now: Millis) -> bool {
    has_lost() || next_due().is_some_and(|end| end <= now)
}

/// When the first lock without a native TTL ends. A replica ends none.
pub(crate) fn next_due() -> Option<Millis> {
    TAKEN.borrow().untimed.iter().next().map(|(end, _)| end).filter(|_| role::is_primary())
}

/// The keys whose locks are to be put back. That happens when somebody opens them.
pub(crate) fn lost() -> Vec<KeyBuf> {
    TAKEN.borrow().lost.keys().cloned().collect()
}

/// The locks that are over and have no native TTL.
pub(crate) fn ended(now: Millis) -> Vec<KeyBuf> {
    TAKEN.borrow().untimed.take_due(now, BATCH)
}

/// Hands out the locks that replicas and the AOF must have back now, though here they come later.
pub(super) fn record_later(mut record: impl FnMut(Key<'_>, &Lock)) {
    let taken = &mut *TAKEN.borrow();
    if !std::mem::take(&mut taken.is_unrecorded) {
        return;
    }
    for (key, lost) in &mut taken.later {
        if !std::mem::replace(&mut lost.is_recorded, true) {
            record(key.as_key(), &lost.lock);
        }
    }
}

/// Takes out the lock that is to be put back at a key.
pub(crate) fn take(key: Key<'_>) -> Option<Lost> {
    let taken = &mut *TAKEN.borrow();
    if taken.lost.is_empty() && taken.later.is_empty() {
        return None;
    }
    let key = key.to_buf();
    taken.lost.remove(&key).or_else(|| taken.later.remove(&key))
}

/// All locks that are to be put back, for a dump.
pub(crate) fn copies<T>(copy: impl Fn(&Lock) -> T) -> Vec<(KeyBuf, T)> {
    let taken = TAKEN.borrow();
    let all = taken.lost.iter().chain(&taken.later);
    all.map(|(key, lost)| (key.clone(), copy(&lost.lock))).collect()
}

/// A copy of the lock that is to be put back at a key, for those who only look.
pub(crate) fn peek(key: Key<'_>) -> Option<Lock> {
    let taken = TAKEN.borrow();
    let key = key.to_buf();
    taken.lost.get(&key).or_else(|| taken.later.get(&key)).map(|lost| lost.lock.clone())
}

/// Whether the server evicts only keys with a TTL. A lock without one is safe there. Under the other policies, it would
/// gain nothing for the memory that it takes to [`watch`] it.
pub(super) fn ttl_invites_eviction(ctx: Ctx<'_>) -> bool {
    if let Some(known) = TAKEN.borrow().ttl_invites_eviction {
        return known;
    }

    // CONFIG may be renamed. A module reads INFO without a command.
    let policy = ctx.server_info(c"memory", &[c"maxmemory_policy"]).pop().flatten();
    let invites = policy.is_none_or(|policy| !policy.starts_with("allkeys"));
    *TAKEN.borrow().ttl_invites_eviction.insert(invites)
}

/// A lock has come back. If the server takes it again before its next tick, it stays away until then.
pub(super) fn returned(key: Key<'_>) {
    let hash = hash(key);
    TAKEN.borrow().returned.entry(hash, |other| *other == hash, |other| *other).or_insert(hash);
}

/// A lock has no native TTL, and ends at this point.
pub(super) fn watch(key: Key<'_>, end: Millis) {
    TAKEN.borrow().untimed.insert(end, key);
}

/// Whether any lock is watched.
pub(super) fn is_watching() -> bool {
    !TAKEN.borrow().untimed.is_empty()
}

/// A lock that was to end at this point has a native TTL again, or has left its key.
pub(crate) fn unwatch(key: Key<'_>, end: Millis) {
    if is_watching() {
        TAKEN.borrow().untimed.remove(end, key);
    }
}

fn hash(key: Key<'_>) -> u64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    HASHER.hash_one(key.name)
}

/// The locks that had to wait for the next tick of the server may come back now.
pub(crate) fn end_delay() {
    let taken = &mut *TAKEN.borrow();
    taken.returned = HashTable::new();
    taken.ttl_invites_eviction = None;
    taken.lost.append(&mut taken.later);
}

/// A database was emptied, or all of them.
pub(crate) fn forget(db: Option<Db>) {
    let taken = &mut *TAKEN.borrow();
    let stays = |key: &KeyBuf| db.is_some_and(|db| key.db != db);
    taken.lost.retain(|key, _| stays(key));
    taken.later.retain(|key, _| stays(key));
    taken.is_unrecorded &= !taken.later.is_empty();
    taken.untimed.move_all(|other| db.is_some_and(|db| other != db).then_some(other));
}

pub(crate) fn swap(one: Db, other: Db) {
    let taken = &mut *TAKEN.borrow();
    let moved = |mut key: KeyBuf| {
        key.swap(one, other);
        key
    };
    for lost in [&mut taken.lost, &mut taken.later] {
        *lost = std::mem::take(lost).into_iter().map(|(key, lost)| (moved(key), lost)).collect();
    }
    taken.untimed.move_all(|db| Some(moved(KeyBuf { db, ..KeyBuf::default() }).db));
}
