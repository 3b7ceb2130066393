//! Grants and renewals whose replies wait for the replicas, and may still become errors.
//!
//! An error tells the client that nothing has changed. So a provisional request does nothing that could end a lease
//! earlier than its holder believes: a renewal shortens its lease only when it is confirmed, and a failure unbinds the
//! leases that the request has bound to its connection. A longer lease harms nobody, and stays.
//!
//! Each such reply needs a write that is later than its request, even if nothing has changed. A reply is confirmed when a
//! majority has the replication stream up to its end. Without a new write, acknowledgements from before a failover
//! would do for that, and a partitioned old primary would confirm a lease that has ended at the new one.

use super::events::{DeferredEvent, Shortening};
use super::reads::{LeaseLookup, shortest_lease};
use super::state::Arbiter;
use super::transaction::Transaction;
use crate::fence::Fence;
use crate::key::{Key, KeyBuf};
use crate::keyspace::{Event, Keyspace};
use crate::lock::{Change, Lease};
use crate::owner::Owner;
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, AcquireResult, Completion, Fault, Grant, Outcome, Renewal,
    WaiterId,
};
use crate::session::Client;
use crate::time::{Moment, Span};
use alloc::vec::Vec;

/// What is left to do for a request when the replicas have confirmed it, or have failed to.
#[derive(Debug, Default)]
pub struct Provisional {
    /// For how long the reply lets its client rely on the lease.
    pub length: Span,
    /// Whether the request has added a hold, which a failure undoes.
    has_added_hold: bool,
    /// The leases that were held before the request, and that it has bound to a connection.
    bound: Vec<(KeyBuf, Owner)>,
    /// The leases that are to become shorter.
    shortened: Vec<(KeyBuf, Owner, Shortening)>,
    /// When the lease of a hand-off ends. Its waiter can't know that, unlike a client that is granted at once.
    hand_off_ends: Option<Moment>,
}

impl Provisional {
    /// Whether this is a hand-off whose lease has expired while it waited. The next waiter may have the lock by now.
    pub fn has_expired(&self, now: Moment) -> bool {
        self.hand_off_ends.is_some_and(|end| end <= now)
    }

    /// Remembers if the request binds a lease that was held before.
    fn note_binding(&mut self, name: Key<'_>, owner: &[u8], before: Lease, client: Option<Client>) {
        if client.is_some_and(Client::is_bound) && client != before.client {
            self.bound.push((name.to_buf(), Owner::checked(owner)));
        }
    }
}

/// The answer to a request for a lock, on a primary that waits for its replicas.
#[derive(Debug)]
pub enum Acquired {
    /// The reply does not say that the client has the lock, so it may be sent at once.
    Plain(AcquireResult),
    /// The reply is a grant or `HELD`. The request counts as a waiter that has this completion.
    Provisional(Completion, Provisional),
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Acquires like [`acquire`](Self::acquire), on a primary that waits for its replicas.
    ///
    /// # Errors
    /// A [`Fault`] other than [`Fault::AlreadyHeld`]. Nothing has changed then.
    pub fn acquire_provisionally(&mut self, request: &AcquireRequest<'_>) -> Result<Acquired, Fault> {
        let AcquireRequest { keys: names, owner, params, .. } = *request;

        // Even the request for a free lock leaves an outcome.
        if let Some(address) = request.address.filter(|address| !self.arbiter.mailboxes.is_repeat(*address)) {
            if !self.arbiter.mailboxes.exists(address.mailbox, address.user) {
                return Err(Fault::NoMailbox);
            }
            self.arbiter.check_room_for_outcome(address.mailbox)?;
        }

        // Only LOCK.REENTER can change a lease that exists, and it has one key.
        let before = if params.kind == AcquireKind::Acquire { None } else { self.lease(names[0], owner)? };

        let (outcome, provisional) = match self.acquire(request) {
            Ok(AcquireResult::Granted(grant)) => {
                (Outcome::Granted(grant), self.after_grant(names[0], owner, params, grant, before))
            }
            Err(held @ Fault::AlreadyHeld(_)) => (Outcome::Fault(held), self.after_held(names, owner)?),
            other => return other.map(Acquired::Plain),
        };

        let waiter = self.arbiter.new_waiter_id();
        if let Some(address) = request.address {
            self.arbiter.mailboxes.expect(waiter, address);
        }

        let is_granted = matches!(outcome, Outcome::Granted(_));
        let keys = || names.iter().map(|name| name.to_buf()).collect();
        let completion = Completion {
            waiter,
            outcome,
            kind: params.kind,
            granted: is_granted.then(|| (Owner::checked(owner), keys())),
            confirmed_until: Some(self.now.at.after(params.ttl)),
        };

        Ok(Acquired::Provisional(completion, provisional))
    }

    /// `HELD` stands for a grant whose reply was lost, so it promises all the time that is left.
    fn after_held(&mut self, names: &[Key<'_>], owner: &[u8]) -> Result<Provisional, Fault> {
        let now = self.now.at;
        let leases = names.iter().filter_map(|name| self.lease(*name, owner).ok().flatten());
        let length = leases.map(|lease| lease.left(now)).max().unwrap_or(Span::ZERO);

        self.arbiter.check_length(length)?;

        for name in names {
            self.resend(*name, owner);
        }

        Ok(Provisional { length, ..Provisional::default() })
    }

    /// Replicates the owner's lease as it is, if it has one, so that the replicas have something new to acknowledge.
    fn resend(&mut self, name: Key<'_>, owner: &[u8]) {
        let key = self.keys.open(name);

        if let Ok(Some(lease)) = self.lease_at(key, owner) {
            self.write(key, owner, Change::Set(lease), Event::Resent);
        }
    }

    fn after_grant(
        &mut self,
        name: Key<'_>,
        owner: &[u8],
        params: &AcquireParams,
        grant: Grant,
        before: Option<Lease>,
    ) -> Provisional {
        let upgraded = before.filter(|_| grant.upgraded.is_some());
        let mut provisional = Provisional {
            length: upgraded
                .map_or(Span::ZERO, |shared| shared.left(self.now.at))
                .max(Lease::asked(params.ttl)),
            has_added_hold: before.is_none_or(|before| before.holds != grant.holds),
            ..Provisional::default()
        };

        if before.is_none_or(|before| before.fence != grant.fence) {
            self.arbiter.unshown.insert(grant.fence);
        }
        if let Some(before) = before {
            provisional.note_binding(name, owner, before, params.client);
            self.limit_shortening(name, owner, self.now.at.after(params.ttl));
        }

        provisional
    }

    /// Renews like [`renew`](Self::renew), on a primary that waits for its replicas.
    ///
    /// # Errors
    /// [`Fault::WrongType`].
    pub fn renew_provisionally(
        &mut self,
        name: Key<'_>,
        owner: &[u8],
        renewal: Renewal,
        provisional: &mut Provisional,
    ) -> Result<Option<Fence>, Fault> {
        let Renewal { ttl, client, only_extends, .. } = renewal;
        let Some(before) = self.lease(name, owner)? else { return self.renew(name, owner, ttl, client) };
        provisional.note_binding(name, owner, before, client);
        provisional.length = Lease::asked(ttl);

        let deadline = self.now.at.after(ttl);
        if deadline < before.deadline && !only_extends {
            let renewal = self.arbiter.new_waiter_id();
            let shortening = Shortening { renewal, fence: before.fence, deadline };

            self.arbiter.shortenings.insert((name.to_buf(), Owner::checked(owner)), shortening);
            provisional.shortened.push((name.to_buf(), Owner::checked(owner), shortening));
        } else {
            self.limit_shortening(name, owner, deadline);
        }

        self.extend(name, owner, ttl, client)
    }

    /// Raises a token like [`raise`](Self::raise), on a primary that waits for its replicas.
    ///
    /// # Errors
    /// Those of [`raise`](Self::raise).
    pub fn raise_provisionally(
        &mut self,
        name: Key<'_>,
        owner: &[u8],
        token: Fence,
    ) -> Result<Option<Fence>, Fault> {
        let before = self.lease(name, owner)?.map(|lease| lease.fence);
        let after = self.raise(name, owner, token)?;

        if after == before {
            self.resend(name, owner);
        }

        Ok(after)
    }

    /// Keeps an earlier renewal, which shortens the lease once it is confirmed, from ending it before `deadline`.
    pub(super) fn limit_shortening(&mut self, name: Key<'_>, owner: &[u8], deadline: Moment) {
        if !self.arbiter.shortenings.is_empty()
            && let Some(shortening) =
                self.arbiter.shortenings.get_mut(&(name.to_buf(), Owner::checked(owner)))
        {
            shortening.deadline = shortening.deadline.max(deadline);
        }
    }

    /// Carries out a confirmed shortening, unless a later one has replaced it.
    pub(super) fn shorten(&mut self, name: &KeyBuf, owner: &Owner, shortening: Shortening) {
        let Some(shortening) = self.arbiter.take_shortening(name, owner, shortening) else { return };

        let key = self.keys.open(name.as_key());
        let Ok(Some(lease)) = self.lease_at(key, owner.as_bytes()) else { return };

        let deadline = shortening.deadline.max(self.now.at.plus(Span::MILLISECOND));
        if lease.fence == shortening.fence && deadline < lease.deadline {
            self.write(key, owner.as_bytes(), Change::Set(Lease { deadline, ..lease }), Event::Renewed);
        }
    }

    /// Undoes the hold of a grant that has failed, unless its owner has released it already.
    pub(super) fn undo_unconfirmed_grant(&mut self, name: Key<'_>, owner: &[u8], grant: Grant) {
        let key = self.keys.open(name);

        if matches!(self.lease_at(key, owner), Ok(Some(lease)) if lease.holds == grant.holds) {
            self.undo_grant(name, owner, grant);
        }
    }
}

impl Arbiter {
    /// An id for a request that is in no queue, and whose answer comes later.
    pub fn new_waiter_id(&mut self) -> WaiterId {
        self.queues.new_waiter_id()
    }

    /// Makes the completion of a waiter provisional. Returns `None` if it is neither a grant nor `HELD`, and may be
    /// sent at once.
    pub fn make_provisional(
        &self,
        completion: &mut Completion,
        now: Moment,
        mut leases: impl LeaseLookup,
    ) -> Option<Provisional> {
        let grant = match completion.outcome {
            Outcome::Granted(grant) => grant,
            // RENAME or RESTORE has brought the waiter's own lease, which may have any length. That command is the
            // write which is later than the request.
            Outcome::Fault(Fault::AlreadyHeld(_)) => {
                return Some(Provisional { length: Span::MAX, ..Provisional::default() });
            }
            _ => return None,
        };

        let lease = shortest_lease(completion, grant, &mut leases);
        completion.confirmed_until = Some(lease.map_or(now, |lease| lease.deadline));

        // An upgrade may have bound the shared lease that it began with.
        let upgraded = completion.granted.as_ref().filter(|_| grant.upgraded.is_some());
        Some(Provisional {
            length: lease.map_or(Span::ZERO, |lease| lease.left(now)),
            has_added_hold: self.unshown.contains(&grant.fence),
            bound: upgraded.map(|(owner, keys)| (keys[0].clone(), owner.clone())).into_iter().collect(),
            shortened: Vec::new(),
            hand_off_ends: completion.confirmed_until,
        })
    }

    /// Finishes a request that the replicas have confirmed.
    pub fn confirm(&mut self, provisional: Provisional) {
        for (key, owner, shortening) in provisional.shortened {
            self.defer(DeferredEvent::Shorten { key, owner, shortening });
        }
    }

    /// Reverts a request that the replicas have not confirmed. If it asked for a lock, `outcome` replaces the outcome
    /// in its `completion`.
    ///
    /// All later requests must have been reverted first, because their replies could show its grant.
    pub fn fail(&mut self, provisional: Provisional, completion: Option<&mut Completion>, outcome: Outcome) {
        for (key, owner) in &provisional.bound {
            self.bindings.unbind(key.as_key(), owner.as_bytes());
        }
        for (key, owner, shortening) in &provisional.shortened {
            self.take_shortening(key, owner, *shortening);
        }

        let Some(completion) = completion else { return };
        let replaced = core::mem::replace(&mut completion.outcome, outcome);

        if let (Outcome::Granted(grant), Some((owner, keys))) = (replaced, completion.granted.take())
            && provisional.has_added_hold
        {
            self.unshown.remove(&grant.fence);
            self.defer(DeferredEvent::Unconfirmed { keys, owner, grant });
        }
    }

    /// Removes a shortening, and returns it as later requests have left it; `None` if another one has replaced it.
    fn take_shortening(&mut self, key: &KeyBuf, owner: &Owner, shortening: Shortening) -> Option<Shortening> {
        let holder = (key.clone(), owner.clone());
        let is_latest = self.shortenings.get(&holder)?.renewal == shortening.renewal;

        if is_latest { self.shortenings.remove(&holder) } else { None }
    }
}
