//! The section `lock` of INFO: counters, and how long waits and holds took.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::obstacle::Obstacle;

/// A counter of INFO that `top` shows as events per second.
pub(crate) struct Rate {
    pub(crate) title: &'static str,
    pub(crate) field: &'static str,
}

/// In the order of their columns.
pub(crate) const RATES: [Rate; 5] = [
    Rate { title: "GRANT/s", field: "lock_grants" },
    Rate { title: "REFUSE/s", field: "lock_refusals" },
    Rate { title: "HANDOFF/s", field: "lock_handoffs" },
    Rate { title: "RELEASE/s", field: "lock_releases" },
    Rate { title: "EXPIRE/s", field: "lock_lapses" },
];

/// The events per second for each of [`RATES`], if they are known.
pub(crate) type Rates = [Option<f64>; RATES.len()];

/// The reply to `INFO lock`. It is empty if the server lacks the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stats {
    fields: BTreeMap<String, String>,
}

impl Stats {
    pub(crate) fn parse(info: &str) -> Self {
        let pairs = info.lines().filter_map(|line| line.split_once(':'));
        let fields = pairs.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect();

        Self { fields }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// The names and values of all fields that are numbers.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = (&str, u64)> {
        self.fields.iter().filter_map(|(name, value)| Some((name.as_str(), value.parse().ok()?)))
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.fields.get(name)?.parse().ok()
    }

    /// Why the server grants nothing now; `None` if it does grant.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        if self.number("lock_majority") == Some(0) {
            return Some(Obstacle::NoMajority);
        }
        if self.number("lock_stopped") == Some(1) {
            return Some(Obstacle::MayBeReplaced);
        }

        let left = self.number("lock_quarantine").filter(|left| *left > 0)?;
        Some(Obstacle::Quarantine { left: Duration::from_millis(left) })
    }

    /// The same in a few words.
    pub(crate) fn why_not_granting(&self) -> Option<String> {
        Some(match self.obstacle()? {
            Obstacle::NoMajority => "no majority".to_owned(),
            Obstacle::MayBeReplaced => "stopped, since it may have been replaced".to_owned(),
            Obstacle::Quarantine { left } => {
                let cause = self.fields.get("lock_quarantine_cause").map_or("", String::as_str);
                format!("quarantine {}s ({cause})", left.as_millis().div_ceil(1000))
            }
        })
    }

    /// The rates since an earlier sample. A rate is `None` if its counter is missing or was reset.
    pub(crate) fn rates_since(&self, earlier: &Self, elapsed: Duration) -> Rates {
        RATES.map(|Rate { field, .. }| {
            let events = self.number(field)?.checked_sub(earlier.number(field)?)?;
            Some(events as f64 / elapsed.as_secs_f64())
        })
    }

    pub(crate) fn histogram(&self, name: &str) -> Histogram {
        self.fields.get(name).map(|text| Histogram::parse(text)).unwrap_or_default()
    }
}

/// A cumulative histogram of durations, as in Prometheus.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Histogram {
    /// For each upper bound in milliseconds, how many durations were at most that long.
    up_to: BTreeMap<u64, u64>,
    pub(crate) count: u64,
    /// The sum of all durations, in milliseconds.
    sum: u64,
}

impl Histogram {
    /// Reads `le_1=12,le_10=15,count=31,sum=48211`.
    fn parse(text: &str) -> Self {
        let mut histogram = Self::default();

        for (name, value) in text.split(',').filter_map(|part| part.split_once('=')) {
            let value = value.parse().unwrap_or_default();
            let upper_bound = name.strip_prefix("le_").and_then(|bound| bound.parse().ok());

            if let Some(bound) = upper_bound {
                histogram.up_to.insert(bound, value);
            } else if name == "count" {
                histogram.count = value;
            } else if name == "sum" {
                histogram.sum = value;
            }
        }

        histogram
    }

    /// The durations that were added since an earlier sample. If the counters were reset meanwhile, that is all of
    /// them.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        if earlier.count > self.count {
            return self.clone();
        }

        let mut up_to = self.up_to.clone();
        for (bound, count) in &mut up_to {
            let earlier_count = earlier.up_to.get(bound).copied().unwrap_or_default();
            *count = count.saturating_sub(earlier_count);
        }

        Self { up_to, count: self.count - earlier.count, sum: self.sum.saturating_sub(earlier.sum) }
    }

    /// Adds the durations of another histogram.
    pub(crate) fn merge(mut self, other: &Self) -> Self {
        for (bound, count) in &other.up_to {
            *self.up_to.entry(*bound).or_default() += count;
        }

        self.count += other.count;
        self.sum += other.sum;
        self
    }

    /// The upper bound of each bucket, and its own count, which is not cumulative. The last bucket has no bound.
    pub(crate) fn buckets(&self) -> Vec<(Option<Duration>, u64)> {
        let mut buckets = Vec::new();
        let mut in_lower_buckets = 0;

        for (&bound, &cumulative) in &self.up_to {
            buckets.push((Some(Duration::from_millis(bound)), cumulative.saturating_sub(in_lower_buckets)));
            in_lower_buckets = cumulative;
        }

        buckets.push((None, self.count.saturating_sub(in_lower_buckets)));
        buckets
    }

    pub(crate) fn mean(&self) -> Option<Duration> {
        self.sum.checked_div(self.count).map(Duration::from_millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EARLIER: &str =
        "# lock\r\nlock_grants:10\r\nlock_lapses:5\r\nlock_waits:le_1=1,le_10=2,count=2,sum=8\r\n";
    const LATER: &str =
        "# lock\r\nlock_grants:30\r\nlock_lapses:0\r\nlock_waits:le_1=1,le_10=4,count=5,sum=108\r\n";

    #[test]
    fn rates_are_differences_over_time() {
        let rates = Stats::parse(LATER).rates_since(&Stats::parse(EARLIER), Duration::from_secs(4));
        assert_eq!(rates, [Some(5.0), None, None, None, None]);
    }

    #[test]
    fn the_state_says_why_a_server_grants_nothing() {
        let state = |majority, left| {
            let info =
                format!("lock_majority:{majority}\r\nlock_quarantine:{left}\r\nlock_quarantine_cause:start");
            Stats::parse(&info).why_not_granting()
        };

        assert_eq!(state(1, 0), None);
        assert_eq!(state(0, 0).unwrap(), "no majority");
        assert_eq!(state(1, 58_001).unwrap(), "quarantine 59s (start)");
        assert_eq!(Stats::parse(LATER).why_not_granting(), None);

        assert_eq!(Stats::parse("lock_stopped:0").obstacle(), None);
        assert_eq!(
            Stats::parse("lock_stopped:1\r\nlock_quarantine:9").obstacle(),
            Some(Obstacle::MayBeReplaced)
        );
    }

    #[test]
    fn buckets_are_told_apart() {
        let earlier = Stats::parse(EARLIER).histogram("lock_waits");
        let later = Stats::parse(LATER).histogram("lock_waits");
        let bound = |millis| Some(Duration::from_millis(millis));
        assert_eq!(later.buckets(), [(bound(1), 1), (bound(10), 3), (None, 1)]);

        let new = later.since(&earlier);
        assert_eq!(new.buckets(), [(bound(1), 0), (bound(10), 2), (None, 1)]);
        assert_eq!(new.mean(), Some(Duration::from_millis(33)));

        assert_eq!(earlier.since(&later), earlier, "the server began anew");
        assert_eq!(earlier.clone().merge(&new), later);
        assert_eq!(Histogram::default().mean(), None);
    }
}
