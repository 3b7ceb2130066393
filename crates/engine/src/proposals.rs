//! Saves a round trip by proposing a fencing token from the wall clock, if that clock can be trusted.
//!
//! A server makes tokens from its clock, in microseconds. If a client proposes a slightly higher one, all nodes have the
//! same token after one round trip. But a node that restarts without its data falls back on its clock. If proposals had
//! raised the tokens far above that, they would fall. So a client proposes only while the tokens of a majority show that
//! its clock is not ahead of theirs. Otherwise it writes the highest token back, in a second round trip.

use std::time::Duration;

use crate::time::Moment;

/// How far a proposal is above this machine's clock. It must still be above a node's clock when it arrives there.
const LEAD_MICROS: u64 = 50_000;

/// How far this machine's clock may be ahead of what the nodes have said.
const TOLERANCE_MICROS: u64 = 200_000;

/// After a proposal, a node increments that token for each grant. A token within this distance may stem from our own
/// proposal, and must not confirm our clock.
const MAX_INCREMENTS: u64 = 10_000;

/// For how long a token counts as a reading of its node's clock. Clocks drift apart.
const MAX_READING_AGE: Duration = Duration::from_secs(600);

#[derive(Clone, Debug)]
pub(crate) struct Proposals {
    /// For each node: the last token that did not come from this client's proposals.
    readings: Vec<Option<Reading>>,
    highest_proposal: u64,
}

/// A token, taken as a reading of its node's clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    token: u64,
    received_at: Moment,
}

impl Proposals {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { readings: vec![None; nodes], highest_proposal: 0 }
    }

    /// Records the token of a new grant.
    pub(crate) fn note_token(&mut self, node: usize, token: u64, now: Moment) {
        if token > self.highest_proposal.saturating_add(MAX_INCREMENTS) {
            self.readings[node] = Some(Reading { token, received_at: now });
        }
    }

    /// The token to propose at the time `wall`, in microseconds since 1970. Zero means that the time is unknown.
    pub(crate) fn propose(&mut self, wall: u64, now: Moment) -> Option<u64> {
        let confirmations = self.readings.iter().flatten().filter(|reading| reading.confirms(wall, now));
        if wall == 0 || confirmations.count() <= self.readings.len() / 2 {
            return None;
        }

        let proposal = wall + LEAD_MICROS;
        self.highest_proposal = self.highest_proposal.max(proposal);
        Some(proposal)
    }
}

impl Reading {
    /// Returns whether our clock, which shows `wall`, is not too far ahead of this node's.
    fn confirms(&self, wall: u64, now: Moment) -> bool {
        let age = now.since(self.received_at);
        let node_clock = || self.token + age.as_micros() as u64;
        age < MAX_READING_AGE && wall <= node_clock() + TOLERANCE_MICROS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: u64 = 1_700_000_000_000_000;
    const HOUR: u64 = 3_600_000_000;

    #[test]
    fn only_a_majority_confirms_the_clock() {
        let now = Moment::default();
        let mut proposals = Proposals::new(3);

        proposals.note_token(0, EPOCH + HOUR, now);
        assert_eq!(proposals.propose(EPOCH, now), None);

        proposals.note_token(1, EPOCH, now);
        assert_eq!(proposals.propose(EPOCH, now), Some(EPOCH + LEAD_MICROS));
        assert_eq!(proposals.propose(EPOCH + HOUR, now), None);
    }

    #[test]
    fn a_clock_that_runs_fast_is_not_confirmed_by_its_own_proposals() {
        let mut proposals = Proposals::new(1);
        let mut counter = 0;

        for micros in (0..5 * HOUR).step_by(40_000) {
            let local = micros + micros / 10_000;
            let now = Moment::at(Duration::from_micros(local));
            let proposal = proposals.propose(EPOCH + local, now);

            counter = (counter + 1).max(EPOCH + micros).max(proposal.unwrap_or(0));
            proposals.note_token(0, counter, now);
            assert!(counter < EPOCH + micros + 500_000, "after {micros} µs");
        }
    }
}
