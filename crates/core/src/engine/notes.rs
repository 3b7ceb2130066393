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
    /// Takes a note. Lines are freed at once. What needs a look at a key waits for a transaction.
    pub fn note(&mut self, note: Note) {
        match note {
            Note::Key(key) => {
                if let Some(line) = self.queue.line_of(key.as_key()) {
                    self.queue.free(line);
                }
                if self.ties.of_key(&key).next().is_some() {
                    self.notes.push_back(Note::Key(key));
                }
            }
            Note::Name(name) => {
                self.queue.free_name(&name);
                self.notes.extend(self.ties.keys_named(&name).into_iter().map(Note::Key));
            }
            Note::Database(db) => {
                self.queue.free_all(db);
                self.notes.extend(self.ties.keys_in(db).into_iter().map(Note::Key));
            }
            Note::Arrived { key, ties } => {
                for (owner, session) in ties {
                    // The lock has just left another key, which one of the last notes names. Otherwise the tie is from
                    // before a failover.
                    let was_tied_at = |note: &Note| match note {
                        Note::Key(left) => self.ties.of(left.as_key(), owner.as_bytes()) == Some(session),
                        _ => false,
                    };
                    if self.notes.iter().rev().any(was_tied_at) {
                        self.ties.tie(session, key.as_key(), owner.as_bytes());
                    }
                }
                self.note(Note::Key(key));
            }
            Note::Closed(session) if self.ties.of_session(session).next().is_none() => {}
            Note::Mirror(_) | Note::Closed(_) => self.notes.push_back(note),
            Note::Unconfirmed { .. } | Note::Shorten { .. } => self.notes.push_back(note),
            Note::Unheard { grant, .. } => {
                if self.unshown.remove(&grant.fence) {
                    self.notes.push_back(note);
                }
            }
        }
    }

    /// Two databases were swapped. Ties and notes go with the locks. Waiters stay in their database, where other locks
    /// are now, so their lines must be looked at.
    pub fn swapped(&mut self, one: Db, other: Db) {
        self.ties.swap(one, other);
        for note in &mut self.notes {
            match note {
                Note::Key(key) | Note::Mirror(key) => key.swap(one, other),
                Note::Unheard { keys, .. } | Note::Unconfirmed { keys, .. } => {
                    keys.iter_mut().for_each(|key| key.swap(one, other));
                }
                _ => {}
            }
        }
        self.queue.free_all(Some(one));
        self.queue.free_all(Some(other));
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
            self.break_circle(id);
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
            Note::Key(key) => self.check_ties(key),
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

    /// Ends the ties of leases that are no longer at this key.
    fn check_ties(&mut self, key: &KeyBuf) {
        let id = self.keys.open(key.as_key());
        let ties: Vec<_> =
            self.engine.ties.of_key(key).map(|(owner, session)| (owner.clone(), session)).collect();
        for (owner, session) in ties {
            let lease = self.keys.find(id).lock().and_then(|lock| lock.get(owner.as_bytes()).copied());
            if lease.is_none_or(|lease| lease.client != Some(session)) {
                self.engine.ties.untie(key.as_key(), owner.as_bytes());
            }
        }
    }

    /// Corrects the native TTL, here and on replicas, by writing the last lease once more.
    fn mirror(&mut self, name: Key<'_>) {
        let key = self.keys.open(name);
        let Ok(Some(lock)) = self.end_lapsed(key) else { return };
        let last = lock.iter().max_by_key(|(_, lease)| lease.deadline).map(|(owner, _)| owner.clone());
        if let Some(owner) = last
            && let Ok(Some(lease)) = self.lease_at(key, owner.as_bytes())
        {
            self.write(key, owner.as_bytes(), Change::Held(lease), Event::Mirrored);
        }
    }

    /// Ends the leases that are tied to a connection. Returns `false` if some are out of reach.
    fn close(&mut self, session: Client) -> bool {
        let ties: Vec<_> = self.engine.ties.of_session(session).cloned().collect();
        for (_, name, owner) in ties {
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
            self.engine.ties.untie(name.as_key(), owner.as_bytes());
        }
        self.engine.ties.of_session(session).next().is_none()
    }

    /// Refuses a wait that has closed a cycle.
    fn break_circle(&mut self, id: WaiterId) {
        let queue = &self.engine.queue;
        let Some(waiter) = queue.get(id) else { return };
        let client = waiter.ask.client;

        let found = deadlock::search(queue, self.keys, self.now.at, Asker::queued(waiter));
        let Err(circle) = found else { return };

        let fault = self.deadlock(circle, client);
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
