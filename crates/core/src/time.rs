//! Points in time, and lengths of leases. The core never reads a clock: the caller passes the time.

use core::num::NonZeroU64;

/// A point on the server's steady (monotonic) clock, in milliseconds. The clock also runs while the machine is
/// suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub u64);

impl Millis {
    /// Later than any other point.
    pub const NEVER: Self = Self(u64::MAX);

    /// The point `ttl` later.
    pub fn after(self, ttl: Ttl) -> Self {
        self.plus(ttl.get())
    }

    /// The milliseconds since the start of the clock.
    pub fn get(self) -> u64 {
        let Self(millis) = self;
        millis
    }

    /// The point `millis` milliseconds later.
    pub fn plus(self, millis: u64) -> Self {
        let Self(start) = self;
        Self(start.saturating_add(millis))
    }

    /// The point `millis` milliseconds earlier, or the start of the clock.
    pub(crate) fn minus(self, millis: u64) -> Self {
        let Self(start) = self;
        Self(start.saturating_sub(millis))
    }

    /// The milliseconds since `earlier`; 0 when `earlier` is later.
    pub fn since(self, earlier: Self) -> u64 {
        let (Self(end), Self(start)) = (self, earlier);
        end.saturating_sub(start)
    }
}

/// The length of a lease, in milliseconds. It is never zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ttl {
    millis: NonZeroU64,
}

impl Ttl {
    /// A length of `millis` milliseconds; `None` for zero.
    pub fn new(millis: u64) -> Option<Self> {
        NonZeroU64::new(millis).map(|millis| Self { millis })
    }

    /// The length in milliseconds.
    pub fn get(self) -> u64 {
        self.millis.get()
    }
}

/// The time of a transaction. The caller reads the clocks once.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The steady clock, for leases and waits.
    pub at: Millis,
    /// Wall time in microseconds since 1970, for fencing tokens.
    pub wall_micros: u64,
}

/// Wall time minus steady time, in milliseconds. Records carry wall time, since each server has its own steady clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offset(pub i64);

impl Offset {
    /// Wall time, in milliseconds since 1970, of a point on the steady clock.
    pub fn to_wall(self, at: Millis) -> u64 {
        let (Millis(steady), Self(offset)) = (at, self);
        steady.saturating_add_signed(offset)
    }

    /// The point on the steady clock of a wall time.
    pub fn to_steady(self, wall: u64) -> Millis {
        let Self(offset) = self;
        Millis(wall.saturating_add_signed(offset.saturating_neg()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_length_is_never_zero_and_a_point_never_wraps() {
        assert_eq!(Ttl::new(0), None);
        let longest = Ttl::new(u64::MAX).unwrap();
        assert_eq!(longest.get(), u64::MAX);
        assert_eq!(Millis(5).after(longest), Millis(u64::MAX));
        assert_eq!(Millis(5).since(Millis(7)), 0);
        assert_eq!(Millis(7).since(Millis(5)), 2);
    }

    #[test]
    fn no_offset_wraps() {
        for offset in [Offset(i64::MIN), Offset(-1), Offset(0), Offset(1), Offset(i64::MAX)] {
            for point in [0, 1, u64::MAX - 1, u64::MAX] {
                let _ = (offset.to_wall(Millis(point)), offset.to_steady(point));
            }
        }
        assert_eq!(Offset(-5).to_wall(Millis(3)), 0);
        assert_eq!(Offset(5).to_steady(3), Millis(0));
    }

    proptest! {
        #[test]
        fn wall_and_steady_time_are_inverse(at in 1_u64 << 42..1 << 52, offset in -(1_i64 << 41)..1 << 52) {
            prop_assert_eq!(Offset(offset).to_steady(Offset(offset).to_wall(Millis(at))), Millis(at));
        }
    }
}
