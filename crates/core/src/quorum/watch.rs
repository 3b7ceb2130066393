//! Whether Sentinel watches this primary, and whether it could promote a replica that is not connected.

use crate::time::Millis;

/// The least time between two checks whether Sentinel watches this server, in milliseconds.
const CHECK_INTERVAL: u64 = 10_000;

/// For how long after such a check the server counts as watched. All Sentinels may be reconnecting at the next one.
const WATCH_MEMORY: u64 = 3 * CHECK_INTERVAL;

/// For how many milliseconds Sentinel may promote a replica that has lost its link: ten times its default `down-after-milliseconds`.
const REPLICA_MEMORY: u64 = 300_000;

/// What a primary remembers of Sentinel between two checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SentinelWatch {
    next_check: Millis,
    watched_until: Millis,
    /// Until when Sentinel could promote the replica that was last connected.
    replica_until: Millis,
}

impl SentinelWatch {
    /// For a process whose predecessor was watched. Loading the data can take any time.
    pub(super) fn inherited() -> Self {
        Self { watched_until: Millis::NEVER, ..Self::default() }
    }

    /// Whether it is time for [`note_check`](Self::note_check). Sentinel can't replace a primary that has had no replica for long.
    pub fn needs_check(&self, now: Millis) -> bool {
        now < self.replica_until && self.next_check <= now
    }

    /// Says whether a Sentinel has subscribed to this server.
    pub fn note_check(&mut self, is_watched: bool, now: Millis) {
        self.next_check = now.plus(CHECK_INTERVAL);

        if is_watched {
            self.prolong(now);
        }
    }

    pub(super) fn prolong(&mut self, now: Millis) {
        self.watched_until = now.plus(WATCH_MEMORY);
    }

    pub(super) fn note_replica(&mut self, now: Millis) {
        self.replica_until = now.plus(REPLICA_MEMORY);
    }

    #[inline]
    pub(super) fn is_on(&self, time: Millis) -> bool {
        time < self.watched_until
    }

    #[inline]
    pub(super) fn could_promote(&self, time: Millis) -> bool {
        self.is_on(time) && time < self.replica_until
    }
}
