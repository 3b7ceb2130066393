//! Finds out which replicas run the module. One without it skips the module's records, but acknowledges them.
//!
//! Such a replica can't load the full sync of a primary with the setting `replicas`. But it may have synced before the
//! setting was made, and resumed since. So a replica that this primary has not seen in a full sync must pass a test.
//!
//! A *challenge* is a transaction in the replication stream, with an empty record and a request to acknowledge. A replica
//! with the module answers with the offset at which the transaction begins. One without it discards the transaction.
//! Its routine acknowledgement may have that offset by chance, but comes only once a second.

use super::types::{Ack, Link, LinkState};
use crate::time::{Moment, Span};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A replica must answer so many challenges of the last [`WINDOW`]. Chance explains at most five: the
/// acknowledgement from before that time, one for connecting, and three routine ones.
const ANSWERS: usize = 8;
const WINDOW: Span = Span::from_secs(2);

/// The server may put a SELECT of so many bytes before the transaction.
const SELECT_LENGTH: u64 = 23;

/// An unanswered challenge is repeated after this time. On a slow link, several must be on their way at once.
const PAUSE: Span = Span::from_millis(50);

/// What a primary knows about the modules of its replicas. The default is that it knows nothing.
#[derive(Debug, Default)]
pub struct Screening {
    has_surveyed: bool,
    verified: Vec<Box<[u8]>>,
    /// The connected replicas that are not verified.
    unverified: Vec<Unverified>,
    /// The challenges of the last [`WINDOW`], oldest first.
    challenges: VecDeque<Challenge>,
    next_challenge: Moment,
}

#[derive(Debug)]
struct Unverified {
    address: Box<[u8]>,
    answered: Vec<Challenge>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Challenge {
    offset: u64,
    at: Moment,
}

impl Screening {
    /// Whether this replica's acknowledgements count.
    pub fn is_verified(&self, address: &[u8]) -> bool {
        self.verified.iter().any(|verified| **verified == *address)
    }

    /// Whether a connected replica is not verified.
    pub fn has_unverified(&self) -> bool {
        !self.unverified.is_empty()
    }

    /// Updates the list of the replicas, and marks the links that must not count as [`LinkState::Unverified`].
    pub fn survey(&mut self, links: &mut [Link<'_>], now: Moment) {
        self.unverified.retain(|replica| links.iter().any(|link| *link.address == *replica.address));

        for link in links {
            if self.is_verified(link.address) {
                continue;
            }

            let is_new = self.unverified.iter().all(|replica| *replica.address != *link.address);
            let is_syncing = link.state == LinkState::Syncing;

            // A sync that the first survey finds may have begun before the setting was made.
            if is_new && is_syncing && self.has_surveyed {
                self.verified.push(link.address.into());
                continue;
            }

            if is_new {
                self.unverified.push(Unverified { address: link.address.into(), answered: Vec::new() });
                self.next_challenge = now;
            }
            if !is_syncing {
                link.state = LinkState::Unverified;
            }
        }

        self.has_surveyed = true;
    }

    /// Looks for answers among the acknowledgements. Returns whether that has verified a replica.
    pub fn hear(&mut self, acks: &[Ack<'_>], now: Moment) -> bool {
        let is_recent = |challenge: &Challenge| now.since(challenge.at) < WINDOW;
        let old = self.challenges.partition_point(|challenge| !is_recent(challenge));
        self.challenges.drain(..old);

        for replica in &mut self.unverified {
            let offset =
                acks.iter().filter(|ack| *ack.address == *replica.address).map(|ack| ack.offset).max();
            let answered = offset.and_then(|offset| challenge_at(&self.challenges, offset));
            replica.answered.retain(is_recent);

            if let Some(challenge) = answered.filter(|challenge| !replica.answered.contains(challenge)) {
                replica.answered.push(challenge);
                self.next_challenge = now;
            }
        }

        let before = self.verified.len();
        let passed = self.unverified.extract_if(.., |replica| replica.answered.len() >= ANSWERS);
        self.verified.extend(passed.map(|replica| replica.address));

        self.verified.len() > before
    }

    /// Whether a challenge should be sent now, even if nothing else needs an acknowledgement.
    pub fn is_challenge_due(&self, now: Moment) -> bool {
        self.has_unverified() && self.next_challenge <= now
    }

    /// A challenge was sent when the replication stream ended at this offset.
    pub fn challenged(&mut self, offset: u64, now: Moment) {
        // Before the first replica has a stream, its offset does not move.
        if self.challenges.back().is_none_or(|last| last.offset < offset) {
            self.challenges.push_back(Challenge { offset, at: now });
        }

        self.next_challenge = now.plus(PAUSE);
    }
}

fn challenge_at(challenges: &VecDeque<Challenge>, offset: u64) -> Option<Challenge> {
    let first = challenges.partition_point(|challenge| challenge.offset + SELECT_LENGTH < offset);
    challenges.get(first).copied().filter(|challenge| challenge.offset <= offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(screening: &mut Screening, address: &[u8], state: LinkState) -> LinkState {
        let mut links = [Link { address, state }];
        screening.survey(&mut links, Moment::START);
        links[0].state
    }

    /// Whether a replica passes that acknowledges at this interval, and so many bytes after the start of a challenge.
    fn passes(interval: Span, distance: u64) -> bool {
        let mut screening = Screening::default();
        assert_eq!(survey(&mut screening, b"a", LinkState::Online), LinkState::Unverified);

        for step in 1..100 {
            let now = Moment::START.plus(interval.times(step));
            screening.challenged(step * 100, now);

            for _ in 0..ANSWERS {
                screening.hear(&[Ack { address: b"a", offset: step * 100 + distance }], now);
            }
        }

        survey(&mut screening, b"a", LinkState::Online) == LinkState::Online
    }

    #[test]
    fn only_frequent_and_exact_answers_pass() {
        assert!(passes(Span::from_millis(100), 0));
        assert!(passes(Span::from_millis(100), SELECT_LENGTH));

        assert!(!passes(Span::from_secs(1), 0), "routine acknowledgements, with all luck");
        assert!(!passes(Span::from_millis(1), 90), "answers to the WAIT of other clients");
    }

    #[test]
    fn a_replica_passes_soon_after_a_stall_of_its_link() {
        const STALL: u64 = 7_500;

        for round_trip in [1, 350] {
            let mut screening = Screening::default();
            let mut sent = VecDeque::new();
            survey(&mut screening, b"a", LinkState::Online);

            for now in 0..STALL + 500 {
                if screening.is_challenge_due(Moment::from_millis(now)) {
                    screening.challenged(now * 100, Moment::from_millis(now));
                    sent.push_back(now);
                }

                // Of the answers that arrive together, the primary may see only the last.
                let arrived = sent.partition_point(|at| now >= STALL.max(at + round_trip));
                if let Some(at) = sent.drain(..arrived).next_back() {
                    screening.hear(&[Ack { address: b"a", offset: at * 100 }], Moment::from_millis(now));
                }
            }

            assert!(screening.is_verified(b"a"), "at a round trip of {round_trip} ms");
        }
    }

    #[test]
    fn a_full_sync_verifies_only_if_it_began_with_the_setting() {
        let mut screening = Screening::default();

        for (address, expected) in [(b"a", LinkState::Unverified), (b"b", LinkState::Online)] {
            survey(&mut screening, address, LinkState::Syncing);
            survey(&mut screening, address, LinkState::Syncing);
            assert_eq!(survey(&mut screening, address, LinkState::Online), expected);
        }
    }
}
