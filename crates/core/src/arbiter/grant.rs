//! Checks a request against the lock of a key, and makes its owner a holder. New requests and waiters both come here.

use super::admission::{Admission, GrantKind, admission};
use super::transaction::Transaction;
use crate::fence::Fence;
use crate::keyspace::{Event, KeyId, Keyspace};
use crate::lock::{Change, Holds, Lease, Mode};
use crate::request::{AcquireKind, AcquireParams, Fault, Grant};
use crate::session::Client;
use crate::time::Span;

impl<K: Keyspace> Transaction<'_, K> {
    /// Whether the holders of one key admit a request. The key's waiters don't matter here.
    pub(super) fn admission_at(
        &mut self,
        key: KeyId,
        owner: &[u8],
        params: &AcquireParams,
    ) -> Result<Admission, Fault> {
        match self.remove_expired(key) {
            Err(Fault::Foreign) => Ok(match admission(None, owner, params)? {
                Admission::Grant(_) => Admission::Wait,
                refused => refused,
            }),
            lock => admission(lock?.as_deref(), owner, params),
        }
    }

    /// Refuses what the holders would allow, but the server's condition does not: it is retired, or in quarantine.
    pub(super) fn check_server(
        &self,
        params: &AcquireParams,
        admission: Result<Admission, Fault>,
    ) -> Result<Admission, Fault> {
        let needs_token = matches!(
            admission,
            Ok(Admission::Wait | Admission::Grant(GrantKind::New | GrantKind::Upgrade(_)))
        );

        if self.arbiter.is_retired && needs_token {
            return Err(Fault::Retired);
        }
        self.check_quarantine(params, admission)
    }

    /// During a quarantine, refuses every answer that a client could take for a new grant.
    ///
    /// The server may have lost a release and the grant after it. The earlier holder is then on record again, and a
    /// nested hold or `HELD` would tell it that it has the lock. Only a request for hold 2 or higher shows that its
    /// sender has not released.
    fn check_quarantine(
        &self,
        params: &AcquireParams,
        admission: Result<Admission, Fault>,
    ) -> Result<Admission, Fault> {
        let time_left = self.arbiter.quarantine.map_or(Span::ZERO, |until| until.since(self.now.at));
        if time_left.is_zero() {
            return admission;
        }

        let continues_lease =
            matches!(params.kind, AcquireKind::Reenter { hold: Some(hold) } if hold > Holds::ONE);

        match admission {
            Ok(Admission::Grant(GrantKind::Nest(_))) if continues_lease => admission,
            Ok(Admission::Grant(_) | Admission::Wait) | Err(Fault::AlreadyHeld(_)) => {
                Err(Fault::Quarantine(time_left))
            }
            Ok(Admission::Refuse) | Err(_) => admission,
        }
    }

    /// Gives an admitted request its lease on all keys. Nothing else grants a lock.
    pub(super) fn grant(
        &mut self,
        keys: &[KeyId],
        owner: &[u8],
        params: &AcquireParams,
        kind: GrantKind,
    ) -> Result<Grant, Fault> {
        let (holds, old) = match kind {
            GrantKind::New => (Holds::ONE, None),
            GrantKind::Nest(holds) | GrantKind::Upgrade(holds) => (holds, self.lease_at(keys[0], owner)?),
        };
        let (mode, fence, event) = match (kind, old) {
            (GrantKind::Nest(_), Some(old)) => (old.mode, old.fence, Event::Reentered),
            _ => (params.mode, self.next_fence()?, Event::Granted),
        };

        let deadline = self.now.at.after(params.ttl);
        let mut lease = Lease { mode, holds, fence, deadline, since: self.now.at, client: params.client };

        // Another hold never shortens the lease.
        if let Some(old) = old {
            lease.deadline = deadline.max(old.deadline);
            lease.since = old.since;
            lease.client = Client::after(old.client, params.client);
        }

        for key in keys {
            self.write(*key, owner, Change::Set(lease), event);
        }

        let upgraded = match (kind, old) {
            (GrantKind::Upgrade(_), Some(Lease { mode: Mode::Shared(limit), .. })) => Some(limit),
            _ => None,
        };
        Ok(Grant { fence, holds, upgraded })
    }

    fn next_fence(&mut self) -> Result<Fence, Fault> {
        let fence = self.arbiter.counter.next(self.now.wall_micros).ok_or(Fault::Exhausted)?;

        self.arbiter.counter.raise(fence);
        self.arbiter.stats.grants += 1;
        Ok(fence)
    }
}
