//! Statistics and log entries for deadlocks, late requests, and leases that ended without a release.

use super::state::Arbiter;
use super::transaction::Transaction;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::lock::Lock;
use crate::log::{BreakCause, Cycle, CycleMember, Incident, IncidentKind, Late};
use crate::owner::Owner;
use crate::request::Fault;
use crate::time::Moment;
use alloc::vec::Vec;

impl Arbiter {
    /// Reports a lock that was removed outside of a transaction: the server expired it, or another command ended it.
    pub fn removed(&mut self, now: Moment, key: Key<'_>, lock: &Lock, cause: BreakCause) {
        for (owner, lease) in lock.iter() {
            self.holds.add(now.min(lease.deadline).since(lease.since));

            if lease.runs(now) {
                let kind = IncidentKind::Broken { cause, by: None };
                self.log.add(now, Incident::of_lease(key, owner, &lease, kind));
            } else {
                self.stats.expiries += 1;
                self.log.add_expiry(key, owner, &lease);
            }
        }
    }

    /// Counts and logs the renewals and releases that came after the end of their leases.
    ///
    /// Call it after a transaction, and after [`removed`](Self::removed) for its keys. The server may have noticed the
    /// expiry only when the transaction opened the key.
    pub fn report_late(&mut self) {
        if self.late.is_empty() {
            return;
        }

        for (key, owner, request, at) in core::mem::take(&mut self.late) {
            let Some(ended) = self.log.ended(&key, &owner) else { continue };

            match request {
                Late::Renewal => self.stats.late_renewals += 1,
                Late::Release => self.stats.late_releases += 1,
            }

            let kind = IncidentKind::Late { request, by: at.since(ended.at) };
            let incident = Incident { kind, ..ended.incident.clone() };
            self.log.add(at, incident);
        }
    }

    /// Reports a lock that the server has evicted or expired too early, and that the module restores.
    pub fn restored(&mut self, now: Moment, key: Key<'_>, lock: &Lock, is_evicted: bool) {
        self.stats.restored += 1;

        if let Some((owner, lease)) = lock.iter().next() {
            self.log.add(now, Incident::of_lease(key, owner, &lease, IncidentKind::Restored { is_evicted }));
        }
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Remembers that an owner has renewed or released a lock that it does not hold.
    pub(super) fn late(&mut self, name: Key<'_>, owner: &[u8], request: Late) {
        if self.arbiter.log.max_len > 0 {
            self.arbiter.late.push((name.to_buf(), Owner::checked(owner), request, self.now.at));
        }
    }

    /// Counts and logs a cycle. Returns the error for its first owner, whose wait is refused.
    pub(super) fn report_deadlock(&mut self, cycle: Vec<CycleMember>) -> Fault {
        self.arbiter.stats.deadlocks += 1;
        let owners = cycle.iter().map(|member| member.owner.clone()).collect();

        if let Some(CycleMember { owner, client, wants, .. }) = cycle.first().cloned() {
            let kind = IncidentKind::Deadlock(Cycle::new(&cycle));
            self.arbiter.log.add(self.now.at, Incident { key: wants, owner, fence: None, client, kind });
        }

        Fault::Deadlock(owners)
    }
}
