//! Histograms of waiting and holding times, for INFO.

use crate::time::Span;

/// A histogram. Each duration is counted in the first bucket whose upper bound it does not exceed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    counts: [u64; BOUNDS.len() + 1],
    sum: Span,
}

/// The upper bounds of the buckets.
const BOUNDS: [Span; 7] = [
    Span::from_millis(1),
    Span::from_millis(10),
    Span::from_millis(100),
    Span::from_secs(1),
    Span::from_secs(10),
    Span::from_secs(100),
    Span::from_secs(1_000),
];

impl Durations {
    pub(crate) fn add(&mut self, duration: Span) {
        let bucket = BOUNDS.iter().take_while(|bound| **bound < duration).count();

        self.counts[bucket] += 1;
        self.sum = self.sum.saturating_add(duration);
    }

    /// The cumulative buckets: each upper bound, and how many durations were at most that long.
    pub fn buckets(&self) -> impl Iterator<Item = (Span, u64)> {
        BOUNDS.into_iter().zip(self.counts.iter().scan(0, |sum, count| {
            *sum += count;
            Some(*sum)
        }))
    }

    /// How many durations were counted.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all durations.
    pub fn sum(&self) -> Span {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::{Durations, Span};
    use std::vec::Vec;

    #[test]
    fn buckets_hold_all_that_is_shorter() {
        let mut durations = Durations::default();
        [0, 1, 2, 1_000_000, 1_000_001, u64::MAX]
            .into_iter()
            .for_each(|millis| durations.add(Span::from_millis(millis)));

        let counts: Vec<u64> = durations.buckets().map(|(_, count)| count).collect();
        assert_eq!(counts, [2, 3, 3, 3, 3, 3, 4]);
        assert_eq!((durations.count(), durations.sum()), (6, Span::MAX));
    }
}
