//! What a primary does: it holds replies back, counts acknowledgements, and tells its replicas where it stands.

use super::{Ack, Beacon, Cause, Link, LinkState, Refusal, Round};
use super::{Probe, Quarantine, Quorum, Rule, Stamp, Standing, Waiting};
use crate::time::Millis;
use alloc::boxed::Box;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// How long a reply waits for a majority, in milliseconds.
const TIMEOUT: u64 = 900;

/// How much longer it waits once it is found overdue. If this server itself was stalled, the acknowledgements are in
/// its sockets, and are read meanwhile.
const LAST_CHANCE: u64 = 100;

/// How long proven replicas have to acknowledge, when there is a majority only with unproven ones.
const GRACE: u64 = 2_000;

impl<T> Quorum<T> {
    /// Whether a grant or a renewal may be made now.
    ///
    /// # Errors
    /// Why not. A renewal is refused in a quarantine, too: its lease may have ended in the part of the stream that was
    /// lost, for example with its connection, and somebody else may hold the lock.
    pub fn admit(&self, now: Millis) -> Result<(), Refusal> {
        if self.has_too_many_replicas() {
            return Err(Refusal::TooManyReplicas);
        }

        if !self.has_majority() {
            return Err(Refusal::NoMajority);
        }

        match self.quarantine(now) {
            Some((left, _)) => Err(Refusal::Quarantine(left)),
            None => Ok(()),
        }
    }

    /// Holds a reply back until a majority has all that was written so far. Only after [`admit`](Self::admit).
    pub fn hold(&mut self, reply: T) {
        self.waiting.push_back(Waiting { reply, stamp: None });
    }

    /// Takes in the replicas' connections: after each request for a sync, before the next round, and from time to
    /// time. `has_full_sync_begun` says whether the server has begun one since the last survey.
    pub fn survey(&mut self, links: &[Link<'_>], has_full_sync_begun: bool) {
        if !self.is_primary() {
            return;
        }

        let had_too_many = self.has_too_many_replicas();
        let is_online = |link: &&Link<'_>| link.state == LinkState::Online;
        self.followers.online = addresses(links.iter().filter(is_online));
        self.followers.connected = addresses(links.iter());
        self.followers.is_beacon_due |= had_too_many != self.has_too_many_replicas();

        if !self.obeys(Rule::FullSyncIsNoVote) {
            return;
        }

        for link in links.iter().filter(|link| link.state == LinkState::Syncing) {
            let is_new = !self.is_unproven(link.address);

            if is_new {
                self.followers.unproven.push(link.address.into());
            }
            if is_new || has_full_sync_begun {
                self.renew_probe();
            }
        }
    }

    /// A replica has come online. It may have restarted with other settings, and only a beacon can tell it so.
    pub fn greet_replica(&mut self) {
        self.followers.is_beacon_due |= self.is_primary();
    }

    /// The beacon that must be replicated now, if any. Call this only when it can be written at once.
    pub fn take_beacon(&mut self, now: Millis) -> Option<Beacon> {
        if !core::mem::take(&mut self.followers.is_beacon_due) {
            return None;
        }

        if self.followers.probe == Probe::Due {
            self.followers.probe = Probe::Written;
        }

        Some(Beacon {
            settings: self.settings,
            is_complete: self.is_complete(),
            quarantine: self.quarantine(now).map_or(0, |(left, _)| left),
        })
    }

    /// Whether a [`round`](Self::round) or a beacon may have something to do.
    pub fn has_work(&self) -> bool {
        let has_probe = self.followers.probe != Probe::None && !self.followers.connected.is_empty();

        !self.waiting.is_empty() || self.followers.is_beacon_due || has_probe
    }

    /// Decides about the waiting replies. `offset` is the end of the replication stream, which must have the writes of
    /// all of them, and every beacon that was taken.
    pub fn round(&mut self, now: Millis, offset: u64, acks: &[Ack<'_>]) -> Round<T> {
        let must_ask = self.stamp(now, offset);
        let proven = self.majority_offset(acks.iter().filter(|ack| !self.is_unproven(ack.address)));

        let is_confirmed = |waiting: &&Waiting<T>| {
            self.standing == Standing::Alone || waiting.stamp.is_some_and(|stamp| stamp.offset <= proven)
        };
        let count = self.waiting.iter().take_while(is_confirmed).count();
        let confirmed = self.waiting.drain(..count).map(|waiting| waiting.reply).collect();

        if let Probe::At(probe) = self.followers.probe {
            self.settle(now, probe, proven, acks);
        }

        if self.has_timed_out(now) {
            self.followers.is_stalled = true;
            self.renew_probe();
        }

        let failed = if self.admit(now).is_err() { self.take_waiting() } else { Vec::new() };
        Round { confirmed, failed, must_ask }
    }

    /// Gives the offset to all that lacks one. Returns whether there was something.
    fn stamp(&mut self, now: Millis, offset: u64) -> bool {
        let mut has_stamped = false;

        for waiting in self.waiting.iter_mut().rev().take_while(|waiting| waiting.stamp.is_none()) {
            waiting.stamp = Some(Stamp { offset, at: now.0 });
            has_stamped = true;
        }

        if self.followers.probe == Probe::Written {
            self.followers.probe = Probe::At(offset.max(1));
            has_stamped = true;
        }

        has_stamped
    }

    /// The highest offset that enough of these replicas have acknowledged; 0 if there is none.
    fn majority_offset<'a>(&self, acks: impl Iterator<Item = &'a Ack<'a>> + Clone) -> u64 {
        if !self.obeys(Rule::Majority) {
            return u64::MAX;
        }

        let is_enough = |offset: &u64| {
            let having = acks.clone().filter(|ack| ack.offset >= *offset);
            distinct(having.map(|ack| ack.address)).len() >= self.settings.needed()
        };

        acks.clone().map(|ack| ack.offset).filter(is_enough).max().unwrap_or(0)
    }

    /// Draws the conclusions from who has acknowledged the probe.
    fn settle(&mut self, now: Millis, probe: u64, proven: u64, acks: &[Ack<'_>]) {
        if proven >= probe {
            if let Standing::Candidate(Some(cause)) = self.standing {
                self.begin_quarantine(now, cause);
            }
            return self.establish(probe, acks);
        }

        if self.majority_offset(acks.iter()) < probe {
            self.followers.doubtful_since = None;
            return;
        }

        match self.standing {
            // Nothing was confirmed elsewhere since the promotion, so the replica has erased nothing of value.
            Standing::Alone => {}
            Standing::Candidate(Some(cause)) => self.begin_quarantine(now, cause),
            _ => {
                if self.is_in_grace(now) {
                    return;
                }
                if self.obeys(Rule::QuarantineAfterFullSync) {
                    self.begin_quarantine(now, Cause::FullSync);
                }
            }
        }

        self.establish(probe, acks);
    }

    /// A majority has the probe, and whatever may have been lost before it is accounted for.
    fn establish(&mut self, probe: u64, acks: &[Ack<'_>]) {
        let followers = &mut self.followers;
        let unproven_before = followers.unproven.len();

        // A replica stays unproven while its sync lasts. Its snapshot may be older than its request, and so it would
        // take a complete beacon from that time for its own.
        let has_probe = |address: &[u8]| acks.iter().any(|ack| ack.address == address && ack.offset >= probe);
        followers.unproven.retain(|address| followers.connected.contains(address) && !has_probe(address));

        followers.is_beacon_due |=
            self.standing != Standing::Established || followers.unproven.len() < unproven_before;
        followers.is_stalled = false;
        followers.doubtful_since = None;
        if followers.unproven.is_empty() {
            followers.probe = Probe::None;
        }

        self.standing = Standing::Established;
    }

    fn begin_quarantine(&mut self, now: Millis, cause: Cause) {
        let previous_max_ttl = self.heard.map_or(0, |beacon| beacon.settings.max_ttl);
        let new = Quarantine::new(now, self.settings.max_ttl.max(previous_max_ttl), cause);

        self.quarantine = Some(self.quarantine.filter(|old| old.until > new.until).unwrap_or(new));
        self.followers.is_beacon_due = true;
    }

    fn has_timed_out(&mut self, now: Millis) -> bool {
        let oldest = self.waiting.front().and_then(|waiting| waiting.stamp);

        if oldest.is_none_or(|stamp| now.since(Millis(stamp.at)) < TIMEOUT) {
            self.overdue_since = None;
            return false;
        }

        now.since(Millis(*self.overdue_since.get_or_insert(now.0))) >= LAST_CHANCE
    }

    /// Whether proven replicas still have time to acknowledge the probe, which a majority has only with unproven ones.
    fn is_in_grace(&mut self, now: Millis) -> bool {
        let may_be_proven = usize::from(self.settings.replicas).saturating_sub(self.followers.unproven.len());
        let since = *self.followers.doubtful_since.get_or_insert(now.0);

        may_be_proven >= self.settings.needed() && now.since(Millis(since)) < GRACE
    }
}

fn addresses<'a>(links: impl Iterator<Item = &'a Link<'a>>) -> Vec<Box<[u8]>> {
    distinct(links.map(|link| link.address)).into_iter().map(Box::from).collect()
}

fn distinct<'a>(addresses: impl Iterator<Item = &'a [u8]>) -> SmallVec<[&'a [u8]; 8]> {
    let mut distinct = SmallVec::new();

    for address in addresses {
        if !distinct.contains(&address) {
            distinct.push(address);
        }
    }

    distinct
}
