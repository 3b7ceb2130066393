//! Histograms of waiting and holding times, for INFO.

/// A histogram. Each duration is counted in the first bucket whose upper bound it does not exceed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    counts: [u64; BOUNDS.len() + 1],
    sum: u64,
}

/// The upper bounds of the buckets, in milliseconds.
const BOUNDS: [u64; 7] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000];

impl Durations {
    pub(crate) fn add(&mut self, millis: u64) {
        let bucket = BOUNDS.iter().take_while(|bound| **bound < millis).count();

        self.counts[bucket] += 1;
        self.sum = self.sum.saturating_add(millis);
    }

    /// The cumulative buckets: each upper bound in milliseconds, and how many durations were at most that long.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        BOUNDS.into_iter().zip(self.counts.iter().scan(0, |sum, count| {
            *sum += count;
            Some(*sum)
        }))
    }

    /// How many durations were counted.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all durations, in milliseconds.
    pub fn sum(&self) -> u64 {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::Durations;
    use std::vec::Vec;

    #[test]
    fn buckets_hold_all_that_is_shorter() {
        let mut durations = Durations::default();
        [0, 1, 2, 1_000_000, 1_000_001, u64::MAX].into_iter().for_each(|millis| durations.add(millis));

        let counts: Vec<u64> = durations.buckets().map(|(_, count)| count).collect();
        assert_eq!(counts, [2, 3, 3, 3, 3, 3, 4]);
        assert_eq!((durations.count(), durations.sum()), (6, u64::MAX));
    }
}
