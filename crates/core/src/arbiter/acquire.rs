//! Requests for locks: LOCK.ACQUIRE, LOCK.REENTER and LOCK.MACQUIRE.
//!
//! A request is granted, refused or queued. `admission.rs` decides which, and `hand_off.rs` later grants the queued ones.
//! In this file, `names` are the keys as the request names them, and `keys` are their open handles, in the same order.

use super::admission::{Admission, GrantKind};
use super::state::Arbiter;
use super::transaction::Transaction;
use crate::deadlock::View;
use crate::key::Key;
use crate::keyspace::{KeyId, Keyspace};
use crate::log::CycleMember;
use crate::owner::Owner;
use crate::queue::Queues;
use crate::request::{AcquireParams, AcquireRequest, AcquireResult, Fault, Outcome, Wait, WaiterId};
use alloc::vec;
use alloc::vec::Vec;
use smallvec::SmallVec;

impl<K: Keyspace> Transaction<'_, K> {
    /// Takes the lock of one key, or all locks of several keys, or none of them.
    ///
    /// A new owner is granted when the holders admit it and nobody waits for the key. A holder may take another hold
    /// even if others wait. Otherwise the request is refused, or with `wait` it is queued. A request for several keys
    /// is always exclusive, and not reentrant.
    ///
    /// # Errors
    /// A [`Fault`]. Nothing has changed then.
    pub fn acquire(&mut self, request: &AcquireRequest<'_>) -> Result<AcquireResult, Fault> {
        let AcquireRequest { keys: names, owner, params, wait, .. } = *request;

        // A client may resend a request with VIA. Its mailbox gets only the outcome of the first one.
        if request.address.is_some_and(|address| self.arbiter.mailboxes.is_repeat(address)) {
            return Ok(AcquireResult::Repeated);
        }

        // Opening one key can hand off another one of them, so all are opened before any is checked.
        let mut opened = SmallVec::<KeyId, 1>::new();
        for name in names {
            opened.push(self.hand_off_and_open(*name));
        }

        let keys = opened.as_slice();
        if self.work_left == 0 && wait.is_none() {
            self.finish_hand_offs(keys, params.mode);
        }

        for key in keys {
            self.show_to_owner(*key, owner);
        }

        let admission = self.admission_at_all(request, keys);
        match (self.check_server(params, admission)?, wait) {
            (Admission::Grant(kind), _) => {
                self.check_grant_length(keys[0], owner, params.ttl, kind)?;
                self.grant(keys, owner, params, kind).map(AcquireResult::Granted)
            }
            (Admission::Wait, Some(wait)) => self.wait(request, keys, wait).map(AcquireResult::Queued),
            _ => {
                self.arbiter.stats.refusals += 1;
                Ok(AcquireResult::Refused)
            }
        }
    }

    /// Checks a new request at all its keys. An error at any key takes precedence over a refusal at another.
    fn admission_at_all(&mut self, request: &AcquireRequest<'_>, keys: &[KeyId]) -> Result<Admission, Fault> {
        let AcquireRequest { keys: names, owner, params, .. } = *request;
        let mut combined = Admission::Grant(GrantKind::New);

        for (name, key) in names.iter().zip(keys) {
            let mut admission = self.admission_at(*key, owner, params)?;

            // A new holder must not overtake the waiters.
            if admission == Admission::Grant(GrantKind::New) && self.arbiter.queues.queue_of(*name).is_some()
            {
                admission = Admission::Wait;
            }

            // The first key that does not grant decides. The others are still checked for errors.
            if matches!(combined, Admission::Grant(_)) {
                combined = admission;
            }
        }

        Ok(combined)
    }

    /// Lets a request wait: at the position of the owner's earlier request, or else at the end.
    #[inline(never)]
    fn wait(&mut self, request: &AcquireRequest<'_>, keys: &[KeyId], wait: Wait) -> Result<WaiterId, Fault> {
        let mailboxes = &self.arbiter.mailboxes;
        if request.address.is_some_and(|address| !mailboxes.exists(address.mailbox, address.user)) {
            return Err(Fault::NoMailbox);
        }

        let waiter = match self.earlier_request(request)? {
            Some(old) => self.take_over(old, request, wait)?,
            None => self.enqueue(request, keys, wait)?,
        };

        if let Some(address) = request.address {
            self.arbiter.mailboxes.expect(waiter, address);
        }
        Ok(waiter)
    }

    /// The waiting request of this owner for the same keys in the same mode. A different request is an error.
    fn earlier_request(&mut self, request: &AcquireRequest<'_>) -> Result<Option<WaiterId>, Fault> {
        let AcquireRequest { keys: names, owner, params, .. } = *request;
        let request_at = |queues: &Queues, name: &Key<'_>| queues.request_of(owner, queues.queue_of(*name)?);

        for name in names {
            let queues = &self.arbiter.queues;
            let Some(waiter) = request_at(queues, name).and_then(|id| queues.get(id)) else { continue };
            let id = waiter.id;

            // A wait that is over has no position to take over.
            if self.arbiter.is_over(waiter, self.now.at) {
                self.arbiter.dismiss(id, Outcome::Refused, self.now.at);
                continue;
            }

            let has_same_keys = waiter.queues().len() == names.len()
                && names.iter().all(|name| request_at(queues, name) == Some(id));
            return if has_same_keys && waiter.params.mode == params.mode {
                Ok(Some(id))
            } else {
                Err(Fault::Waits)
            };
        }

        Ok(None)
    }

    /// Gives the position of the owner's old request to its new one.
    fn take_over(
        &mut self,
        old: WaiterId,
        request: &AcquireRequest<'_>,
        wait: Wait,
    ) -> Result<WaiterId, Fault> {
        self.arbiter.check_room_for_takeover(old)?;

        let has_same_task = self.arbiter.queues.get(old).is_some_and(|old| {
            old.wait.user == wait.user
                && old.holding().iter().map(Owner::as_bytes).eq(request.holding.iter().copied())
        });

        // A grant may have been held back because nobody read the old request's mailbox.
        if self.arbiter.mailboxes.is_disconnected(old) {
            self.arbiter.resume(old, self.now.at);
        }

        self.arbiter.complete(old, Outcome::Replaced);
        let new = self.arbiter.queues.take_over(old, *request.params, wait);
        self.arbiter.queues.set_holding(new, request.holding);

        // Other owners in HOLDING can close a cycle.
        if !has_same_task {
            self.arbiter.deadlocks.defer(new.arrival);
        }

        Ok(new)
    }

    /// Adds a request to the queues of its keys, unless it would close a cycle.
    fn enqueue(
        &mut self,
        request: &AcquireRequest<'_>,
        keys: &[KeyId],
        wait: Wait,
    ) -> Result<WaiterId, Fault> {
        let AcquireRequest { keys: names, owner, params, .. } = *request;

        self.arbiter.check_room_for_wait(names.len(), request.address.map(|address| address.mailbox))?;

        let is_upgrade = self.lease_at(keys[0], owner)?.is_some();
        if is_upgrade && let Some(cycle) = self.rival_upgrade(names[0], owner, params) {
            return Err(self.report_deadlock(cycle));
        }

        let id = self.arbiter.queues.push(names, owner, *params, is_upgrade, self.now.at, wait);
        self.arbiter.queues.set_holding(id, request.holding);

        for (name, key) in names.iter().zip(keys) {
            if let Some(queue) = self.arbiter.queues.queue_of(*name) {
                self.begin_watch(queue, *key);
            }
        }

        // The search needs the request in its queues. If it finds a cycle, the request is taken out again.
        let Arbiter { queues, mailboxes, deadlocks, .. } = &mut *self.arbiter;
        let mut view = View { queues, mailboxes, keys: self.keys, now: self.now.at };
        let Some(deadlock) = queues.get(id).and_then(|waiter| deadlocks.check(&mut view, waiter)) else {
            return Ok(id);
        };

        queues.remove(id, self.now.at);
        Err(self.report_deadlock(deadlock.cycle))
    }

    /// The deadlock of two shared holders that both want to upgrade: each waits for the other to release. It needs no
    /// search, and it exists whoever their users are.
    fn rival_upgrade(&self, name: Key<'_>, owner: &[u8], params: &AcquireParams) -> Option<Vec<CycleMember>> {
        let (_, rival) = self.arbiter.queues.waiters(name).next().filter(|(_, first)| first.is_upgrade())?;
        let member =
            |owner, client| CycleMember { owner, client, holds: Some(name.to_buf()), wants: name.to_buf() };

        Some(vec![
            member(Owner::checked(owner), params.client),
            member(rival.owner.clone(), rival.params.client),
        ])
    }
}
