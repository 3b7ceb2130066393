//! Every decision of a locker: a state machine without input and output.
//!
//! Calls, replies and the time come in. Work for the network and the outcomes of calls go out. The driver connects the
//! engine to real sockets, and the simulation connects the same engine to a simulated world.
//!
//! The crate `redislock-redlock` decides on rounds, votes and fences. The engine adds callers, nested holds and sessions
//! ([`lock`]), and chooses the connections ([`links`]).

pub(crate) mod context;
pub(crate) mod links;
pub(crate) mod lock;
pub(crate) mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;

use redislock_redlock::{Answer, Ask, Error, Id, Identity, Moment, OwnerId, Question, Terms, Votes, Wait};
use rustc_hash::{FxBuildHasher, FxHashMap};

use self::context::{Context, Outcome};
use self::links::{Answered, Event, Links};
use self::lock::{Input, Lock};
use crate::commands::{Errand, vote};

/// How long a key counts as contended.
const CONTENTION: Duration = Duration::from_secs(5);

/// How often the connections of sessions are used. A server's shortest `timeout` for idle connections is a second.
const KEEP_SESSIONS: Duration = Duration::from_millis(500);

pub(crate) struct Engine {
    pub(crate) cx: Context,
    pub(crate) links: Links,
    /// Calls that end when no release is under way.
    closing: Vec<Id>,
    /// Each lock with its entry in `agenda`.
    locks: FxHashMap<Id, (Moment, Box<Lock>)>,
    agenda: BTreeSet<(Moment, Id)>,
    /// The locks of given owners, by owner and key.
    given: BTreeSet<(OwnerId, Vec<u8>, Id)>,
    /// The locks of generated owners that were granted. The program may give such an owner to another request.
    generated: FxHashMap<OwnerId, Id>,
    /// Stray requests, by the time of their next release: for which lock, and after which pause.
    repeats: BTreeMap<(Moment, Id), (Id, Duration, Question)>,
    /// Until when a key counts as contended, by its hash. Keys that share a slot cost a round trip, never correctness.
    contended: [Moment; 256],
    ping_at: Moment,
}

impl Engine {
    pub(crate) fn new(cx: Context, max_waits: usize) -> Self {
        let links = Links::new(cx.names.len(), max_waits);
        let (closing, locks, agenda, given, generated, repeats) = Default::default();
        let (contended, ping_at) = ([Moment::default(); 256], Moment::NEVER);
        Self { cx, links, closing, locks, agenda, given, generated, repeats, contended, ping_at }
    }

    /// A lock is there for as long as it has a hold.
    pub(crate) fn lock(&self, id: Id) -> &Lock {
        &self.locks[&id].1
    }

    /// Asks for a hold. Returns the lock that it belongs to.
    pub(crate) fn acquire(&mut self, call: Id, mut terms: Terms) -> Id {
        let id = if terms.own { call } else { self.join(&terms).unwrap_or(call) };
        let mut queues = Vec::new();
        if terms.own {
            terms.owner = self.cx.new_owner(&terms.label);
            queues = self.queues_to_join_at_once(&terms);
        } else if id == call {
            self.given.extend(terms.keys.iter().map(|key| (terms.owner.clone(), key.clone(), id)));
        }
        if terms.session {
            self.begin_session();
        }
        self.locks.entry(id).or_insert_with(|| (Moment::NEVER, Box::default()));
        self.step(id, Input::Acquire(call, Arc::new(terms), queues));
        id
    }

    /// Asks for one more hold of a lock that is held, and never for a new lock.
    pub(crate) fn reenter(&mut self, call: Id, id: Id) -> Id {
        self.step(id, Input::Time);
        if let Some(reason) = self.lock(id).loss(self.cx.now) {
            self.cx.done(call, Err(Error::Lost(reason)));
            return id;
        }

        self.disown(id);
        let outer = Terms::clone(&self.lock(id).terms);
        let terms = Terms { nth: Some(1), takes_over: false, wait: Wait::Try, ..outer };
        self.step(id, Input::Acquire(call, Arc::new(terms), Vec::new()));
        id
    }

    /// The nodes that are in reach, if others wanted this lock lately. See [`redislock_redlock::Acquisition::start`].
    fn queues_to_join_at_once(&self, terms: &Terms) -> Vec<usize> {
        if terms.wait == Wait::Try || self.contended[slot(terms)] <= self.cx.now {
            return Vec::new();
        }

        let is_in_reach = |node: &usize| self.links.trouble(*node, terms, &self.cx).is_none();
        let nodes: Vec<usize> = self.cx.order().iter().copied().filter(is_in_reach).collect();
        // A request that blocks costs a connection, even if the lock is free. Over several nodes that is the lesser evil:
        // a first round would take the other nodes away from the waiter that the first one has just granted.
        let would_only_block = self.cx.names.len() == 1 && !self.links.has_mailbox(0, terms, &self.cx);
        if would_only_block { Vec::new() } else { nodes }
    }

    fn begin_session(&mut self) {
        self.ping_at = self.ping_at.min(self.cx.now.after(KEEP_SESSIONS));
        self.links.has_sessions = true;
        for node in 0..self.cx.names.len() {
            self.links.read_idle_limit(node, &mut self.cx);
        }
    }

    /// Treats the generated owner of a lock as a given one from here on, since other requests use it, too.
    fn disown(&mut self, id: Id) {
        let Some((_, lock)) = self.locks.get_mut(&id).filter(|(_, lock)| lock.terms.own) else { return };
        lock.disown();

        let terms = &lock.terms;
        self.generated.remove(&terms.owner);
        self.given.extend(terms.keys.iter().map(|key| (terms.owner.clone(), key.clone(), id)));
        self.stop_repeats(id);
    }

    /// A repeated release would end the lock that the owner holds by another request, or in another process.
    fn stop_repeats(&mut self, id: Id) {
        self.repeats.retain(|_, (other, ..)| *other != id);
        self.links.disown(id);
    }

    /// Brings a given owner's locks for these keys up to date, and returns the one that the request belongs to.
    fn join(&mut self, terms: &Terms) -> Option<Id> {
        if let Some(id) = self.generated.get(&terms.owner) {
            self.disown(*id);
        }

        let locks = self.locks_of_given_owner(terms);
        // What an expiry releases must be sent before the new request.
        locks.iter().for_each(|id| self.step(*id, Input::Time));
        // A reentrant request also waits for a first hold that is under way. Otherwise both would be hold 1.
        let fits = |lock: &Lock| lock.is_held() || terms.nth.is_some() && lock.is_in_use();
        locks
            .into_iter()
            .find(|id| !terms.takes_over && self.locks.get(id).is_some_and(|(_, lock)| fits(lock)))
    }

    /// The call ends when no release is under way.
    pub(crate) fn flush(&mut self, call: Id) -> Id {
        self.closing.push(call);
        call
    }

    /// Ends all waits. The call ends when they have left their queues, and no other release is under way.
    pub(crate) fn close(&mut self, call: Id) -> Id {
        // The newest first, so that no wait is granted because those before it have left.
        for id in self.locks_where(|_| true).into_iter().rev() {
            self.step(id, Input::Close);
        }
        self.links.close_idle_mailboxes(&mut self.cx);
        self.flush(call)
    }

    /// The Sentinels of this node have named another primary.
    pub(crate) fn fail_over(&mut self, node: usize) {
        self.links.abandon(node, &mut self.cx);
        self.settle();
        for id in self.locks_where(Lock::is_held) {
            self.step(id, Input::Failover);
        }
    }

    /// Why no majority is in reach, if that keeps a request waiting.
    pub(crate) fn outage(&self) -> Option<Votes> {
        let mut waiting = self.locks.values().filter(|(_, lock)| lock.is_in_use() && !lock.is_held());
        let (_, lock) = waiting.next()?;

        let mut votes = self.cx.no_votes();
        for node in 0..self.cx.names.len() {
            if let Some(why) = self.links.trouble(node, &lock.terms, &self.cx) {
                votes.set(node, why);
            }
        }
        votes.are_blocked_by(|_| true).then_some(votes)
    }

    /// Sends a caller's own commands to a node, at most once. If they are `patient`, they wait for it in an outage.
    pub(crate) fn send(&mut self, call: Id, node: usize, errand: Errand, patient: bool) -> Id {
        let mut question = self.cx.question(node, Arc::default(), Ask::Other);
        if patient {
            question.retry_until = self.cx.now.after(self.cx.retry_for);
        }

        self.links.submit_errand(call, question, errand, &mut self.cx);
        call
    }

    pub(crate) fn step(&mut self, id: Id, input: Input) {
        if matches!(input, Input::HandOver) {
            self.stop_repeats(id);
        }
        let Some((wake_at, lock)) = self.locks.get_mut(&id) else {
            if matches!(input, Input::Withdraw(_)) {
                self.links.withdraw_commands(id, &mut self.cx);
            }
            return;
        };
        if matches!(input, Input::Claim(_)) && lock.terms.own {
            self.generated.insert(lock.terms.owner.clone(), id);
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
            if lock.terms.own {
                self.generated.remove(&lock.terms.owner);
            }
            self.locks.remove(&id);
        }
        for question in take(&mut self.cx.questions) {
            if question.ask == Ask::Release && !question.terms.own && !question.terms.is_nested() {
                self.note_release(id, &question.terms);
            }
            self.links.submit(id, question, &mut self.cx);
        }
    }

    /// A release ends whatever its owner holds, so its other locks on these keys must not be reclaimed afterwards.
    fn note_release(&mut self, sender: Id, terms: &Terms) {
        for id in self.locks_of_given_owner(terms).into_iter().filter(|id| *id != sender) {
            if let Some((_, lock)) = self.locks.get_mut(&id) {
                lock.may_be_released = true;
            }
        }
    }

    fn note_unanswered(&mut self, id: Id, ttl: Duration) {
        if let Some((_, lock)) = self.locks.get_mut(&id) {
            lock.unanswered_ttl = Some(lock.unanswered_ttl.map_or(ttl, |shortest| shortest.min(ttl)));
        }
    }

    /// The locks that this owner has on any of these keys.
    fn locks_of_given_owner(&self, terms: &Terms) -> Vec<Id> {
        let entry = |key: &Vec<u8>, id| (terms.owner.clone(), key.clone(), id);
        let entries = terms.keys.iter().flat_map(|key| self.given.range(entry(key, 0)..entry(key, Id::MAX)));
        entries.map(|(_, _, id)| *id).collect()
    }

    /// A connection is open. `identity` names its server, if there are several nodes and the connection carries votes.
    pub(crate) fn opened(&mut self, connection: Id, node: usize, identity: Option<Identity>) {
        if let Some(Err(why)) = identity.map(|identity| self.cx.identify(node, identity)) {
            return self.links.close(connection, &why, &mut self.cx);
        }
        self.links.opened(connection, &mut self.cx);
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
                let mut release = self.cx.question(stray.node, stray.terms.clone(), Ask::Release);
                release.ends_wait = stray.ends_wait || matches!(stray.ask, Ask::Queue { .. });
                self.links.submit(0, release, &mut self.cx);
            }
            self.repeat(id, pause * 2, stray);
        }
        if self.ping_at <= now {
            self.keep_sessions_alive();
        }
    }

    fn keep_sessions_alive(&mut self) {
        self.links.has_sessions = self.locks.values().any(|(_, lock)| lock.terms.session);
        if !self.links.has_sessions {
            self.ping_at = Moment::NEVER;
            return;
        }

        self.ping_at = self.cx.now.after(KEEP_SESSIONS);
        for node in 0..self.cx.names.len() {
            self.links.keep_alive(node, &mut self.cx);
        }
    }

    /// Works off all that follows from the inputs so far. It must be called after each of them.
    pub(crate) fn settle(&mut self) {
        while let Some(event) = self.links.events.pop_front() {
            match event {
                Event::Answer(answered) => self.answered(answered),
                Event::Waiting { lock, serial, vote } => self.step(lock, Input::Waiting(serial, vote)),
                Event::Disconnected(node) => {
                    self.sessions().into_iter().for_each(|id| self.step(id, Input::Disconnected(node)));
                }
                Event::Stray(id, Question { ask: Ask::Renew { ttl, .. }, .. }) => {
                    self.note_unanswered(id, ttl)
                }
                // A given owner is left alone: it may hold the lock again.
                Event::Stray(id, Question { terms, .. }) if id == 0 || !terms.own => {}
                Event::Stray(_, Question { ask: Ask::Ping, .. }) => {}
                Event::Stray(id, question) => self.repeat(id, Duration::from_secs(1), question),
            }
        }
        if !self.closing.is_empty() && self.links.are_settled() {
            self.closing.drain(..).for_each(|call| self.cx.done(call, Ok(())));
        }
    }

    fn answered(&mut self, Answered { asker, question, replies, sent, lease_start }: Answered) {
        let Question { node, serial, terms, ask, asked, .. } = question;
        match ask {
            Ask::Other if asker != 0 => self.cx.outcomes.push((asker, Outcome::Replies(replies))),
            // The server keeps the connection for a while longer.
            Ask::Ping if asker == 0 && replies.is_ok() => {
                self.sessions().into_iter().for_each(|id| self.step(id, Input::Time));
            }
            _ if asker == 0 => {}
            _ => {
                let vote = replies.map_or_else(|why| why, |replies| vote(&terms, ask, &replies));
                if ask == Ask::Release && terms.keys.len() > 1 && vote.says("WRONGTYPE") {
                    self.release_each_key(node, &terms);
                }

                self.step(asker, Input::Answer(ask, Answer { node, serial, asked, vote, sent, lease_start }));
            }
        }
    }

    /// LOCK.MRELEASE releases nothing if another value has replaced one of the locks.
    fn release_each_key(&mut self, node: usize, terms: &Terms) {
        for key in terms.keys.iter() {
            let terms = Arc::new(Terms { keys: [key.clone()].into(), ..terms.clone() });
            let release = self.cx.question(node, terms, Ask::Release);
            self.links.submit(0, release, &mut self.cx);
        }
    }

    /// A stray request may take the lock for nobody. So its owner is released again, with growing pauses.
    fn repeat(&mut self, lock: Id, pause: Duration, stray: Question) {
        if pause < stray.terms.ttl {
            self.repeats.insert((self.cx.now.after(pause), self.cx.next_id()), (lock, pause, stray));
        }
    }

    fn sessions(&self) -> Vec<Id> {
        if self.links.has_sessions { self.locks_where(|lock| lock.terms.session) } else { Vec::new() }
    }

    /// In the order in which they were asked for.
    fn locks_where(&self, is_wanted: impl Fn(&Lock) -> bool) -> Vec<Id> {
        let wanted = self.locks.iter().filter(|(_, (_, lock))| is_wanted(lock));
        let mut ids: Vec<Id> = wanted.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }
}

fn slot(terms: &Terms) -> usize {
    usize::from(FxBuildHasher.hash_one(&terms.keys) as u8)
}

#[cfg(test)]
impl Engine {
    /// Whether nothing is left of any lock.
    pub(crate) fn is_empty(&self) -> bool {
        self.locks.len() + self.agenda.len() + self.given.len() + self.generated.len() + self.repeats.len()
            == 0
            && self.links.are_empty()
    }
}
