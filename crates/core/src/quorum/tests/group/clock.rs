//! The clocks of servers and clients. No machine can read the model's [`TrueTime`].

use crate::record::Timing;
use crate::time::{Moment, Offset, Span};

/// The time since the start of a history. A [`Moment`] is what the clock of one machine shows.
pub(crate) type TrueTime = Span;

/// The wall time at which every history begins.
const EPOCH: u64 = 1_000_000_000;

/// The monotonic clock and the wall clock of one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Clock {
    /// How far the monotonic clock advances in 10,000 true milliseconds.
    pub(crate) rate: u64,
    /// How far the wall clock is ahead of the true time.
    pub(crate) wall_lead: Span,
}

impl Clock {
    /// The slowest clock. It shows the true time.
    pub(crate) const SLOW: Self = Self { rate: 10_000, wall_lead: Span::ZERO };

    /// The fastest clock that the safety argument allows beside a slow one.
    pub(crate) const FAST: Self = Self { rate: 10_100, wall_lead: Span::ZERO };

    /// What the monotonic clock shows at this true time.
    pub(crate) fn monotonic(self, time: TrueTime) -> Moment {
        Moment::START.plus(time.times(self.rate) / Self::SLOW.rate)
    }

    /// The first true time at which the monotonic clock shows this reading.
    pub(crate) fn time_of(self, reading: Moment) -> TrueTime {
        Span::from_millis((reading.as_millis() * Self::SLOW.rate).div_ceil(self.rate))
    }

    /// What the wall clock shows at this true time.
    pub(crate) fn wall(self, time: TrueTime) -> u64 {
        EPOCH + (time + self.wall_lead).as_millis()
    }

    /// How the machine reads the deadlines in its own files.
    pub(crate) fn file_timing(self, time: TrueTime) -> Timing {
        self.offset(time).into()
    }

    /// How it writes and reads the deadlines that pass between two servers.
    pub(crate) fn transfer_timing(self, time: TrueTime) -> Timing {
        Timing::transfer(self.offset(time), self.monotonic(time))
    }

    fn offset(self, time: TrueTime) -> Offset {
        Offset((self.wall(time) - self.monotonic(time).as_millis()).cast_signed())
    }
}
