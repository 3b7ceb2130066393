//! The clock that validity is judged by.

use std::time::Duration;

/// A moment on this machine's clock that nobody can set. On Linux, Android and Apple's systems it goes on counting while
/// the machine sleeps: a laptop that slept past its lease knows at once that it holds the lock no more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(Duration);

impl Moment {
    pub(crate) const NEVER: Self = Self(Duration::MAX);

    #[cfg(all(
        any(target_os = "linux", target_os = "android", target_vendor = "apple"),
        not(redislock_steady_clock)
    ))]
    pub(crate) fn now() -> Self {
        // Apple's monotonic clock counts sleep. The standard library's `Instant` uses another one there.
        #[cfg(target_vendor = "apple")]
        let clock = rustix::time::ClockId::Monotonic;
        #[cfg(not(target_vendor = "apple"))]
        let clock = rustix::time::ClockId::Boottime;

        let time = rustix::time::clock_gettime(clock);
        Self(Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0)))
    }

    #[cfg(not(all(
        any(target_os = "linux", target_os = "android", target_vendor = "apple"),
        not(redislock_steady_clock)
    )))]
    pub(crate) fn now() -> Self {
        use std::sync::LazyLock;
        use std::time::Instant;

        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self(START.elapsed())
    }

    /// A moment of a simulated clock.
    #[cfg(test)]
    pub(crate) const fn at(duration: Duration) -> Self {
        Self(duration)
    }

    /// How much time has passed since `earlier`; zero when `earlier` is not earlier.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The moment `duration` before this one, if the clock ran then.
    pub(crate) fn before(self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }

    /// The moment `duration` after this one, or the end of time where that is later than can be told.
    pub(crate) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

/// The largest number of milliseconds that every client's number type holds.
pub(crate) const MAX_MILLIS: u64 = (1 << 53) - 1;

/// A duration as the server counts it: in whole milliseconds, rounded up, so that nothing is shorter than asked, and
/// never zero, which the server reads as 'without limit'.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).clamp(1, MAX_MILLIS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn b10_b12_durations_round_up_and_stay_in_range() {
        for (nanos, expected) in
            [(0, 1), (1, 1), (999_000, 1), (1_000_000, 1), (1_000_001, 2), (1_500_000_000, 1500)]
        {
            assert_eq!(millis(Duration::from_nanos(nanos)), expected);
        }
        assert_eq!(millis(Duration::MAX), MAX_MILLIS);
    }

    #[test]
    fn the_clock_goes_on() {
        let earlier = Moment::now();
        std::thread::sleep(Duration::from_millis(2));
        assert!(Moment::now().since(earlier) >= Duration::from_millis(2));
        assert!(earlier.after(Duration::MAX) > Moment::now());
    }
}
