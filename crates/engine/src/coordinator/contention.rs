//! Remembers which keys were contended recently, so that the next request for one can join its queue at once.
//!
//! A request usually first asks all nodes without waiting. For a contended lock, that wastes a round trip. Over several
//! nodes it also takes nodes away from the waiter whose turn has just come.
//!
//! An application may use millions of keys, so they are not stored. Each key hashes to one of a fixed number of buckets,
//! which holds an expiry time. After a collision, a request may join the queue of a free lock. It is granted at once, so
//! that costs at most a round trip.

use std::hash::BuildHasher;
use std::time::Duration;

use rustc_hash::FxBuildHasher;

use crate::terms::Terms;
use crate::time::Moment;

/// How long a key counts as contended. After that, its requests return to the path that is faster for a free lock.
const CONTENDED_FOR: Duration = Duration::from_secs(5);

const BUCKETS: usize = 256;

pub(super) struct Contention {
    /// For each bucket: until when its keys count as contended.
    contended_until: [Moment; BUCKETS],
}

impl Contention {
    pub(super) fn new() -> Self {
        Self { contended_until: [Moment::default(); BUCKETS] }
    }

    /// Records that a request for these keys has found them held by somebody else.
    pub(super) fn mark(&mut self, terms: &Terms, now: Moment) {
        self.contended_until[bucket(terms)] = now.after(CONTENDED_FOR);
    }

    /// Makes the next request for these keys ask all nodes again.
    pub(super) fn clear(&mut self, terms: &Terms) {
        self.contended_until[bucket(terms)] = Moment::default();
    }

    pub(super) fn is_contended(&self, terms: &Terms, now: Moment) -> bool {
        now < self.contended_until[bucket(terms)]
    }
}

fn bucket(terms: &Terms) -> usize {
    FxBuildHasher.hash_one(&terms.keys) as usize % BUCKETS
}
