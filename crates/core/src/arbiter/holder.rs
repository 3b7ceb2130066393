//! Requests about existing leases: renew, release, raise the token, downgrade, and break.

use super::transaction::Transaction;
use crate::fence::Fence;
use crate::key::Key;
use crate::keyspace::{Event, KeyId, Keyspace};
use crate::lock::{Change, Holds, Lease, Limit, Mode};
use crate::log::{BreakCause, Incident, IncidentKind, Late};
use crate::owner::Owner;
use crate::request::{Fault, Outcome, ReleaseScope};
use crate::session::Client;
use crate::time::{Moment, Ttl};
use alloc::vec::Vec;

impl<K: Keyspace> Transaction<'_, K> {
    /// The running lease of an owner; `None` when it holds none.
    ///
    /// # Errors
    /// [`Fault::WrongType`].
    pub fn lease(&mut self, name: Key<'_>, owner: &[u8]) -> Result<Option<Lease>, Fault> {
        let key = self.open_for(name, owner);
        self.lease_at(key, owner)
    }

    /// Sets a lease to end exactly `ttl` from now, and binds it to `client` if that is a session. Returns `None` if the
    /// owner has no running lease: an expired lease is never revived.
    ///
    /// # Errors
    /// [`Fault::WrongType`].
    pub fn renew(
        &mut self,
        name: Key<'_>,
        owner: &[u8],
        ttl: Ttl,
        client: Option<Client>,
    ) -> Result<Option<Fence>, Fault> {
        let deadline = self.now.at.after(ttl);
        self.set_deadline(name, owner, client, |_| deadline)
    }

    /// Renews like [`renew`](Self::renew), but a lease that ends later keeps its deadline. It is written even then, so that the
    /// replicas have something to confirm.
    pub(super) fn extend(
        &mut self,
        name: Key<'_>,
        owner: &[u8],
        ttl: Ttl,
        client: Option<Client>,
    ) -> Result<Option<Fence>, Fault> {
        let deadline = self.now.at.after(ttl);
        self.set_deadline(name, owner, client, |old| old.max(deadline))
    }

    fn set_deadline(
        &mut self,
        name: Key<'_>,
        owner: &[u8],
        client: Option<Client>,
        new_deadline: impl FnOnce(Moment) -> Moment,
    ) -> Result<Option<Fence>, Fault> {
        let key = self.open_for(name, owner);
        let Some(old) = self.lease_at(key, owner)? else {
            self.late(name, owner, Late::Renewal);
            return Ok(None);
        };

        let lease =
            Lease { deadline: new_deadline(old.deadline), client: Client::after(old.client, client), ..old };
        self.write(key, owner, Change::Set(lease), Event::Renewed);
        Ok(Some(lease.fence))
    }

    /// Releases one hold, or all. Returns how many are left; `None` when the owner holds nothing.
    ///
    /// # Errors
    /// [`Fault::WrongType`], and [`Fault::Hold`] when the named hold is neither the last one nor the one before.
    pub fn release(
        &mut self,
        name: Key<'_>,
        owner: &[u8],
        scope: ReleaseScope,
    ) -> Result<Option<u32>, Fault> {
        let key = self.open_for(name, owner);

        let queues = &self.arbiter.queues;
        if scope == ReleaseScope::All
            && let Some(own) = queues.queue_of(name).and_then(|queue| queues.request_of(owner, queue))
        {
            self.arbiter.dismiss(own, Outcome::Refused, self.now.at);
        }

        let Some(lease) = self.lease_at(key, owner)? else {
            self.late(name, owner, Late::Release);
            return Ok(None);
        };

        let left = match scope {
            ReleaseScope::One => lease.holds.less(),
            ReleaseScope::All => None,
            ReleaseScope::Nth(hold) if hold == lease.holds => lease.holds.less(),
            // This hold was released before. The command is a repeat, and gets the same reply.
            ReleaseScope::Nth(hold) if Some(hold) == lease.holds.more() => {
                return Ok(Some(lease.holds.get()));
            }
            ReleaseScope::Nth(_) => return Err(Fault::Hold { has: lease.holds }),
        };

        self.release_holds(key, owner, lease, left);
        Ok(Some(left.map_or(0, Holds::get)))
    }

    pub(super) fn release_holds(&mut self, key: KeyId, owner: &[u8], lease: Lease, left: Option<Holds>) {
        let change = left.map_or(Change::Removed, |holds| Change::Set(Lease { holds, ..lease }));
        self.write(key, owner, change, Event::Released);
    }

    /// Raises a holder's token, and the counter, to at least `token`. Returns the holder's token; `None` when the owner
    /// holds nothing.
    ///
    /// # Errors
    /// [`Fault::WrongType`], and [`Fault::Ahead`] for a token above both the counter and what the clock allows.
    pub fn raise(&mut self, name: Key<'_>, owner: &[u8], token: Fence) -> Result<Option<Fence>, Fault> {
        let key = self.open_for(name, owner);
        let Some(old) = self.lease_at(key, owner)? else { return Ok(None) };

        let ceiling = self.arbiter.counter.ceiling(self.now.wall_micros);
        if token > ceiling {
            return Err(Fault::Ahead(ceiling));
        }

        let fence = old.fence.max(token);
        self.arbiter.counter.raise(fence);
        if fence != old.fence {
            self.write(key, owner, Change::Set(Lease { fence, ..old }), Event::Fenced);
        }

        Ok(Some(fence))
    }

    /// Makes an exclusive holder a shared one. Returns its token; `None` when the owner holds nothing.
    ///
    /// # Errors
    /// [`Fault::WrongType`].
    pub fn downgrade(&mut self, name: Key<'_>, owner: &[u8]) -> Result<Option<Fence>, Fault> {
        let key = self.open_for(name, owner);
        let Some(old) = self.lease_at(key, owner)? else { return Ok(None) };

        self.share(key, owner, old, Limit::NONE);
        Ok(Some(old.fence))
    }

    /// Makes an exclusive holder a shared one with this limit. Returns the new lease.
    pub(super) fn share(&mut self, key: KeyId, owner: &[u8], old: Lease, limit: Limit) -> Lease {
        if old.mode != Mode::Exclusive {
            return old;
        }

        let lease = Lease { mode: Mode::Shared(limit), ..old };
        self.write(key, owner, Change::Set(lease), Event::Downgraded);
        lease
    }

    /// Ends all leases of a key, or only that of `owner`, or only those with the token `fence`. Returns how many. `by`
    /// is the connection that sent LOCK.BREAK.
    ///
    /// # Errors
    /// [`Fault::WrongType`].
    pub fn revoke(
        &mut self,
        name: Key<'_>,
        owner: Option<&[u8]>,
        fence: Option<Fence>,
        by: Option<Client>,
    ) -> Result<usize, Fault> {
        let key = self.hand_off_and_open(name);
        let Some(lock) = self.remove_expired(key)? else { return Ok(0) };

        let has_token = |lease: &Lease| fence.is_none_or(|fence| lease.fence == fence);
        let one = owner.and_then(|owner| Some((Owner::checked(owner), lock.get(owner)?)));
        let all = owner.is_none().then(|| lock.iter().map(|(owner, lease)| (owner.clone(), lease)));
        let leases: Vec<(Owner, Lease)> =
            one.into_iter().chain(all.into_iter().flatten()).filter(|(_, lease)| has_token(lease)).collect();

        for (owner, lease) in &leases {
            self.write(key, owner.as_bytes(), Change::Removed, Event::Revoked);
            let kind = IncidentKind::Broken { cause: BreakCause::Break, by };
            self.arbiter.log.add(self.now.at, Incident::of_lease(name, owner, lease, kind));
        }

        Ok(leases.len())
    }

    /// Opens a key for a request of this owner.
    #[inline(always)]
    fn open_for(&mut self, name: Key<'_>, owner: &[u8]) -> KeyId {
        let key = self.hand_off_and_open(name);
        self.show_to_owner(key, owner);
        key
    }
}
