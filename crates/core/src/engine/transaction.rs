//! A transaction over the engine, the keys and the time. Every request is part of one.
//!
//! It first deals with what happened before: waits that are over, and notes. At its end it hands off the locks that it
//! freed. So no request runs between an event and its consequences.
//!
//! **The rule for queues.** A queue is looked at only when something that blocked it is gone: a holder, an exclusive
//! mode, a hold of an upgrader, or a waiter ahead; or when a lease of its lock has ended. No other change can let a
//! waiter in.

use super::admission::{Admission, GrantKind, judge};
use super::apply::{Applied, apply};
use super::state::Engine;
use crate::fence::Fence;
use crate::key::Key;
use crate::keyspace::{Event, Found, KeyId, Keyspace};
use crate::lock::{Change, Holds, Lease, Lock, Mode};
use crate::queue::{QueueId, Queues};
use crate::request::{AcquireKind, Ask, Completion, Fault, Grant, Outcome, WaiterId};
use crate::session::Client;
use crate::time::{Millis, Now};
use alloc::vec;
use alloc::vec::Vec;

/// Requests that are carried out together. Call [`end`](Transaction::end) after the last one. If a transaction is
/// dropped instead, the next drain hands off what it freed.
#[derive(Debug)]
pub struct Transaction<'t, K> {
    pub(super) engine: &'t mut Engine,
    pub(super) keys: &'t mut K,
    pub(super) now: Now,
    /// Only queues that were freed after this number are looked at: a request does not pay for what happened at other
    /// keys. With 0 it is all queues within reach, also those whose locks have a lease that has ended.
    after: u64,
}

impl Engine {
    /// Begins a transaction: ends the waits that were over before `now`, and works off the notes. So a lease whose
    /// connection has closed can't be renewed.
    pub fn begin<'t, K: Keyspace>(&'t mut self, keys: &'t mut K, now: Now) -> Transaction<'t, K> {
        self.end_earlier_waits(now.at);
        let mut transaction = Transaction { engine: self, keys, now, after: 0 };
        transaction.apply_deferred_events();
        transaction.after = transaction.engine.queues.last_number();
        transaction
    }

    /// Ends the waits that are over, unless a hand-off in this millisecond may still grant them. This writes nothing, so
    /// it is allowed at any time.
    pub fn end_hopeless_waits(&mut self, now: Millis) {
        self.end_earlier_waits(now);
        if !self.has_work(now) {
            self.end_waits(now);
        }
    }

    /// If a lock becomes free in the same millisecond in which a wait ends, the waiter gets the lock. If the wait ended
    /// before, it does not, however late the hand-off comes.
    fn end_earlier_waits(&mut self, now: Millis) {
        if let Some(before) = now.0.checked_sub(1) {
            self.end_waits(Millis(before));
        }
    }

    /// Does everything that is due at `now`. Call it only when this server may write.
    pub fn hand_off_due<K: Keyspace>(&mut self, keys: &mut K, now: Now) {
        let mut transaction = self.begin(keys, now);
        transaction.after = 0;
        transaction.hand_off();
        transaction.engine.end_waits(now.at);
        transaction.end();
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Ends the transaction, and hands off the locks that it freed.
    pub fn end(mut self) {
        self.hand_off();
    }

    /// Ends the leases of a key that are over.
    ///
    /// # Errors
    /// [`Fault::WrongType`].
    pub fn refresh(&mut self, name: Key<'_>) -> Result<(), Fault> {
        let key = self.keys.open(name);
        self.lease_at(key, &[]).map(drop)
    }

    /// Opens a key for a request. Waiters that can be granted there come first.
    pub(super) fn hand_off_and_open(&mut self, name: Key<'_>) -> KeyId {
        if let Some(queue) = self.engine.queues.queue_of(name)
            && self.engine.queues.is_open(queue, self.now.at)
        {
            self.look(queue);
            self.hand_off();
        }
        self.keys.open(name)
    }

    /// Ends the leases at a key that are over, and returns the lock that is left; `None` when nobody holds it.
    pub(super) fn remove_expired(&mut self, key: KeyId) -> Result<Option<&mut Lock>, Fault> {
        while let Found::Lock(lock) = self.keys.find(key)
            && let Some((owner, lease)) = lock.expired(self.now.at)
        {
            let (owner, lease) = (owner.clone(), *lease);
            self.write(key, owner.as_bytes(), Change::Removed, Event::Expired);
            self.engine.log.add_expiry(self.keys.name(key), &owner, &lease);
        }
        match self.keys.find(key) {
            Found::Nothing => Ok(None),
            Found::Lock(lock) => Ok(Some(lock)),
            Found::OtherType => Err(Fault::WrongType),
            Found::Foreign => Err(Fault::Foreign),
            Found::Elsewhere => Err(Fault::Elsewhere),
        }
    }

    /// Changes one holder. Nothing else changes a lock, so bindings, statistics, records and queues are kept right here.
    pub(super) fn write(&mut self, key: KeyId, owner: &[u8], change: Change, event: Event) {
        let lock = match self.keys.find(key) {
            Found::Lock(lock) => Some(lock),
            Found::Nothing => None,
            Found::OtherType | Found::Foreign | Found::Elsewhere => return,
        };
        let old = lock.as_ref().and_then(|lock| lock.get(owner).copied());
        if let (Change::Set(lease), Event::Granted) = (change, event) {
            let may_stand = |lock: &Lock| {
                lock.admits(lease.mode) || lock.only().is_some_and(|holder| holder.as_bytes() == owner)
            };
            assert!(lock.as_deref().is_none_or(may_stand), "a lock would be granted beside another holder");
        }
        match apply(lock, owner, change) {
            Applied::Created(lock) => self.keys.create(key, lock),
            Applied::Changed => {}
            Applied::Freed => self.keys.free(key),
        }
        self.bind(key, owner, old, change);
        self.engine.stats.count(change, event);
        if let (Change::Removed, Some(old)) = (change, old) {
            self.engine.holds.add(self.now.at.min(old.deadline).since(old.since));
        }
        self.keys.record(key, owner, change, event, self.engine.counter.last());
        if let Some(queue) = self.engine.queues.queue_of(self.keys.name(key)) {
            match old {
                Some(old) if self.makes_way(queue, owner, &old, change) => self.engine.queues.free(queue),
                _ => self.watch(queue, key),
            }
        }
    }

    fn bind(&mut self, key: KeyId, owner: &[u8], old: Option<Lease>, change: Change) {
        let bound = |lease: Lease| lease.client.filter(|client| client.is_bound());
        let new = match change {
            Change::Set(lease) => bound(lease),
            Change::Removed => None,
        };
        match new {
            Some(client) => self.engine.bindings.bind(client, self.keys.name(key), owner),
            None if old.and_then(bound).is_some() => self.engine.bindings.unbind(self.keys.name(key), owner),
            None => {}
        }
    }

    /// Whether the change of a holder may let a waiter of this queue in.
    fn makes_way(&self, queue: QueueId, owner: &[u8], old: &Lease, change: Change) -> bool {
        let Change::Set(new) = change else { return true };
        let queues = &self.engine.queues;
        let waits_for_upgrade = || {
            queues.head(queue).is_some_and(|(_, head)| head.is_upgrade() && head.owner.as_bytes() == owner)
        };
        let lets_others_in = old.mode == Mode::Exclusive && new.mode != Mode::Exclusive;
        lets_others_in || (old.holds != new.holds && waits_for_upgrade())
    }

    /// Watches a key that stops a waiter, unless its queue is to be looked at anyway. A later time would be put off
    /// again and again by those who come.
    pub(super) fn begin_watch(&mut self, queue: QueueId, key: KeyId) {
        if !self.engine.queues.has_due(queue) {
            self.watch(queue, key);
        }
    }

    /// Tells the queue what the lock before a queue is now.
    fn watch(&mut self, queue: QueueId, key: KeyId) {
        let found = self.keys.find(key);
        let is_foreign = matches!(found, Found::Foreign);
        self.engine.queues.watch(queue, found.lock().as_deref());
        if is_foreign {
            self.engine.queues.set_due(queue, Some(Millis(self.now.at.0 + FOREIGN_LOOK)));
        }
    }
}

/// How often a queue is looked at while its key has a foreign lock, in milliseconds. No event reports its end.
const FOREIGN_LOOK: u64 = 5;

/// Granting, to newcomers and to waiters.
impl<K: Keyspace> Transaction<'_, K> {
    /// Judges a request at one key, without regard to its waiters.
    pub(super) fn judge_key(&mut self, key: KeyId, owner: &[u8], ask: &Ask) -> Result<Admission, Fault> {
        match self.remove_expired(key) {
            Err(Fault::Foreign) => Ok(match judge(None, owner, ask)? {
                Admission::Grant(_) => Admission::Wait,
                refused => refused,
            }),
            lock => judge(lock?.as_deref(), owner, ask),
        }
    }

    /// During a quarantine, refuses all that a client could take for a new grant.
    ///
    /// The server may have lost a release and the grant after it. The earlier holder is then on record again, and a
    /// nested hold or `HELD` would tell it that it has the lock. Only a request for hold 2 or higher shows that its
    /// sender has not released.
    pub(super) fn check_quarantine(
        &self,
        ask: &Ask,
        judged: Result<Admission, Fault>,
    ) -> Result<Admission, Fault> {
        let time_left = self.engine.quarantine.map_or(0, |until| until.since(self.now.at));
        if time_left == 0 {
            return judged;
        }

        let continues_lease =
            matches!(ask.kind, AcquireKind::Reenter { hold: Some(hold) } if hold > Holds::ONE);
        match judged {
            Ok(Admission::Grant(GrantKind::Nest(_))) if continues_lease => judged,
            Ok(Admission::Grant(_) | Admission::Wait) | Err(Fault::AlreadyHeld(_)) => {
                Err(Fault::Quarantine(time_left))
            }
            Ok(Admission::Refuse) | Err(_) => judged,
        }
    }

    pub(super) fn grant(
        &mut self,
        keys: &[KeyId],
        owner: &[u8],
        ask: &Ask,
        kind: GrantKind,
    ) -> Result<Grant, Fault> {
        let (holds, old) = match kind {
            GrantKind::New => (Holds::ONE, None),
            GrantKind::Nest(holds) | GrantKind::Upgrade(holds) => (holds, self.lease_at(keys[0], owner)?),
        };
        let (mode, fence, event) = match (kind, old) {
            (GrantKind::Nest(_), Some(old)) => (old.mode, old.fence, Event::Reentered),
            _ => (ask.mode, self.next_fence()?, Event::Granted),
        };
        let (deadline, since, client) = (self.now.at.after(ask.ttl), self.now.at, ask.client);
        let mut lease = Lease { mode, holds, fence, deadline, since, client };
        if let Some(old) = old {
            lease.deadline = deadline.max(old.deadline);
            lease.since = old.since;
            lease.client = Client::after(old.client, client);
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
        let fence = self.engine.counter.next(self.now.wall_micros).ok_or(Fault::Exhausted)?;
        self.engine.counter.raise(fence);
        self.engine.stats.grants += 1;
        Ok(fence)
    }

    /// The running lease of an owner at an open key, with the connection that it is still bound to.
    pub(super) fn lease_at(&mut self, key: KeyId, owner: &[u8]) -> Result<Option<Lease>, Fault> {
        let lease = match self.remove_expired(key) {
            Err(Fault::Foreign) => None,
            lock => lock?.and_then(|lock| lock.get(owner).copied()),
        };
        Ok(lease.map(|lease| {
            let binding = self.engine.binding(self.keys.name(key), owner, &lease);
            Lease { client: binding.or(lease.client.and_then(Client::unbound)), ..lease }
        }))
    }
}

/// Handing off: a lock that became free goes to the next waiter.
impl<K: Keyspace> Transaction<'_, K> {
    /// Looks at every queue in scope until no waiter can be granted.
    fn hand_off(&mut self) {
        while let Some(queue) = self.next_queue() {
            self.look(queue);
        }
    }

    fn next_queue(&self) -> Option<QueueId> {
        let queues = &self.engine.queues;
        let due = (self.after == 0).then(|| queues.due(self.now.at)).into_iter().flatten();
        queues.freed_after(self.after).chain(due).find(|queue| self.keys.reaches(queues.key(*queue)))
    }

    /// Answers the waiters at the head of a queue, up to the first that must go on waiting.
    fn look(&mut self, queue: QueueId) {
        let key = self.keys.open(self.engine.queues.key(queue));
        while let Some((head, _)) = self.engine.queues.head(queue)
            && self.serve(head, queue)
        {}
        if self.engine.queues.head(queue).is_some() {
            self.watch(queue, key);
            self.engine.queues.looked_at(queue);
            assert!(!self.engine.queues.is_open(queue, self.now.at), "a queue would be looked at for ever");
        }
    }

    /// Answers the waiter at the head of a queue that has changed, unless it must go on waiting. Returns whether it was
    /// answered.
    fn serve(&mut self, id: WaiterId, changed: QueueId) -> bool {
        let Some(waiter) = self.engine.queues.get(id) else { return false };
        let (owner, ask) = (waiter.owner.clone(), waiter.ask);
        let (kind, keys) = match self.judge_waiter(id, changed, owner.as_bytes()) {
            Ok(granted) => granted,
            Err(None) => return false,
            Err(Some(outcome)) => {
                self.engine.dismiss(id, outcome, self.now.at);
                return true;
            }
        };
        let names = self.engine.queues.keys(id).map(Key::to_buf).collect();
        // It leaves before the grant. If its queue ends with it, the grant then has no queue to keep up to date.
        assert!(self.engine.end_wait(id, self.now.at, true), "a waiter would be granted twice");
        let outcome = match self.grant(&keys, owner.as_bytes(), &ask, kind) {
            Ok(grant) => {
                self.engine.stats.handoffs += 1;
                // One more hold has no token of its own, and its owner may know the lease.
                if !matches!(kind, GrantKind::Nest(_)) {
                    self.engine.unshown.insert(grant.fence);
                }
                Outcome::Granted(grant)
            }
            Err(fault) => Outcome::Fault(fault),
        };
        let granted = Some((owner, names));
        self.engine.completions.push(Completion {
            waiter: id,
            outcome,
            kind: ask.kind,
            granted,
            confirmed_until: None,
        });
        true
    }

    /// Returns how a waiter is granted and at which keys; otherwise its answer, or `None` if it must go on waiting.
    ///
    /// A waiter for several keys is judged first at the key that changed, and then at the key that stopped it last
    /// time. Usually that key stops it again, and the others need not be looked at.
    fn judge_waiter(
        &mut self,
        id: WaiterId,
        changed: QueueId,
        owner: &[u8],
    ) -> Result<(GrantKind, Vec<KeyId>), Option<Outcome>> {
        let (mut kind, key) = self.judge_at(id, changed, owner)?;
        let mut keys = vec![key; self.engine.queues.keys(id).count()];
        for attempt in 0..keys.len() {
            let Some((nth, queue)) = self.engine.queues.nth_to_check(id, attempt) else { return Err(None) };
            if queue != changed {
                (kind, keys[nth]) = self.judge_at(id, queue, owner).inspect_err(|_| {
                    self.engine.queues.stop(id, nth);
                })?;
            }
        }
        Ok((kind, keys))
    }

    /// Judges a waiter at the key of one of its queues.
    fn judge_at(
        &mut self,
        id: WaiterId,
        queue: QueueId,
        owner: &[u8],
    ) -> Result<(GrantKind, KeyId), Option<Outcome>> {
        let waiter = self.engine.queues.get(id).ok_or(None)?;
        let (ask, is_upgrade) = (waiter.ask, waiter.is_upgrade());
        let key = self.keys.open(self.engine.queues.key(queue));
        if is_upgrade && matches!(self.lease_at(key, owner), Ok(None)) {
            return Err(Some(Outcome::Refused));
        }
        let is_first = |queues: &Queues| queues.head(queue).is_some_and(|(head, _)| head == id);
        let judged = self.judge_key(key, owner, &ask);
        match self.check_quarantine(&ask, judged) {
            Err(fault) => Err(Some(Outcome::Fault(fault))),
            Ok(Admission::Refuse) => Err(Some(Outcome::Refused)),
            // A waiter is granted only when it is the first in all of its queues.
            Ok(Admission::Grant(kind)) if is_first(&self.engine.queues) => Ok((kind, key)),
            Ok(_) => {
                // A foreign lock may have come without an event, and will end without one.
                self.begin_watch(queue, key);
                Err(None)
            }
        }
    }
}
