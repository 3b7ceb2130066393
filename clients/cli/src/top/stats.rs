//! The section `lock` of INFO: counters, and how long waits and holds took.

use std::collections::BTreeMap;
use std::time::Duration;

/// All fields, as the server writes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stats(BTreeMap<String, String>);

/// What happened a second, in the order in which it is shown.
pub(crate) const RATES: [(&str, &str); 5] = [
    ("GRANT/s", "lock_grants"),
    ("REFUSE/s", "lock_refusals"),
    ("HANDOFF/s", "lock_handoffs"),
    ("RELEASE/s", "lock_releases"),
    ("EXPIRE/s", "lock_lapses"),
];

impl Stats {
    pub(crate) fn parse(info: &str) -> Self {
        let fields = info.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.parse().ok()
    }

    /// Why the server grants nothing now; `None` if it does grant.
    pub(crate) fn obstacle(&self) -> Option<String> {
        if self.number("lock_majority") == Some(0) {
            return Some("no majority".to_owned());
        }

        let left = self.number("lock_quarantine").filter(|left| *left > 0)?;
        let cause = self.0.get("lock_quarantine_cause").map_or("", String::as_str);
        Some(format!("quarantine {}s ({})", left.div_ceil(1000), cause.escape_default()))
    }

    /// How often each of [`RATES`] happened a second since then. `None` where a counter is missing, or began anew.
    pub(crate) fn rates_since(&self, earlier: &Self, time: Duration) -> [Option<f64>; 5] {
        RATES.map(|(_, name)| {
            let happened = self.number(name)?.checked_sub(earlier.number(name)?)?;
            Some(happened as f64 / time.as_secs_f64())
        })
    }

    pub(crate) fn histogram(&self, name: &str) -> Histogram {
        self.0.get(name).map(|text| Histogram::parse(text)).unwrap_or_default()
    }
}

/// How long something took, by the longest time of each bucket in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Histogram {
    /// Cumulative: how many took no longer than that.
    up_to: BTreeMap<u64, u64>,
    pub(crate) count: u64,
    /// Of all times, in milliseconds.
    sum: u64,
}

impl Histogram {
    /// Reads `le_1=12,le_10=15,count=31,sum=48211`.
    fn parse(text: &str) -> Self {
        let mut histogram = Self::default();
        for (name, value) in text.split(',').filter_map(|part| part.split_once('=')) {
            let value = value.parse().unwrap_or_default();
            match (name, name.strip_prefix("le_").and_then(|bound| bound.parse().ok())) {
                (_, Some(bound)) => _ = histogram.up_to.insert(bound, value),
                ("count", _) => histogram.count = value,
                ("sum", _) => histogram.sum = value,
                _ => {}
            }
        }
        histogram
    }

    /// What came since then; all, if the server began to count anew.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        if earlier.count > self.count {
            return self.clone();
        }
        let before = |bound| earlier.up_to.get(bound).copied().unwrap_or_default();
        Self {
            up_to: self
                .up_to
                .iter()
                .map(|(bound, count)| (*bound, count.saturating_sub(before(bound))))
                .collect(),
            count: self.count - earlier.count,
            sum: self.sum.saturating_sub(earlier.sum),
        }
    }

    /// Both together.
    pub(crate) fn and(mut self, other: &Self) -> Self {
        for (bound, count) in &other.up_to {
            *self.up_to.entry(*bound).or_default() += count;
        }
        self.count += other.count;
        self.sum += other.sum;
        self
    }

    /// Each bucket for itself, with its longest time; the last has none.
    pub(crate) fn buckets(&self) -> Vec<(Option<Duration>, u64)> {
        let mut before = 0;
        let bounds = self.up_to.iter().map(|(bound, count)| (Some(Duration::from_millis(*bound)), *count));
        let all = bounds.chain([(None, self.count)]);
        all.map(|(bound, count)| (bound, count.saturating_sub(std::mem::replace(&mut before, count))))
            .collect()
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
            Stats::parse(&info).obstacle()
        };

        assert_eq!(state(1, 0), None);
        assert_eq!(state(0, 0).unwrap(), "no majority");
        assert_eq!(state(1, 58_001).unwrap(), "quarantine 59s (start)");
        assert_eq!(Stats::parse(LATER).obstacle(), None);
    }

    #[test]
    fn buckets_are_told_apart() {
        let (earlier, later) =
            (Stats::parse(EARLIER).histogram("lock_waits"), Stats::parse(LATER).histogram("lock_waits"));
        let bound = |millis| Some(Duration::from_millis(millis));
        assert_eq!(later.buckets(), [(bound(1), 1), (bound(10), 3), (None, 1)]);
        let new = later.since(&earlier);
        assert_eq!(new.buckets(), [(bound(1), 0), (bound(10), 2), (None, 1)]);
        assert_eq!(new.mean(), Some(Duration::from_millis(33)));
        assert_eq!(earlier.since(&later), earlier, "the server began anew");
        assert_eq!(earlier.clone().and(&new), later);
        assert_eq!(Histogram::default().mean(), None);
    }
}
