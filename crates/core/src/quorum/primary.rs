//! What a primary does: it holds replies back, counts acknowledgements, and sends beacons.

use super::beacon::Beacon;
use super::quarantine::{Cause, after_on_any_clock};
use super::rule::Rule;
use super::server::{Probe, Quorum, Role, Stamp, Waiting};
use super::terms::{Ack, Link, LinkState, Refusal, Round};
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
    /// Whether a grant or a renewal may be made now. Only with the setting `replicas`.
    ///
    /// # Errors
    /// Why not. A renewal is refused in a quarantine, too: its lease may have ended in the part of the stream that was
    /// lost, for example with its connection, and somebody else may hold the lock.
    pub fn admit(&self, now: Millis) -> Result<(), Refusal> {
        self.admit_reclaim()?;

        match self.quarantine(now) {
            Some(running) => Err(Refusal::Quarantine(running.left)),
            None => Ok(()),
        }
    }

    /// Whether a lease may be reclaimed now. That needs only a majority.
    ///
    /// # Errors
    /// Why not.
    pub fn admit_reclaim(&self) -> Result<(), Refusal> {
        if self.has_too_many_replicas() {
            return Err(Refusal::TooManyReplicas);
        }
        if !self.has_majority() {
            return Err(Refusal::NoMajority);
        }

        Ok(())
    }

    /// Holds a reply back until a majority has all that was written so far. Its request must have been admitted.
    pub fn hold(&mut self, reply: T) {
        self.waiting.push_back(Waiting { reply, stamp: None });
    }

    /// Updates the list of the replicas' connections. Call this after each request for a sync, before the next round,
    /// and from time to time. `has_full_sync_begun` says whether the server has begun one since the last survey.
    pub fn survey(&mut self, links: &[Link<'_>], has_full_sync_begun: bool) {
        if !self.is_primary() {
            return;
        }

        let had_too_many = self.has_too_many_replicas();
        let is_online = |link: &&Link<'_>| link.state == LinkState::Online;
        self.replicas.online = addresses(links.iter().filter(is_online));
        self.replicas.connected = addresses(links.iter());
        self.is_beacon_due |= had_too_many != self.has_too_many_replicas();

        let unverified = links.iter().filter(|link| link.state == LinkState::Unverified).count();
        self.is_beacon_due |= core::mem::replace(&mut self.replicas.unverified, unverified) != unverified;

        if !self.rules.has(Rule::FullSyncIsNoVote) {
            return;
        }

        for link in links.iter().filter(|link| link.state == LinkState::Syncing) {
            let is_new = self.is_proven(link.address);

            if is_new {
                self.replicas.unproven.push(link.address.into());
            }
            if is_new || has_full_sync_begun {
                self.renew_probe();
            }
        }
    }

    /// The beacon that must be replicated now, if any. Call this only when it can be written at once.
    pub fn take_beacon(&mut self, now: Millis) -> Option<Beacon> {
        if !core::mem::take(&mut self.is_beacon_due) {
            return None;
        }

        if self.replicas.probe == Probe::Due {
            self.replicas.probe = Probe::Written;
        }

        Some(Beacon {
            settings: self.settings,
            is_complete: self.is_complete(),
            quarantine: self.quarantine(now).map_or(0, |running| running.left),
        })
    }

    /// Whether a [`round`](Self::round) or a beacon may have something to do.
    pub fn has_work(&self) -> bool {
        let has_probe = self.replicas.probe != Probe::None && !self.replicas.connected.is_empty();

        !self.waiting.is_empty() || self.is_beacon_due || has_probe
    }

    /// Decides about the waiting replies. `offset` is the end of the replication stream, which must have the writes of
    /// all of them, and every beacon that was taken.
    pub fn round(&mut self, now: Millis, offset: u64, acks: &[Ack<'_>]) -> Round<T> {
        let must_ask = self.stamp(now, offset);
        let proven = self.majority_offset(acks.iter().filter(|ack| self.is_proven(ack.address)));

        let is_confirmed = |waiting: &&Waiting<T>| {
            self.role == Role::Alone || waiting.stamp.is_some_and(|stamp| stamp.offset <= proven)
        };
        let count = self.waiting.iter().take_while(is_confirmed).count();
        let confirmed = self.waiting.drain(..count).map(|waiting| waiting.reply).collect();

        let mut may_have_lost_grants = false;
        if let Probe::At(probe) = self.replicas.probe {
            may_have_lost_grants = self.evaluate_probe(now, probe, proven, acks);
        }

        if self.has_timed_out(now) {
            self.replicas.is_stalled = true;
            self.renew_probe();
        }

        // The waiting replies were decided without the lost grants. Those that come later in the quarantine are reclaims.
        let must_fail = may_have_lost_grants || self.admit_reclaim().is_err();
        let failed = if must_fail { self.take_waiting() } else { Vec::new() };

        Round { confirmed, failed, must_ask }
    }

    /// Gives the offset to the replies and the probe that have none yet. Returns whether there were any.
    fn stamp(&mut self, now: Millis, offset: u64) -> bool {
        let mut has_stamped = false;

        for waiting in self.waiting.iter_mut().rev().take_while(|waiting| waiting.stamp.is_none()) {
            waiting.stamp = Some(Stamp { offset, at: now });
            has_stamped = true;
        }

        if self.replicas.probe == Probe::Written {
            self.replicas.probe = Probe::At(offset.max(1));
            has_stamped = true;
        }

        has_stamped
    }

    /// The highest offset that enough of these replicas have acknowledged; 0 if there is none.
    fn majority_offset<'a>(&self, acks: impl Iterator<Item = &'a Ack<'a>> + Clone) -> u64 {
        if !self.rules.has(Rule::Majority) {
            return u64::MAX;
        }

        let is_enough = |offset: &u64| {
            let having = acks.clone().filter(|ack| ack.offset >= *offset);
            distinct(having.map(|ack| ack.address)).len() >= self.settings.needed()
        };

        acks.clone().map(|ack| ack.offset).filter(is_enough).max().unwrap_or(0)
    }

    /// Establishes this primary if a majority has acknowledged the probe. Returns whether that began a quarantine.
    fn evaluate_probe(&mut self, now: Millis, probe: u64, proven: u64, acks: &[Ack<'_>]) -> bool {
        let has_proven_majority = proven >= probe;

        if !has_proven_majority && self.majority_offset(acks.iter()) < probe {
            self.replicas.doubtful_since = None;
            return false;
        }

        let role = self.role;
        let cause = match role {
            Role::Candidate(Some(cause)) => Some(cause),
            _ if has_proven_majority => None,
            // Nothing was confirmed elsewhere since the promotion, so the full sync has erased no grant.
            Role::Alone => None,
            _ if self.is_in_grace(now) => return false,
            _ => self.rules.has(Rule::QuarantineAfterFullSync).then_some(Cause::FullSync),
        };

        self.establish(now, probe, acks);
        if let Some(cause) = cause {
            self.begin_quarantine(now, cause);
        }

        cause.is_some()
    }

    /// A majority has the probe. From now on, no earlier primary can confirm a grant.
    fn establish(&mut self, now: Millis, probe: u64, acks: &[Ack<'_>]) {
        if let Some(previous) = self.heard.take() {
            let end = after_on_any_clock(now, previous.settings.quarantine_time);
            self.earlier_leases_end = self.earlier_leases_end.max(end);
        }

        let replicas = &mut self.replicas;
        let unproven_before = replicas.unproven.len();

        // A replica stays unproven while its sync lasts. Its snapshot may be older than its request, so it could read a
        // complete beacon that was sent before it connected.
        let has_probe = |address: &[u8]| acks.iter().any(|ack| ack.address == address && ack.offset >= probe);
        replicas.unproven.retain(|address| replicas.connected.contains(address) && !has_probe(address));

        replicas.is_stalled = false;
        replicas.doubtful_since = None;
        if replicas.unproven.is_empty() {
            replicas.probe = Probe::None;
        }

        self.is_beacon_due |= self.role != Role::Established || replicas.unproven.len() < unproven_before;
        self.role = Role::Established;
    }

    fn begin_quarantine(&mut self, now: Millis, cause: Cause) {
        let end = after_on_any_clock(now, self.settings.quarantine_time);

        self.quarantine.extend(end.max(self.earlier_leases_end), cause);
        self.is_beacon_due = true;
    }

    fn has_timed_out(&mut self, now: Millis) -> bool {
        let oldest = self.waiting.front().and_then(|waiting| waiting.stamp);

        if oldest.is_none_or(|stamp| now.since(stamp.at) < TIMEOUT) {
            self.overdue_since = None;
            return false;
        }

        now.since(*self.overdue_since.get_or_insert(now)) >= LAST_CHANCE
    }

    /// Whether proven replicas still have time to acknowledge the probe, which a majority has only with unproven ones.
    fn is_in_grace(&mut self, now: Millis) -> bool {
        let may_be_proven = usize::from(self.settings.replicas).saturating_sub(self.replicas.unproven.len());
        let since = *self.replicas.doubtful_since.get_or_insert(now);

        may_be_proven >= self.settings.needed() && now.since(since) < GRACE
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
