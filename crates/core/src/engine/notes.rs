//! Events that come when nothing may be written: a key is deleted, a connection closes. They leave a note, and the next
//! transaction works the notes off in their order.

use super::state::{Engine, Note};
use super::transaction::Transaction;
use crate::deadlock::{self, Asker};
use crate::key::{Db, Key, KeyBuf};
use crate::keyspace::{Event, Keyspace};
use crate::lock::Change;
use crate::log::{Incident, Trouble};
use crate::request::{Grant, Verdict, WaiterId};
use crate::session::Client;
use alloc::vec::Vec;

impl Engine {
    /// Takes a note. Queues are freed at once. What needs a look at a key waits for a transaction.
    pub fn note(&mut self, note: Note) {
        match note {
            Note::Key(key) => {
                if let Some(queue) = self.queues.queue_of(key.as_key()) {
                    self.queues.free(queue);
                }
                if self.bindings.of_key(&key).next().is_some() {
                    self.notes.push_back(Note::Key(key));
                }
            }
            Note::Name(name) => {
                self.queues.free_name(&name);
                self.notes.extend(self.bindings.keys_named(&name).into_iter().map(Note::Key));
            }
            Note::Database(db) => {
                self.queues.free_all(db);
                self.notes.extend(self.bindings.keys_in(db).into_iter().map(Note::Key));
            }
            Note::Arrived { key, bindings } => {
                for (owner, session) in bindings {
                    // The lock has just left another key, which one of the last notes names. Otherwise the binding is from
                    // before a failover.
                    let was_bound_at = |note: &Note| match note {
                        Note::Key(left) => self.bindings.of(left.as_key(), owner.as_bytes()) == Some(session),
                        _ => false,
                    };
                    if self.notes.iter().rev().any(was_bound_at) {
                        self.bindings.bind(session, key.as_key(), owner.as_bytes());
                    }
                }
                self.note(Note::Key(key));
            }
            Note::Closed(session) if self.bindings.of_session(session).next().is_none() => {}
            Note::Mirror(_) | Note::Closed(_) => self.notes.push_back(note),
            Note::Unconfirmed { .. } | Note::Shorten { .. } => self.notes.push_back(note),
            Note::Unheard { grant, .. } => {
                if self.unshown.remove(&grant.fence) {
                    self.notes.push_back(note);
                }
            }
        }
    }

    /// Two databases were swapped. Bindings and notes go with the locks. Waiters stay in their database, where other locks
    /// are now, so their queues must be looked at.
    pub fn swapped(&mut self, one: Db, other: Db) {
        self.bindings.swap(one, other);
        for note in &mut self.notes {
            match note {
                Note::Key(key) | Note::Mirror(key) => key.swap(one, other),
                Note::Unheard { keys, .. } | Note::Unconfirmed { keys, .. } => {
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
    pub(super) fn work_off_notes(&mut self) {
        for _ in 0..self.engine.notes.len() {
            if let Some(note) = self.engine.notes.pop_front()
                && !self.work_off(&note)
            {
                self.engine.notes.push_back(note);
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
    fn work_off(&mut self, note: &Note) -> bool {
        match note {
            Note::Key(key) | Note::Mirror(key) | Note::Shorten { key, .. }
                if !self.keys.reaches(key.as_key()) =>
            {
                return false;
            }
            Note::Unheard { keys, .. } | Note::Unconfirmed { keys, .. }
                if !keys.iter().all(|key| self.keys.reaches(key.as_key())) =>
            {
                return false;
            }
            Note::Key(key) => self.check_bindings(key),
            Note::Mirror(key) => self.mirror(key.as_key()),
            Note::Closed(session) => return self.close(*session),
            Note::Unheard { keys, owner, grant } => {
                for key in keys {
                    self.take_back(key.as_key(), owner.as_bytes(), *grant);
                }
            }
            Note::Unconfirmed { keys, owner, grant } => {
                for key in keys {
                    self.take_back_unconfirmed(key.as_key(), owner.as_bytes(), *grant);
                }
            }
            Note::Shorten { key, owner, shortening } => self.shorten(key, owner, *shortening),
            Note::Name(_) | Note::Database(_) | Note::Arrived { .. } => {}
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
            self.write(key, owner.as_bytes(), Change::Held(lease), Event::Mirrored);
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
                self.write(key, owner.as_bytes(), Change::Gone, Event::Closed);
                let trouble = Trouble::Closed { held: self.now.at.since(lease.since) };
                let incident = Incident::of_lease(name.as_key(), &owner, &lease, trouble);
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
        self.engine.dismiss(id, Verdict::Fault(fault), self.now.at);
    }

    /// Undoes a grant, if the lease still has its token: takes one hold back, and after an upgrade the exclusive mode.
    pub(super) fn take_back(&mut self, name: Key<'_>, owner: &[u8], grant: Grant) {
        let key = self.keys.open(name);
        let Ok(Some(mut lease)) = self.lease_at(key, owner) else { return };
        if lease.fence != grant.fence {
            return;
        }
        if let Some(limit) = grant.upgraded {
            lease = self.share(key, owner, lease, limit);
        }
        self.give_back(key, owner, lease, lease.holds.less());
    }
}
