//! A clock that runs only while the server serves its clients.
//!
//! A client can give no sign of life to a server that is stalled, for example by a slow script or a frozen machine. So
//! mailboxes age by this clock. Leases and timeouts don't: clients measure those by their own clocks.

use crate::time::{Moment, Span};

/// How often the clock must be advanced.
pub(crate) const HEARTBEAT: Span = Span::from_millis(100);

/// The longest gap between two readings that counts in full. The rest of a longer one is a stall.
const GAP_MAX: Span = HEARTBEAT.times(3);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Uptime {
    /// The reading of this clock.
    reading: Moment,
    /// The steady time of that reading.
    read_at: Moment,
}

impl Uptime {
    /// The server runs at `now`. Returns the new reading.
    pub(crate) fn advance(&mut self, now: Moment) -> Moment {
        self.reading = self.reading.plus(now.since(self.read_at).min(GAP_MAX));
        self.skip_to(now);

        self.reading
    }

    /// Leaves out the time since the last reading.
    pub(crate) fn skip_to(&mut self, now: Moment) {
        self.read_at = self.read_at.max(now);
    }

    /// The steady time at which the clock must be advanced next, on its way to the reading `goal`.
    pub(crate) fn next_due(&self, goal: Moment) -> Moment {
        self.read_at.plus(goal.since(self.reading).min(HEARTBEAT))
    }
}
