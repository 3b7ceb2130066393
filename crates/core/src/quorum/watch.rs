//! Whether Sentinel watches this primary, and whether it could promote a replica that is not connected.

use crate::time::{Moment, Span};

/// The least time between two checks whether Sentinel watches this server.
const CHECK_INTERVAL: Span = Span::from_secs(10);

/// For how long after such a check the server counts as watched. All Sentinels may be reconnecting at the next one.
const WATCH_MEMORY: Span = CHECK_INTERVAL.times(3);

/// For how long Sentinel may promote a replica that has lost its link: ten times its default `down-after-milliseconds`.
const REPLICA_MEMORY: Span = Span::from_secs(300);

/// What a primary remembers of Sentinel between two checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SentinelWatch {
    next_check: Moment,
    watched_until: Moment,
    /// Until when Sentinel could promote the replica that was last connected.
    replica_until: Moment,
}

impl SentinelWatch {
    /// For a process whose predecessor was watched. Loading the data can take any time.
    pub(super) fn inherited() -> Self {
        Self { watched_until: Moment::NEVER, ..Self::default() }
    }

    /// Whether it is time for [`note_check`](Self::note_check). Sentinel can't replace a primary that has had no replica for long.
    pub fn needs_check(&self, now: Moment) -> bool {
        now < self.replica_until && self.next_check <= now
    }

    /// Says whether a Sentinel has subscribed to this server.
    pub fn note_check(&mut self, is_watched: bool, now: Moment) {
        self.next_check = now.plus(CHECK_INTERVAL);

        if is_watched {
            self.prolong(now);
        }
    }

    pub(super) fn prolong(&mut self, now: Moment) {
        self.watched_until = now.plus(WATCH_MEMORY);
    }

    pub(super) fn note_replica(&mut self, now: Moment) {
        self.replica_until = now.plus(REPLICA_MEMORY);
    }

    #[inline]
    pub(super) fn is_on(&self, time: Moment) -> bool {
        time < self.watched_until
    }

    #[inline]
    pub(super) fn could_promote(&self, time: Moment) -> bool {
        self.is_on(time) && time < self.replica_until
    }
}
