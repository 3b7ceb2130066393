//! Makes a lock agree with the [lease file](crate::lease_file) after a restart.
//!
//! The server's dump or AOF can be older than that file, or newer. Tokens rise, so of two leases that contradict each
//! other, the one with the higher token is the later one.

use super::apply::{Applied, apply};
use super::transaction::Transaction;
use crate::keyspace::{Event, Keyspace};
use crate::lease_file::{Data, Remembered, Unrecovered};
use crate::lock::{Change, Lease, Lock, Mode};
use crate::owner::Owner;
use crate::time::Moment;
use alloc::vec::Vec;

impl<K: Keyspace> Transaction<'_, K> {
    /// Recovers a running lease, or removes an ended lease. Returns whether a lease was recovered. That is false if the lease has
    /// expired, if a later lease contradicts it, or if the key has another type or belongs to another node.
    pub fn recover(&mut self, unrecovered: &Unrecovered) -> bool {
        let now = self.now.at;
        let key = self.keys.open(unrecovered.key.as_key());
        let owner = &unrecovered.owner;

        let Ok(lock) = self.remove_expired(key) else { return false };
        let lock = lock.as_deref();
        let Some(change) = change_for(lock, unrecovered, now) else { return false };

        if let Change::Set(lease) = change {
            let outdated: Vec<Owner> = rivals(lock, owner, lease).map(|(rival, _)| rival.clone()).collect();
            for rival in outdated {
                self.write(key, rival.as_bytes(), Change::Removed, Event::Recovered);
            }

            self.arbiter.counter.raise(lease.fence);
        }

        self.write(key, owner.as_bytes(), change, Event::Recovered);
        change != Change::Removed
    }
}

/// The lock as it will be after [`Transaction::recover`], for a command that must not write.
pub fn preview_recovery(mut lock: Option<Lock>, unrecovered: &Unrecovered, now: Moment) -> Option<Lock> {
    let Some(change) = change_for(lock.as_ref(), unrecovered, now) else { return lock };

    match apply(lock.as_mut(), unrecovered.owner.as_bytes(), change) {
        Applied::Created(lock) => Some(lock),
        Applied::Changed => lock,
        Applied::Freed => None,
    }
}

/// How the holder must change; `None` if the lease file is outdated, or the lock agrees with it.
fn change_for(lock: Option<&Lock>, unrecovered: &Unrecovered, now: Moment) -> Option<Change> {
    let Unrecovered { owner, remembered, data, .. } = unrecovered;
    let own = lock.and_then(|lock| lock.get(owner.as_bytes()));

    let mut lease = match *remembered {
        Remembered::Lease(lease) => lease,
        Remembered::Ended(token) | Remembered::Closed(token) => {
            return own.filter(|own| own.fence <= token).map(|_| Change::Removed);
        }
    };

    let others = rivals(lock, owner, lease).map(|(_, lease)| lease);
    if !lease.runs(now)
        || own.into_iter().chain(others).any(|other| other.runs(now) && other.fence > lease.fence)
    {
        return None;
    }

    // A renewal and a nested hold keep the token, so either copy may lack the last one. But a dump is older than the file, and
    // its further holds have been released.
    if let Some(own) = own.filter(|own| own.fence == lease.fence) {
        lease.deadline = lease.deadline.max(own.deadline);

        if *data == Data::Aof {
            lease.holds = lease.holds.max(own.holds);
        }
    }
    Some(Change::Set(lease))
}

/// The other holders that can't stay beside this lease. Shared ones can: above their limit, the lock only admits nobody else.
fn rivals<'a>(
    lock: Option<&'a Lock>,
    owner: &'a Owner,
    lease: Lease,
) -> impl Iterator<Item = (&'a Owner, Lease)> {
    let contradicting = lock.filter(|lock| lock.is_exclusive() || lease.mode == Mode::Exclusive);

    contradicting.into_iter().flat_map(Lock::iter).filter(move |(other, _)| *other != owner)
}
