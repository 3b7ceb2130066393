//! Fencing tokens and their counter.

/// A fencing token: an integer below 2^53, which is exact in the number types of all clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fence {
    number: u64,
}

impl Fence {
    /// The greatest token.
    pub const MAX: Self = Self { number: (1 << 53) - 1 };

    /// The token with this number; `None` from 2^53 on.
    pub fn new(number: u64) -> Option<Self> {
        (number <= Self::MAX.number).then_some(Self { number })
    }

    /// The number.
    pub fn get(self) -> u64 {
        self.number
    }
}

/// The highest token that this data set has seen. It never falls.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counter {
    last: Fence,
}

impl Counter {
    /// How far ahead of the clock LOCK.FENCE may raise the counter: a day, in microseconds. Without a limit, one
    /// request could use up all tokens.
    pub const LEAP_MAX: u64 = 24 * 3600 * 1_000_000;

    /// The highest token seen.
    pub fn last(self) -> Fence {
        self.last
    }

    /// The token of the next grant; `None` when no tokens are left. It is above the counter. It is also at least the
    /// wall time, so that tokens still rise if the counter was lost.
    pub(crate) fn next(self, wall_micros: u64) -> Option<Fence> {
        Fence::new((self.last.number + 1).max(wall_micros))
    }

    /// Raises the counter to a token that was seen.
    pub fn raise(&mut self, seen: Fence) {
        self.last = self.last.max(seen);
    }

    /// The greatest token that a client may set with LOCK.FENCE now.
    pub fn ceiling(self, wall_micros: u64) -> Fence {
        let number = wall_micros.saturating_add(Self::LEAP_MAX).min(Fence::MAX.number);
        self.last.max(Fence { number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_stay_below_2_to_the_53() {
        assert_eq!(Fence::new(Fence::MAX.get()), Some(Fence::MAX));
        assert_eq!(Fence::new(1 << 53), None);
        assert_eq!(Fence::new(u64::MAX), None);
    }

    #[test]
    fn the_next_token_is_the_higher_of_counter_and_clock() {
        let mut counter = Counter::default();
        assert_eq!(counter.next(0), Fence::new(1));
        assert_eq!(counter.next(70), Fence::new(70));

        counter.raise(Fence { number: 70 });
        counter.raise(Fence { number: 30 });
        assert_eq!(counter.last(), Fence { number: 70 });
        assert_eq!(counter.next(70), Fence::new(71));

        counter.raise(Fence::MAX);
        assert_eq!(counter.next(0), None);
        assert_eq!(Counter::default().next(u64::MAX), None);
    }

    #[test]
    fn the_ceiling_is_a_day_ahead_of_the_clock_or_what_was_seen() {
        assert_eq!(Counter::default().ceiling(5), Fence { number: 5 + 86_400 * 1_000_000 });
        assert_eq!(Counter::default().ceiling(u64::MAX), Fence::MAX);
        assert_eq!(Counter { last: Fence::MAX }.ceiling(5), Fence::MAX);
    }
}
