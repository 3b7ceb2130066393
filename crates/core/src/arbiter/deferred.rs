//! Applies deferred events, such as a deleted key or a closed connection.
//!
//! The server reports them in callbacks, which must not write. So the callback only queues a [`DeferredEvent`], and the
//! next transaction applies the events in their order.

use super::events::DeferredEvent;
use super::state::{Arbiter, BATCH_SIZE};
use super::transaction::Transaction;
use crate::key::{Db, Key, KeyBuf};
use crate::keyspace::{Event, KeyId, Keyspace};
use crate::lock::Change;
use crate::log::{Incident, IncidentKind};
use crate::owner::Owner;
use crate::request::Grant;
use crate::session::Client;
use alloc::vec::Vec;

impl Arbiter {
    /// Queues an event for the next transaction. The queues that it affects are marked at once, since that writes
    /// nothing.
    pub fn defer(&mut self, event: DeferredEvent) {
        match event {
            DeferredEvent::Key(key) => {
                if let Some(queue) = self.queues.queue_of(key.as_key()) {
                    self.queues.mark_changed(queue);
                }

                if self.bindings.of_key(&key).next().is_some() {
                    self.deferred_events.push_back(DeferredEvent::Key(key));
                }
            }
            DeferredEvent::Name(name) => {
                self.queues.mark_name(&name);
                self.deferred_events
                    .extend(self.bindings.keys_named(&name).into_iter().map(DeferredEvent::Key));
            }
            DeferredEvent::Database(db) => {
                self.queues.mark_all(db);
                self.deferred_events.extend(self.bindings.keys_in(db).into_iter().map(DeferredEvent::Key));
            }
            DeferredEvent::Prolonged(key, prolongation) => {
                self.prolongations.add(key.clone(), prolongation);
                self.defer(DeferredEvent::TtlChanged(key));
            }
            DeferredEvent::Departed(key) => self.prolongations.depart(&key),
            DeferredEvent::Arrived { key, bindings } => {
                self.prolongations.arrive(&key);

                for (owner, session) in bindings {
                    // A binding moves with its lock if a recent event names the old key. Without such an event, the
                    // lease names a connection from before a failover.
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
            DeferredEvent::TtlChanged(_) | DeferredEvent::Closed(_) => self.deferred_events.push_back(event),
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

    /// Handles SWAPDB. Bindings and deferred events move with their locks. Waiters stay in their database, which has
    /// other locks now, so their queues are marked.
    pub fn swapped(&mut self, one: Db, other: Db) {
        self.bindings.swap(one, other);
        self.prolongations.swap(one, other);

        for event in &mut self.deferred_events {
            match event {
                DeferredEvent::Key(key) | DeferredEvent::TtlChanged(key) => key.swap(one, other),
                DeferredEvent::Undelivered { keys, .. } | DeferredEvent::Unconfirmed { keys, .. } => {
                    keys.iter_mut().for_each(|key| key.swap(one, other));
                }
                _ => {}
            }
        }

        self.queues.mark_all(Some(one));
        self.queues.mark_all(Some(other));
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Applies the deferred events whose keys are within reach. No waiter is granted before all are applied: otherwise
    /// an upgrade could go to a holder whose lease the next event ends.
    #[cold]
    pub(super) fn apply_deferred_events(&mut self) {
        self.apply_prolongations();

        for _ in 0..self.arbiter.deferred_events.len() {
            if let Some(event) = self.arbiter.deferred_events.pop_front()
                && !self.apply_deferred_event(&event)
            {
                self.arbiter.deferred_events.push_back(event);
            }
        }

        self.end_closed_sessions();

        // A burst of events must not keep its memory.
        self.arbiter.deferred_events.shrink_to(16);
    }

    /// Applies one event. Returns `false` if some of its keys are out of reach.
    fn apply_deferred_event(&mut self, event: &DeferredEvent) -> bool {
        match event {
            DeferredEvent::Key(key) | DeferredEvent::TtlChanged(key) | DeferredEvent::Shorten { key, .. }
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
            DeferredEvent::TtlChanged(key) => self.correct_ttl(key.as_key()),
            DeferredEvent::Closed(session) => _ = self.arbiter.closed_sessions.insert(*session, self.now.at),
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
            // `defer` turns these into other events.
            DeferredEvent::Name(_)
            | DeferredEvent::Database(_)
            | DeferredEvent::Prolonged(..)
            | DeferredEvent::Departed(_)
            | DeferredEvent::Arrived { .. } => {}
        }

        true
    }

    /// Ends the bindings of leases that are no longer at this key.
    fn check_bindings(&mut self, key: &KeyBuf) {
        let id = self.keys.open(key.as_key());
        let bindings: Vec<_> =
            self.arbiter.bindings.of_key(key).map(|(owner, session)| (owner.clone(), session)).collect();

        for (owner, session) in bindings {
            let lease = self.keys.find(id).lock().and_then(|lock| lock.get(owner.as_bytes()));
            if lease.is_none_or(|lease| lease.client != Some(session)) {
                self.arbiter.bindings.unbind(key.as_key(), owner.as_bytes());
            }
        }
    }

    /// Corrects the native TTL, here and on replicas, by writing the last lease once more.
    fn correct_ttl(&mut self, name: Key<'_>) {
        let key = self.keys.open(name);
        let Ok(Some(lock)) = self.remove_expired(key) else { return };

        let last = lock.iter().max_by_key(|(_, lease)| lease.deadline).map(|(owner, _)| owner.clone());

        if let Some(owner) = last
            && let Ok(Some(lease)) = self.lease_at(key, owner.as_bytes())
        {
            self.write(key, owner.as_bytes(), Change::Set(lease), Event::TtlCorrected);
        }
    }

    /// Ends one batch of the leases whose connections have closed. The sessions share it, so a large one holds up no other.
    pub(super) fn end_closed_sessions(&mut self) {
        let Arbiter { bindings, closed_sessions, .. } = &*self.arbiter;
        let share = BATCH_SIZE.div_ceil(closed_sessions.len().max(1));
        let leases = closed_sessions.keys().flat_map(|session| bindings.of_session(*session).take(share));
        let leases: Vec<_> = leases.take(BATCH_SIZE).cloned().collect();

        for (session, name, owner) in leases {
            if self.keys.reaches(name.as_key()) {
                let key = self.keys.open(name.as_key());
                self.end_bound_lease(key, &owner, session);
            }
        }

        let Arbiter { bindings, closed_sessions, .. } = &mut *self.arbiter;
        closed_sessions.retain(|session, _| bindings.of_session(*session).next().is_some());
    }

    /// Ends the leases at one key whose connections have closed, so that no request can use them before their batch.
    /// Returns how many it has ended, which is `most` at most.
    pub(super) fn end_closed_sessions_at(&mut self, key: KeyId, most: usize) -> usize {
        let name = self.keys.name(key).to_buf();
        let closed = self.arbiter.bindings.of_key(&name);
        let closed = closed.filter(|(_, session)| self.arbiter.closed_sessions.contains_key(session));
        let leases: Vec<_> = closed.take(most).map(|(owner, session)| (owner.clone(), session)).collect();

        for (owner, session) in &leases {
            self.end_bound_lease(key, owner, *session);
        }

        leases.len()
    }

    fn end_bound_lease(&mut self, key: KeyId, owner: &Owner, session: Client) {
        let lease = self.lease_at(key, owner.as_bytes()).ok().flatten();

        if let Some(lease) = lease.filter(|lease| lease.client == Some(session)) {
            self.write(key, owner.as_bytes(), Change::Removed, Event::Closed);

            let kind = IncidentKind::Closed { held: self.now.at.since(lease.since) };
            let incident = Incident::of_lease(self.keys.name(key), owner, &lease, kind);
            self.arbiter.log.add(self.now.at, incident);
        }

        self.arbiter.bindings.unbind(self.keys.name(key), owner.as_bytes());
    }

    /// Undoes a grant if the lease still has its token: releases one hold, and reverts an upgrade.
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
