//! Events that come when nothing may be written: a key is deleted, a connection closes. They leave a note, and the next
//! transaction works the notes off in their order.

use super::state::{DeferredEvent, Engine};
use super::transaction::Transaction;
use crate::deadlock::{self, Asker};
use crate::key::{Db, Key, KeyBuf};
use crate::keyspace::{Event, Keyspace};
use crate::lock::Change;
use crate::log::{Incident, IncidentKind};
use crate::request::{Grant, Outcome, WaiterId};
use crate::session::Client;
use alloc::vec::Vec;

impl Engine {
    /// Takes a note. Queues are freed at once. What needs a look at a key waits for a transaction.
    pub fn defer(&mut self, event: DeferredEvent) {
        match event {
            DeferredEvent::Key(key) => {
                if let Some(queue) = self.queues.queue_of(key.as_key()) {
                    self.queues.free(queue);
                }
                if self.bindings.of_key(&key).next().is_some() {
                    self.deferred_events.push_back(DeferredEvent::Key(key));
                }
            }
            DeferredEvent::Name(name) => {
                self.queues.free_name(&name);
                self.deferred_events
                    .extend(self.bindings.keys_named(&name).into_iter().map(DeferredEvent::Key));
            }
            DeferredEvent::Database(db) => {
                self.queues.free_all(db);
                self.deferred_events.extend(self.bindings.keys_in(db).into_iter().map(DeferredEvent::Key));
            }
            DeferredEvent::Arrived { key, bindings } => {
                for (owner, session) in bindings {
                    // The lock has just left another key, which one of the last notes names. Otherwise the binding is from
                    // before a failover.
                    let was_bound_at = |event: &DeferredEvent| match event {
                        DeferredEvent::Key(left) => {
                            self.bindings.of(left.as_key(), owner.as_bytes()) == Some(session)
                        }
                        _ => false,
                    };
                    if self.deferred_events.iter().rev().any(was_bound_at) {
                        self.bindings.bind(session, key.as_key(), owner.as_bytes());
                    }
                }
                self.defer(DeferredEvent::Key(key));
            }
            DeferredEvent::Closed(session) if self.bindings.of_session(session).next().is_none() => {}
            DeferredEvent::Mirror(_) | DeferredEvent::Closed(_) => self.deferred_events.push_back(event),
            DeferredEvent::Unconfirmed { .. } | DeferredEvent::Shorten { .. } => {
                self.deferred_events.push_back(event)
            }
            DeferredEvent::Undelivered { grant, .. } => {
                if self.unshown.remove(&grant.fence) {
                    self.deferred_events.push_back(event);
                }
            }
        }
    }

    /// Two databases were swapped. Bindings and notes go with the locks. Waiters stay in their database, where other locks
    /// are now, so their queues must be looked at.
    pub fn swapped(&mut self, one: Db, other: Db) {
        self.bindings.swap(one, other);
        for event in &mut self.deferred_events {
            match event {
                DeferredEvent::Key(key) | DeferredEvent::Mirror(key) => key.swap(one, other),
                DeferredEvent::Undelivered { keys, .. } | DeferredEvent::Unconfirmed { keys, .. } => {
                    keys.iter_mut().for_each(|key| key.swap(one, other));
                }
                _ => {}
            }
        }
        self.queues.free_all(Some(one));
        self.queues.free_all(Some(other));
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Works off the notes about keys within reach. Nobody is granted before all are done: otherwise an upgrade could
    /// go to a holder whose lease ends with the next note.
    pub(super) fn apply_deferred_events(&mut self) {
        for _ in 0..self.engine.deferred_events.len() {
            if let Some(event) = self.engine.deferred_events.pop_front()
                && !self.apply_deferred_event(&event)
            {
                self.engine.deferred_events.push_back(event);
            }
        }

        // A command that reaches only one slot would search in vain, once for each request of a burst.
        while self.keys.reaches_all()
            && let Some(id) = self.engine.unsearched.pop_front()
        {
            self.break_cycle(id);
        }
    }

    /// Works off one note. Returns `false` if some of its keys are out of reach.
    fn apply_deferred_event(&mut self, event: &DeferredEvent) -> bool {
        match event {
            DeferredEvent::Key(key) | DeferredEvent::Mirror(key) | DeferredEvent::Shorten { key, .. }
                if !self.keys.reaches(key.as_key()) =>
            {
                return false;
            }
            DeferredEvent::Undelivered { keys, .. } | DeferredEvent::Unconfirmed { keys, .. }
                if !keys.iter().all(|key| self.keys.reaches(key.as_key())) =>
            {
                return false;
            }
            DeferredEvent::Key(key) => self.check_bindings(key),
            DeferredEvent::Mirror(key) => self.mirror(key.as_key()),
            DeferredEvent::Closed(session) => return self.close(*session),
            DeferredEvent::Undelivered { keys, owner, grant } => {
                for key in keys {
                    self.undo_grant(key.as_key(), owner.as_bytes(), *grant);
                }
            }
            DeferredEvent::Unconfirmed { keys, owner, grant } => {
                for key in keys {
                    self.undo_unconfirmed_grant(key.as_key(), owner.as_bytes(), *grant);
                }
            }
            DeferredEvent::Shorten { key, owner, shortening } => self.shorten(key, owner, *shortening),
            DeferredEvent::Name(_) | DeferredEvent::Database(_) | DeferredEvent::Arrived { .. } => {}
        }
        true
    }

    /// Ends the bindings of leases that are no longer at this key.
    fn check_bindings(&mut self, key: &KeyBuf) {
        let id = self.keys.open(key.as_key());
        let bindings: Vec<_> =
            self.engine.bindings.of_key(key).map(|(owner, session)| (owner.clone(), session)).collect();
        for (owner, session) in bindings {
            let lease = self.keys.find(id).lock().and_then(|lock| lock.get(owner.as_bytes()).copied());
            if lease.is_none_or(|lease| lease.client != Some(session)) {
                self.engine.bindings.unbind(key.as_key(), owner.as_bytes());
            }
        }
    }

    /// Corrects the native TTL, here and on replicas, by writing the last lease once more.
    fn mirror(&mut self, name: Key<'_>) {
        let key = self.keys.open(name);
        let Ok(Some(lock)) = self.remove_expired(key) else { return };
        let last = lock.iter().max_by_key(|(_, lease)| lease.deadline).map(|(owner, _)| owner.clone());
        if let Some(owner) = last
            && let Ok(Some(lease)) = self.lease_at(key, owner.as_bytes())
        {
            self.write(key, owner.as_bytes(), Change::Set(lease), Event::Mirrored);
        }
    }

    /// Ends the leases that are bound to a connection. Returns `false` if some are out of reach.
    fn close(&mut self, session: Client) -> bool {
        let bindings: Vec<_> = self.engine.bindings.of_session(session).cloned().collect();
        for (_, name, owner) in bindings {
            if !self.keys.reaches(name.as_key()) {
                continue;
            }
            let key = self.keys.open(name.as_key());
            let lease = self.lease_at(key, owner.as_bytes()).ok().flatten();
            if let Some(lease) = lease.filter(|lease| lease.client == Some(session)) {
                self.write(key, owner.as_bytes(), Change::Removed, Event::Closed);
                let kind = IncidentKind::Closed { held: self.now.at.since(lease.since) };
                let incident = Incident::of_lease(name.as_key(), &owner, &lease, kind);
                self.engine.log.add(self.now.at, incident);
            }
            self.engine.bindings.unbind(name.as_key(), owner.as_bytes());
        }
        self.engine.bindings.of_session(session).next().is_none()
    }

    /// Refuses a wait that has closed a cycle.
    fn break_cycle(&mut self, id: WaiterId) {
        let queues = &self.engine.queues;
        let Some(waiter) = queues.get(id) else { return };
        let client = waiter.ask.client;

        let found = deadlock::search(queues, self.keys, self.now.at, Asker::queued(waiter));
        let Err(cycle) = found else { return };

        let fault = self.deadlock(cycle, client);
        self.engine.dismiss(id, Outcome::Fault(fault), self.now.at);
    }

    /// Undoes a grant, if the lease still has its token: takes one hold back, and after an upgrade the exclusive mode.
    pub(super) fn undo_grant(&mut self, name: Key<'_>, owner: &[u8], grant: Grant) {
        let key = self.keys.open(name);
        let Ok(Some(mut lease)) = self.lease_at(key, owner) else { return };
        if lease.fence != grant.fence {
            return;
        }
        if let Some(limit) = grant.upgraded {
            lease = self.share(key, owner, lease, limit);
        }
        self.release_holds(key, owner, lease, lease.holds.less());
    }
}
