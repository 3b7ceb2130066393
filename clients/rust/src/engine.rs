//! Every decision of a locker: a state machine without input and output.
//!
//! Calls, replies and the time come in. Work for the network and the outcomes of calls go out. The driver connects the
//! engine to real sockets, and the simulation connects the same engine to a simulated world.

pub(crate) mod acquisition;
pub(crate) mod context;
pub(crate) mod lease;
pub(crate) mod links;
pub(crate) mod lock;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::{FxBuildHasher, FxHashMap};

use self::context::{Answer, Context, Id, Outcome, Question};
use self::links::{Event, Links};
use self::lock::{Input, Lock};
use crate::clock::Moment;
use crate::owner::Owner;
use crate::terms::{Ask, Commands, Terms, Wait};
use crate::votes::{Vote, Votes};

/// How long a key counts as contended.
const CONTENTION: Duration = Duration::from_secs(5);

/// How often the connections of sessions are used. A server's shortest `timeout` for idle connections is a second.
const KEEP_SESSIONS: Duration = Duration::from_millis(500);

/// What a server says of itself: its port and its `run_id`.
pub(crate) type Identity = (u16, String);

pub(crate) struct Engine {
    pub(crate) cx: Context,
    pub(crate) links: Links,
    /// Calls that end when no release is under way.
    closing: Vec<Id>,
    /// Each lock with its entry in `agenda`.
    locks: FxHashMap<Id, (Moment, Box<Lock>)>,
    agenda: BTreeSet<(Moment, Id)>,
    /// The locks of given owners, by owner and key.
    given: BTreeSet<(Owner, Vec<u8>, Id)>,
    /// Stray requests, by the time of their next release: for which lock, and after which pause.
    repeats: BTreeMap<(Moment, Id), (Id, Duration, Question)>,
    identities: Vec<Option<Identity>>,
    /// Until when a key counts as contended, by its hash. Keys that share a slot cost a round trip, never correctness.
    contended: [Moment; 256],
    ping_at: Moment,
}

impl Engine {
    pub(crate) fn new(cx: Context, max_waits: usize) -> Self {
        let (links, identities) = (Links::new(cx.names.len(), max_waits), vec![None; cx.names.len()]);
        let (closing, locks, agenda, given, repeats) = Default::default();
        let (contended, ping_at) = ([Moment::default(); 256], Moment::NEVER);
        Self { cx, links, closing, locks, agenda, given, repeats, identities, contended, ping_at }
    }

    /// A lock is there for as long as it has a hold.
    pub(crate) fn lock(&self, id: Id) -> &Lock {
        &self.locks[&id].1
    }

    /// Asks for a hold. Returns the lock that it belongs to.
    pub(crate) fn acquire(&mut self, call: Id, mut terms: Terms) -> Id {
        let id = if terms.own { call } else { self.join(&terms).unwrap_or(call) };
        let mut lines = Vec::new();
        if terms.own {
            terms.owner = Owner::random_at(&self.cx.origin);
            if terms.wait != Wait::Try && self.cx.now < self.contended[slot(&terms)] {
                lines.extend(
                    self.cx.order.iter().filter(|node| self.links.trouble(**node, &self.cx).is_none()),
                );
            }
        } else if id == call {
            self.given.extend(terms.keys.iter().map(|key| (terms.owner.clone(), key.clone(), id)));
        }
        if terms.session {
            self.ping_at = self.ping_at.min(self.cx.now.after(KEEP_SESSIONS));
        }
        self.locks.entry(id).or_insert_with(|| (Moment::NEVER, Box::default()));
        self.step(id, Input::Acquire(call, Arc::new(terms), lines));
        id
    }

    /// Brings a given owner's locks for these keys up to date, and returns the one that the request belongs to.
    fn join(&mut self, terms: &Terms) -> Option<Id> {
        let entry = |key: &Vec<u8>, id| (terms.owner.clone(), key.clone(), id);
        let entries = terms.keys.iter().flat_map(|key| self.given.range(entry(key, 0)..entry(key, Id::MAX)));
        let locks: Vec<_> = entries.map(|(_, _, id)| *id).collect();
        // What a lapse releases must be sent before the new request.
        locks.iter().for_each(|id| self.step(*id, Input::Time));
        // A reentrant request also waits for a first hold that is under way. Otherwise both would be hold 1.
        let fits = |lock: &Lock| lock.is_held() || terms.nth.is_some() && lock.is_in_use();
        locks
            .into_iter()
            .find(|id| !terms.takes_over && self.locks.get(id).is_some_and(|(_, lock)| fits(lock)))
    }

    /// The call ends when no release is under way.
    pub(crate) fn close(&mut self, call: Id) -> Id {
        self.closing.push(call);
        call
    }

    /// Why no majority is in reach, if that keeps a request waiting.
    pub(crate) fn outage(&self) -> Option<Votes> {
        let mut votes = self.cx.no_votes();
        let troubles =
            self.cx.order.iter().filter_map(|node| Some((*node, self.links.trouble(*node, &self.cx)?)));
        troubles.for_each(|(node, why)| votes.set(node, why));
        let waits = self.locks.values().any(|(_, lock)| lock.is_in_use() && !lock.is_held());
        (waits && votes.are_blocked_by(|_| true)).then_some(votes)
    }

    /// Sends a caller's own commands to a node.
    pub(crate) fn send(&mut self, call: Id, node: usize, commands: Commands) -> Id {
        let question = self.cx.question(node, Arc::default(), Ask::Other);
        self.links.submit(call, Question { commands: Some(Arc::new(commands)), ..question }, &mut self.cx);
        call
    }

    pub(crate) fn step(&mut self, id: Id, input: Input) {
        let Some((wake_at, lock)) = self.locks.get_mut(&id) else { return };
        if matches!(input, Input::HandOver) {
            // A repeated release would end the lock in the process that takes it over.
            self.repeats.retain(|_, (other, ..)| *other != id);
            self.links.disown(id);
        }
        lock.step(input, &mut self.cx);
        let before = replace(wake_at, lock.wake_at());
        if before != *wake_at {
            self.agenda.remove(&(before, id));
            self.agenda.extend((*wake_at != Moment::NEVER).then_some((*wake_at, id)));
        }
        if take(&mut lock.met_others) {
            self.contended[slot(&lock.terms)] = self.cx.now.after(CONTENTION);
        }
        if lock.is_over() {
            for key in lock.terms.keys.iter().filter(|_| !lock.terms.own) {
                self.given.remove(&(lock.terms.owner.clone(), key.clone(), id));
            }
            self.locks.remove(&id);
        }
        for question in take(&mut self.cx.questions) {
            self.links.submit(id, question, &mut self.cx);
        }
    }

    /// A connection is open. `identity` names its server, if there are several nodes and the connection carries votes.
    pub(crate) fn opened(&mut self, connection: Id, node: usize, identity: Option<Identity>) {
        if identity.is_some() {
            // It would vote twice, and two clients could each find a majority.
            if self.identities.iter().enumerate().any(|(other, known)| other != node && *known == identity) {
                let why = Vote::Rejected("is the same server as another node: its vote counts once".into());
                return self.links.close(connection, &why, &mut self.cx);
            }
            // This order is the same for all clients, however they spell the nodes.
            self.identities[node] = identity;
            self.cx.order.sort_by_key(|node| (&self.identities[*node], *node));
        }
        self.links.opened(connection);
    }

    /// When [`Self::woken`] has something to do.
    pub(crate) fn wake_at(&self) -> Moment {
        let firsts = self.agenda.first().into_iter().chain(self.repeats.keys().next());
        firsts.map(|(at, _)| *at).fold(self.links.wake_at.min(self.ping_at), Moment::min)
    }

    pub(crate) fn woken(&mut self) {
        let now = self.cx.now;
        self.links.woken(&mut self.cx);
        for (_, id) in self.agenda.range(..(now, Id::MAX)).copied().collect::<Vec<_>>() {
            self.step(id, Input::Time);
        }
        while let Some(due) = self.repeats.first_entry().filter(|first| first.key().0 <= now) {
            let (id, pause, stray) = due.remove();
            let owner = &stray.terms.owner;
            let is_given =
                self.given.range((owner.clone(), Vec::new(), 0)..).next().is_some_and(|it| it.0 == *owner);
            if !is_given && self.locks.get(&id).is_none_or(|(_, lock)| lock.terms.owner != *owner) {
                let release = self.cx.question(stray.node, stray.terms.clone(), Ask::Release);
                self.links.submit(0, release, &mut self.cx);
            }
            self.repeat(id, pause * 2, stray);
        }
        if self.ping_at <= now {
            self.ping_at = if self.sessions().is_empty() { Moment::NEVER } else { now.after(KEEP_SESSIONS) };
            (0..self.cx.names.len()).for_each(|node| self.links.ping(node, &mut self.cx));
        }
    }

    /// Works off all that follows from the inputs so far. It must be called after each of them.
    pub(crate) fn settle(&mut self) {
        while let Some(event) = self.links.events.pop_front() {
            match event {
                Event::Answer(asker, question, replies, _) if question.ask == Ask::Other => {
                    self.cx.outcomes.push((asker, Outcome::Replies(replies)));
                }
                Event::Answer(asker, Question { node, serial, terms, ask, asked, .. }, replies, sent) => {
                    let vote = replies.map_or_else(|why| why, |replies| terms.vote(ask, replies));
                    self.step(asker, Input::Answer(ask, Answer { node, serial, asked, vote, sent }));
                }
                Event::Disconnected(node) => {
                    self.sessions().into_iter().for_each(|id| self.step(id, Input::Disconnected(node)));
                }
                // A given owner is left alone: it may hold the lock again.
                Event::Stray(id, Question { terms, .. }) if id == 0 || !terms.own => {}
                Event::Stray(_, Question { ask: Ask::Ping | Ask::Renew { .. }, .. }) => {}
                Event::Stray(id, question) => self.repeat(id, Duration::from_secs(1), question),
            }
        }
        if !self.closing.is_empty() && self.links.are_settled() {
            self.closing.drain(..).for_each(|call| self.cx.done(call, Ok(())));
        }
    }

    /// A stray request may take the lock for nobody. So its owner is released again, with growing pauses.
    fn repeat(&mut self, lock: Id, pause: Duration, stray: Question) {
        if pause < stray.terms.ttl {
            self.repeats.insert((self.cx.now.after(pause), self.cx.next_id()), (lock, pause, stray));
        }
    }

    fn sessions(&self) -> Vec<Id> {
        self.locks.iter().filter(|(_, (_, lock))| lock.terms.session).map(|(id, _)| *id).collect()
    }
}

fn slot(terms: &Terms) -> usize {
    usize::from(FxBuildHasher.hash_one(&terms.keys) as u8)
}

#[cfg(test)]
impl Engine {
    /// Whether nothing is left of any lock.
    pub(crate) fn is_empty(&self) -> bool {
        self.locks.len() + self.agenda.len() + self.given.len() + self.repeats.len() == 0
            && self.links.are_empty()
    }
}
