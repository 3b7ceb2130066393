//! What a primary can tell from its *voters*, who decide on a failover: the machines with a Sentinel, or a cluster's primaries.

use crate::time::Span;

/// By how much the age of a Sentinel's connection can be too high. The server tells it in whole seconds.
const ROUNDING: Span = Span::from_secs(1);

/// What a primary hears of one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Whether it is a machine with a Sentinel, and not a primary of the cluster.
    pub is_sentinel: bool,
    /// Whether nothing has come from it for seconds.
    pub is_silent: bool,
    /// How long ago that Sentinel has connected, or that primary has answered a ping.
    pub age: Span,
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

    /// Whether as many Sentinels have connected within this time as older ones are heard. The leader of a failover reconnects
    /// late, and one may be down.
    pub(super) fn are_new(&self, within: Span) -> bool {
        // A slow server takes even these for silent.
        let is_new = |voter: &Voter| voter.is_sentinel && voter.age < within + ROUNDING;
        let new = self.seen.iter().filter(|voter| is_new(voter)).count();
        let old_and_heard = self.heard(|voter| !is_new(voter));

        new > 0 && new >= old_and_heard
    }

    /// Whether half of them have been connected for this time.
    pub(super) fn have_watched(&self, time: Span) -> bool {
        2 * self.heard(|voter| !voter.is_sentinel || voter.age >= time + ROUNDING) >= self.count
    }

    /// Whether most primaries have answered a ping within this time. They would have told a replaced primary of its successor.
    pub(super) fn have_answered(&self, within: Span) -> bool {
        2 * self.heard(|voter| !voter.is_sentinel && voter.age < within) > self.count
    }

    fn heard(&self, counts: impl Fn(&Voter) -> bool) -> usize {
        self.seen.iter().filter(|voter| !voter.is_silent && counts(voter)).count()
    }
}
