//! The limit for the work of all deadlock searches.
//!
//! The core has no clock that runs during a transaction, so it counts work in steps. A step takes roughly 100 ns.

use crate::time::{Moment, Span};

/// The steps that it costs to read one holder or waiter from the live queues and keys.
pub(super) const VISIT: u64 = 6;

/// How many steps the budget gains each millisecond. This limits searches to about a tenth of the server's time.
const REFILL: u64 = 1_000;

/// The steps of one slice of deferred searching. Requests leave that many in the budget, so they can't starve it.
const SLICE: u64 = 20_000;

/// The most steps that the budget holds. It limits how long the search of one request stalls the server.
const CAPACITY: u64 = 100_000;

/// The steps that every request gets without the budget. They cover the shortcuts and a cycle of a few owners, so those
/// are still decided at once while other clients use up the budget.
const PER_REQUEST: u64 = 32 * VISIT;

/// A token bucket of steps.
#[derive(Clone, Debug, Default)]
pub(super) struct Budget {
    /// How many steps were missing from a full bucket at the time `at`.
    used: u64,
    at: Moment,
    /// All steps so far.
    total: u64,
}

/// The steps that one search, or one slice, may still take.
#[derive(Debug)]
pub(super) struct Steps {
    granted: u64,
    left: u64,
    /// How many of the granted steps the budget does not pay for.
    free: u64,
}

/// A search has used all of its steps.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutOfSteps;

impl Budget {
    /// The steps for the search of a request with this many keys.
    pub(super) fn for_request(&mut self, keys: usize, now: Moment) -> Steps {
        self.refill(now);

        let free = PER_REQUEST + keys as u64 * VISIT;
        let granted = free + (CAPACITY - SLICE).saturating_sub(self.used);
        Steps { granted, left: granted, free }
    }

    /// The steps for one slice. Call it no earlier than [`next_slice`](Self::next_slice) says.
    pub(super) fn for_slice(&mut self, now: Moment) -> Steps {
        self.refill(now);

        Steps { granted: SLICE, left: SLICE, free: 0 }
    }

    /// Charges the steps that a search or a slice has taken.
    pub(super) fn charge(&mut self, steps: &Steps) {
        let taken = steps.granted - steps.left;

        self.used += taken.saturating_sub(steps.free);
        self.total += taken;
    }

    /// When the budget has enough steps for a slice.
    pub(super) fn next_slice(&self) -> Moment {
        let missing = self.used.saturating_sub(CAPACITY - SLICE);

        self.at.plus(Span::from_millis(missing.div_ceil(REFILL)))
    }

    #[cfg(test)]
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    #[cfg(test)]
    pub(super) fn use_up(&mut self, until: Moment) {
        self.used = CAPACITY + until.since(self.at).as_millis() * REFILL;
    }

    fn refill(&mut self, now: Moment) {
        self.used = self.used.saturating_sub(now.since(self.at).as_millis().saturating_mul(REFILL));
        self.at = now;
    }
}

impl Steps {
    pub(super) fn take(&mut self, count: u64) -> Result<(), OutOfSteps> {
        self.left = self.left.checked_sub(count).ok_or(OutOfSteps)?;
        Ok(())
    }
}
