//! What a primary can tell from its *voters*, who decide on a failover: the machines with a Sentinel, or a cluster's primaries.

/// By how many milliseconds the age of a Sentinel's connection can be too high. The server tells it in whole seconds.
const ROUNDING: u64 = 1_000;

/// What a primary hears of one voter. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voter {
    /// Nothing has come from it for seconds.
    Silent,
    /// A Sentinel whose connection is so old.
    Sentinel(u64),
    /// A primary of the cluster whose last answer to a ping is so old.
    Primary(u64),
}

pub(super) struct Voters<'a> {
    pub(super) seen: &'a [Voter],
    /// How many there are. Those that are not seen count as silent.
    pub(super) count: usize,
}

impl Voters<'_> {
    /// Whether most are silent. One machine that fails is never most of them.
    pub(super) fn are_silent(&self) -> bool {
        let silent = self.count - self.heard(|_| true);

        2 * silent > self.count && silent >= 2
    }

    /// Whether half of the Sentinels that are heard have connected within this time. The leader of a failover reconnects late.
    pub(super) fn are_new(&self, within: u64) -> bool {
        let young = self.heard(|voter| matches!(voter, Voter::Sentinel(age) if age < within + ROUNDING));

        young > 0 && 2 * young >= self.heard(|_| true)
    }

    /// Whether half of them have been connected for this time.
    pub(super) fn have_watched(&self, time: u64) -> bool {
        2 * self.heard(|voter| !matches!(voter, Voter::Sentinel(age) if age < time + ROUNDING)) >= self.count
    }

    /// Whether most primaries have answered a ping within this time. They would have told a replaced primary of its successor.
    pub(super) fn have_answered(&self, within: u64) -> bool {
        2 * self.heard(|voter| matches!(voter, Voter::Primary(age) if age < within)) > self.count
    }

    fn heard(&self, counts: impl Fn(Voter) -> bool) -> usize {
        self.seen.iter().filter(|voter| **voter != Voter::Silent && counts(**voter)).count()
    }
}
