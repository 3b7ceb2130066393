//! Which leases a reply may promise now. Long leases wait while the replicas can't confirm them, and all leases while this server
//! may have been replaced. A successor prolongs no lease that its old primary could grant again.
//!
//! A request is refused before it writes, and a waiter keeps its position.

use super::admission::GrantKind;
use super::state::Arbiter;
use super::transaction::Transaction;
use crate::keyspace::{KeyId, Keyspace};
use crate::lock::Lease;
use crate::request::Fault;
use crate::time::{Millis, Ttl};

impl Arbiter {
    /// Stops the leases that are longer than `limit` milliseconds; `None` allows all. The deferred work then makes the
    /// hand-offs that the previous limit has postponed.
    pub fn limit_leases(&mut self, limit: Option<u64>) {
        if self.lease_limit.is_some() && self.lease_limit != limit {
            self.queues.mark_all(None);
        }

        self.lease_limit = limit;
    }

    /// Stops all leases, or allows them again. The deferred work then makes the hand-offs that were postponed.
    #[inline]
    pub fn set_stopped(&mut self, is_stopped: bool) {
        if core::mem::replace(&mut self.is_stopped, is_stopped) && !is_stopped {
            self.queues.mark_all(None);
        }
    }

    /// Checks that a holder may prolong this lease. The previous primary would not learn of that. So if the lease ended there
    /// before that server has stopped, it would grant the lock to another client.
    #[cold]
    pub(super) fn check_margin(&self, lease: Option<Lease>, now: Millis) -> Result<(), Fault> {
        match (lease, self.quarantine) {
            (Some(lease), Some(end)) if lease.deadline < self.margin_end => {
                Err(Fault::EndsInMargin(end.since(now)))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a reply may promise a lease of this length now.
    pub(super) fn check_length(&self, length: u64) -> Result<(), Fault> {
        match self.lease_limit {
            _ if self.is_stopped => Err(Fault::Stopped),
            Some(limit) if length > limit => Err(Fault::ReplicaMissing),
            _ => Ok(()),
        }
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Checks the length of a grant. An upgrade also lasts for the time that is left of its shared lease.
    pub(super) fn check_grant_length(
        &mut self,
        key: KeyId,
        owner: &[u8],
        ttl: Ttl,
        kind: GrantKind,
    ) -> Result<(), Fault> {
        if matches!(kind, GrantKind::Upgrade(_))
            && let Some(shared) = self.keys.find(key).lock().and_then(|lock| lock.get(owner))
        {
            self.arbiter.check_length(shared.left(self.now.at))?;
        }

        if matches!(kind, GrantKind::Nest(_)) && self.now.at < self.arbiter.margin_end {
            let lease = self.keys.find(key).lock().and_then(|lock| lock.get(owner));
            self.arbiter.check_margin(lease, self.now.at)?;
        }

        self.arbiter.check_length(Lease::asked(ttl))
    }
}
