//! Notices on a replica that its primary may have evicted a lock, and not written it back.
//!
//! The primary replicates an eviction as a DEL, and the restored lock after it. Before Redis 7.2, a command can come in between.
//! If that is FAILOVER, the replica takes over without the lock, although it has the whole stream.

use redislock_core::{Moment, Span};
use std::collections::BTreeMap;

/// For how long a deletion counts. A planned failover gives up earlier by default. An older deletion was a
/// client's, since the primary would have written the lock back.
const MEMORY: Span = Span::from_secs(10);

/// The names of the locks that the primary has deleted lately while a lease ran, and until when that matters.
pub(crate) struct SuspectedEvictions {
    until: BTreeMap<Box<[u8]>, Moment>,
}

impl SuspectedEvictions {
    pub(crate) const fn new() -> Self {
        Self { until: BTreeMap::new() }
    }

    /// The primary has deleted a lock whose last lease ends at `end`.
    pub(crate) fn deleted(&mut self, name: &[u8], end: Moment, now: Moment) {
        self.until.insert(name.into(), end.min(now.plus(MEMORY)));
    }

    /// The primary has sent a record for this key.
    pub(crate) fn written(&mut self, name: &[u8]) {
        self.until.remove(name);
    }

    pub(crate) fn forget_old(&mut self, now: Moment) {
        self.until.retain(|_, until| *until > now);
    }

    /// Whether a lock that the primary has deleted may still be held. This forgets all deletions.
    pub(crate) fn take_any(&mut self, now: Moment) -> bool {
        std::mem::take(&mut self.until).into_values().any(|until| until > now)
    }
}
