//! Points in time, and lengths of time. The core never reads a clock: the caller passes the time.
//!
//! A [`Moment`] says when, and a [`Span`] says how long. Both have a resolution of one millisecond.

use core::num::NonZeroU64;
use core::ops::{Add, AddAssign, Div, Sub, SubAssign};
use core::time::Duration;

/// A point on the server's steady (monotonic) clock. The clock also runs while the machine is suspended.
///
/// Two clocks that can stand still use this type, too: the uptime by which mailboxes age, and the time in which a primary has
/// a majority. Their readings must not be compared with those of the steady clock.
///
/// All arithmetic saturates, so a point never wraps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment {
    millis: u64,
}

impl Moment {
    /// The start of the clock, which is earlier than any other point.
    pub const START: Self = Self::from_millis(0);

    /// Later than any other point.
    pub const NEVER: Self = Self::from_millis(u64::MAX);

    /// The point `millis` milliseconds after the start of the clock.
    #[inline]
    pub const fn from_millis(millis: u64) -> Self {
        Self { millis }
    }

    /// The milliseconds since the start of the clock.
    #[inline]
    pub const fn as_millis(self) -> u64 {
        self.millis
    }

    /// The point `ttl` later.
    #[inline]
    pub fn after(self, ttl: Ttl) -> Self {
        self.plus(ttl.get())
    }

    /// The point `span` later, or [`NEVER`](Self::NEVER).
    #[inline]
    pub const fn plus(self, span: Span) -> Self {
        Self::from_millis(self.millis.saturating_add(span.millis))
    }

    /// The point `span` earlier, or [`START`](Self::START).
    #[inline]
    pub const fn minus(self, span: Span) -> Self {
        Self::from_millis(self.millis.saturating_sub(span.millis))
    }

    /// The time since `earlier`; zero when `earlier` is later.
    #[inline]
    pub const fn since(self, earlier: Self) -> Span {
        Span::from_millis(self.millis.saturating_sub(earlier.millis))
    }
}

/// A length of time. It has half the size of a [`Duration`], and compares in one instruction.
///
/// Its operators overflow like those of `u64`. For a length that a client or a file has supplied, use the saturating methods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    millis: u64,
}

impl Span {
    /// No time.
    pub const ZERO: Self = Self::from_millis(0);

    /// The shortest time that the clock can measure.
    pub const MILLISECOND: Self = Self::from_millis(1);

    /// Longer than any other length.
    pub const MAX: Self = Self::from_millis(u64::MAX);

    /// A length of `millis` milliseconds.
    #[inline]
    pub const fn from_millis(millis: u64) -> Self {
        Self { millis }
    }

    /// A length of `secs` seconds.
    #[inline]
    pub const fn from_secs(secs: u64) -> Self {
        Self::from_millis(secs * 1_000)
    }

    /// The length in milliseconds.
    #[inline]
    pub const fn as_millis(self) -> u64 {
        self.millis
    }

    /// Whether the length is [`ZERO`](Self::ZERO).
    #[inline]
    pub const fn is_zero(self) -> bool {
        self.millis == 0
    }

    /// The length multiplied by `factor`. Unlike an operator, this method can define a constant.
    #[inline]
    pub const fn times(self, factor: u64) -> Self {
        Self::from_millis(self.millis * factor)
    }

    /// The sum of both lengths, or [`MAX`](Self::MAX).
    #[inline]
    pub const fn saturating_add(self, other: Self) -> Self {
        Self::from_millis(self.millis.saturating_add(other.millis))
    }

    /// The difference of both lengths; zero when `other` is longer.
    #[inline]
    pub const fn saturating_sub(self, other: Self) -> Self {
        Self::from_millis(self.millis.saturating_sub(other.millis))
    }

    /// The sum of both lengths; `None` if it exceeds [`MAX`](Self::MAX).
    #[inline]
    pub(crate) fn checked_add(self, other: Self) -> Option<Self> {
        self.millis.checked_add(other.millis).map(Self::from_millis)
    }
}

impl Add for Span {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        Self::from_millis(self.millis + other.millis)
    }
}

impl AddAssign for Span {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl Sub for Span {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self::from_millis(self.millis - other.millis)
    }
}

impl SubAssign for Span {
    #[inline]
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

impl Div<u64> for Span {
    type Output = Self;

    #[inline]
    fn div(self, divisor: u64) -> Self {
        Self::from_millis(self.millis / divisor)
    }
}

impl From<Span> for Duration {
    #[inline]
    fn from(span: Span) -> Self {
        Self::from_millis(span.millis)
    }
}

/// The length of a lease. It is never zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ttl {
    millis: NonZeroU64,
}

impl Ttl {
    /// A lease's length of `span`; `None` for zero.
    #[inline]
    pub fn new(span: Span) -> Option<Self> {
        NonZeroU64::new(span.millis).map(|millis| Self { millis })
    }

    /// The length as a [`Span`].
    #[inline]
    pub fn get(self) -> Span {
        Span::from_millis(self.millis.get())
    }
}

/// The time of a transaction. The caller reads the clocks once.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The steady clock, for leases and waits.
    pub at: Moment,
    /// Wall time in microseconds since 1970, for fencing tokens.
    pub wall_micros: u64,
}

/// Wall time minus steady time, in milliseconds. Records carry wall time, since each server has its own steady clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offset(pub i64);

impl Offset {
    /// Wall time, in milliseconds since 1970, of a point on the steady clock.
    pub fn to_wall(self, at: Moment) -> u64 {
        let Self(offset) = self;
        at.millis.saturating_add_signed(offset)
    }

    /// The point on the steady clock of a wall time.
    pub fn to_steady(self, wall: u64) -> Moment {
        let Self(offset) = self;
        Moment::from_millis(wall.saturating_add_signed(offset.saturating_neg()))
    }
}

/// Short constructors for tests, whose tables have many lengths.
#[cfg(test)]
pub(crate) mod shorthand {
    use super::Span;

    pub(crate) const fn ms(millis: u64) -> Span {
        Span::from_millis(millis)
    }

    pub(crate) const fn secs(secs: u64) -> Span {
        Span::from_secs(secs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_length_is_never_zero_and_a_point_never_wraps() {
        assert_eq!(Ttl::new(Span::ZERO), None);
        let longest = Ttl::new(Span::MAX).unwrap();
        assert_eq!(longest.get(), Span::MAX);
        assert_eq!(Moment::from_millis(5).after(longest), Moment::NEVER);
        assert_eq!(Moment::from_millis(5).since(Moment::from_millis(7)), Span::ZERO);
        assert_eq!(Moment::from_millis(7).since(Moment::from_millis(5)), Span::from_millis(2));
    }

    #[test]
    fn points_saturate_at_both_ends_of_the_clock() {
        let point = Moment::from_millis(5);

        assert_eq!(point.plus(Span::MILLISECOND), Moment::from_millis(6));
        assert_eq!(point.minus(Span::MILLISECOND), Moment::from_millis(4));
        assert_eq!(point.plus(Span::MAX), Moment::NEVER);
        assert_eq!(point.minus(Span::MAX), Moment::START);
    }

    #[test]
    fn spans_calculate_in_milliseconds() {
        let second = Span::from_secs(1);

        assert_eq!((second + Span::MILLISECOND).as_millis(), 1_001);
        assert_eq!((second - Span::MILLISECOND).as_millis(), 999);
        assert_eq!((second.times(2) / 3).as_millis(), 666);
        assert_eq!(Duration::from(second), Duration::from_secs(1));

        assert_eq!(second.saturating_add(Span::MAX), Span::MAX);
        assert_eq!(second.saturating_sub(Span::MAX), Span::ZERO);
        assert_eq!(second.checked_add(Span::MAX), None);
    }

    #[test]
    fn no_offset_wraps() {
        for offset in [Offset(i64::MIN), Offset(-1), Offset(0), Offset(1), Offset(i64::MAX)] {
            for point in [0, 1, u64::MAX - 1, u64::MAX] {
                let _ = (offset.to_wall(Moment::from_millis(point)), offset.to_steady(point));
            }
        }
        assert_eq!(Offset(-5).to_wall(Moment::from_millis(3)), 0);
        assert_eq!(Offset(5).to_steady(3), Moment::START);
    }

    proptest! {
        #[test]
        fn wall_and_steady_time_are_inverse(at in 1_u64 << 42..1 << 52, offset in -(1_i64 << 41)..1 << 52) {
            prop_assert_eq!(Offset(offset).to_steady(Offset(offset).to_wall(Moment::from_millis(at))), Moment::from_millis(at));
        }
    }
}
