//! Remembers the keys on which this client has just ended a long *turn*, the time from a grant to its release.
//!
//! Over several nodes, a loop that locks one key again at once can pass the next waiter. That waiter keeps the first node
//! for an eighth of the node timeout, so after a short turn it is served anyway. After a long one, the loop has to yield.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;

use crate::time::Moment;

/// A turn is long if it lasts for more than the node timeout divided by this.
const LONG_TURN_DIVISOR: u32 = 10;

type Keys = Arc<[Vec<u8>]>;

#[derive(Clone, Debug)]
pub(crate) struct Turns {
    node_timeout: Duration,
    /// For each key: until when its last long turn counts. That is one node timeout, which covers the hand-off.
    counts_until: FxHashMap<Keys, Moment>,
    /// When to remove the entries that no longer count.
    sweep_at: Moment,
}

impl Turns {
    pub(crate) fn new(node_timeout: Duration) -> Self {
        Self { node_timeout, counts_until: FxHashMap::default(), sweep_at: Moment::default() }
    }

    /// Remembers a turn that ends now, if it was long.
    pub(crate) fn note_end(&mut self, keys: &Keys, granted_at: Moment, now: Moment) {
        if now.since(granted_at) <= self.node_timeout / LONG_TURN_DIVISOR {
            return;
        }

        // Most keys are never locked again.
        if self.sweep_at <= now {
            self.counts_until.retain(|_, until| now < *until);
            self.counts_until.shrink_to_fit();
            self.sweep_at = now.after(self.node_timeout);
        }

        self.counts_until.insert(keys.clone(), now.after(self.node_timeout));
    }

    /// Returns whether a long turn on these keys has just ended, and forgets it.
    pub(crate) fn take_long_turn(&mut self, keys: &Keys, now: Moment) -> bool {
        self.counts_until.remove(keys).is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::at(Duration::from_millis(millis))
    }

    fn keys(number: u64) -> Keys {
        [number.to_string().into_bytes()].into()
    }

    #[test]
    fn each_key_of_a_burst_is_remembered_once() {
        let mut turns = Turns::new(Duration::from_millis(500));
        for number in 0..1000 {
            turns.note_end(&keys(number), at(0), at(100));
        }

        assert!((0..1000).all(|number| turns.take_long_turn(&keys(number), at(101))));
        assert!(!turns.take_long_turn(&keys(0), at(101)));
    }

    #[test]
    fn keys_that_are_never_locked_again_are_forgotten() {
        let mut turns = Turns::new(Duration::from_millis(500));

        for millis in 100..10_000 {
            turns.note_end(&keys(millis), at(0), at(millis));
            assert!(turns.counts_until.len() <= 1000);
        }
    }
}
