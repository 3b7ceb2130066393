//! The restored locks that the module must expire itself.
//!
//! A lock is restored without a native TTL if that TTL would only make the server remove it again, as under the policy
//! `volatile-lru`. The server then never expires the key. So its end is scheduled here, and the drain deletes it.

use super::deadlines::Deadlines;
use redislock_core::{Db, Key, KeyBuf, Moment};

/// How many locks without a native TTL are expired in one event-loop iteration.
const BATCH: usize = 1_000;

pub(crate) struct Expiries {
    /// An entry that is left over from a lock that has gone only costs one lookup of its key.
    deadlines: Deadlines,
}

impl Expiries {
    pub(crate) const fn new() -> Self {
        Self { deadlines: Deadlines::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// Has the module expire the lock of this key at `end`.
    #[cold]
    pub(crate) fn schedule_expiry(&mut self, key: Key<'_>, end: Moment) {
        self.deadlines.insert(end, key);
    }

    /// Cancels the expiry at `end`, if there is one: the lock has a native TTL again, or has left its key.
    #[cold]
    pub(crate) fn cancel_expiry(&mut self, key: Key<'_>, end: Moment) {
        if !self.is_empty() {
            self.deadlines.remove(end, key);
        }
    }

    /// When the next lock expires. Every command asks, and nearly always there is none.
    pub(crate) fn next_due(&self) -> Option<Moment> {
        if self.is_empty() { None } else { self.first_deadline() }
    }

    #[cold]
    fn first_deadline(&self) -> Option<Moment> {
        self.deadlines.iter().next().map(|(end, _)| end)
    }

    /// Takes out a batch of the keys whose locks have expired.
    pub(crate) fn take_expired(&mut self, now: Moment) -> Vec<KeyBuf> {
        self.deadlines.take_due(now, BATCH)
    }

    /// Forgets the locks of a database that was flushed; of all databases for `None`.
    pub(crate) fn forget(&mut self, flushed: Option<Db>) {
        let stays = |db: Db| flushed.is_some_and(|flushed| db != flushed);

        self.deadlines.move_all(|db| stays(db).then_some(db));
    }

    /// Follows the locks when SWAPDB swaps two databases.
    pub(crate) fn swap(&mut self, one: Db, other: Db) {
        self.deadlines.move_all(|db| match db {
            _ if db == one => Some(other),
            _ if db == other => Some(one),
            _ => Some(db),
        });
    }
}
