//! Locks that the server took away though a lease in them runs: it evicted them, or expired them early since its wall
//! clock was stepped or their native TTL was changed. They come back.
//!
//! Nothing may be written when the server tells of it. So [`Keys`](super::keys::Keys) puts the lock back where a
//! transaction opens the key and finds it empty: from Redis 7.2 on before the next command, and otherwise at the latest
//! in the drain of the same turn. In the AOF and on replicas the server's own deletion then comes first, and the
//! records of the lock after it.

use crate::ffi::main_thread::MainThread;
use crate::server::role;
use redislock_core::{Db, Key, KeyBuf, Lock, Millis};
use std::collections::{BTreeMap, BTreeSet};

static TAKEN: MainThread<Taken> = MainThread::new(Taken {
    lost: BTreeMap::new(),
    later: BTreeMap::new(),
    is_unrecorded: false,
    untimed: BTreeMap::new(),
    ends: BTreeSet::new(),
    tick: 0,
});

struct Taken {
    /// The locks that are to be put back.
    lost: BTreeMap<KeyBuf, Lost>,
    /// Those that must wait for the next tick of the server. When it is over its memory limit, it would evict the same
    /// locks again and again, and nothing else. Replicas and the AOF get them back at once.
    later: BTreeMap<KeyBuf, Lost>,
    /// Whether one of them is not yet back on replicas and in the AOF.
    is_unrecorded: bool,
    /// The locks that came back without a native TTL: their end, and the tick. The module watches for their end.
    untimed: BTreeMap<KeyBuf, (Millis, u64)>,
    ends: BTreeSet<(Millis, KeyBuf)>,
    /// The server's ticks since the module was loaded.
    tick: u64,
}

/// A lock that is to be put back.
pub(crate) struct Lost {
    pub(super) lock: Lock,
    /// An evicted lock comes back without a native TTL: some policies evict only keys that have one.
    pub(super) is_evicted: bool,
    /// Replicas and the AOF have it back. They get it once more when it is back here: a replica, or a new AOF, may have
    /// been made from the keys in between.
    is_recorded: bool,
}

/// The server has taken a lock away that must come back.
pub(crate) fn taken(key: KeyBuf, lock: Lock, is_evicted: bool) {
    let taken = &mut *TAKEN.borrow();
    let was_back = taken.untimed.get(&key).is_some_and(|(_, tick)| *tick == taken.tick);
    taken.is_unrecorded |= was_back;
    let lost = if was_back { &mut taken.later } else { &mut taken.lost };
    lost.insert(key, Lost { lock, is_evicted, is_recorded: false });
}

/// Whether locks are to be put back, here or on replicas and in the AOF.
pub(crate) fn has_lost() -> bool {
    let taken = TAKEN.borrow();
    !taken.lost.is_empty() || taken.is_unrecorded
}

/// Whether locks are to be put back, or are over that have no native TTL.
pub(crate) fn has_work(now: Millis) -> bool {
    has_lost() || next_due().is_some_and(|end| end <= now)
}

/// When the first lock without a native TTL ends. A replica ends none.
pub(crate) fn next_due() -> Option<Millis> {
    TAKEN.borrow().ends.first().map(|(end, _)| *end).filter(|_| role::is_primary())
}

/// The keys whose locks are to be put back. That happens when somebody opens them.
pub(crate) fn lost() -> Vec<KeyBuf> {
    TAKEN.borrow().lost.keys().cloned().collect()
}

/// The locks that are over and have no native TTL.
pub(crate) fn ended(now: Millis) -> Vec<KeyBuf> {
    let taken = &mut *TAKEN.borrow();
    let mut keys = Vec::new();
    while taken.ends.first().is_some_and(|(end, _)| *end <= now) {
        if let Some((_, key)) = taken.ends.pop_first() {
            taken.untimed.remove(&key);
            keys.push(key);
        }
    }
    keys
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

/// A lock has no native TTL and ends at this point; `None` when it has one now, or is gone.
pub(crate) fn watch(key: Key<'_>, end: Option<Millis>) {
    let taken = &mut *TAKEN.borrow();
    if end.is_none() && taken.untimed.is_empty() {
        return;
    }
    let key = key.to_buf();
    if let Some((old, _)) = taken.untimed.remove(&key) {
        taken.ends.remove(&(old, key.clone()));
    }
    if let Some(end) = end {
        taken.ends.insert((end, key.clone()));
        taken.untimed.insert(key, (end, taken.tick));
    }
}

/// The keys whose locks are watched since they have no native TTL.
pub(crate) fn untimed() -> Vec<KeyBuf> {
    TAKEN.borrow().untimed.keys().cloned().collect()
}

/// The locks that had to wait for the next tick of the server may come back now.
pub(crate) fn end_delay() {
    let taken = &mut *TAKEN.borrow();
    taken.tick += 1;
    taken.lost.append(&mut taken.later);
}

/// A database was emptied, or all of them.
pub(crate) fn forget(db: Option<Db>) {
    let taken = &mut *TAKEN.borrow();
    let stays = |key: &KeyBuf| db.is_some_and(|db| key.db != db);
    taken.lost.retain(|key, _| stays(key));
    taken.later.retain(|key, _| stays(key));
    taken.is_unrecorded &= !taken.later.is_empty();
    taken.untimed.retain(|key, _| stays(key));
    taken.ends.retain(|(_, key)| stays(key));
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
    taken.untimed =
        std::mem::take(&mut taken.untimed).into_iter().map(|(key, end)| (moved(key), end)).collect();
    taken.ends = taken.untimed.iter().map(|(key, (end, _))| (*end, key.clone())).collect();
}
