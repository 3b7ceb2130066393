//! Which request goes over which connection, in which order, and for how long its answer is awaited.
//!
//! Each node has one *shared* connection. A request that blocks gets a *lane*, a connection of its own. Each connection
//! is a queue. Three rules keep the order between connections:
//!
//! 1. While an owner's release is unanswered at a node, its other requests for that node are held back. A late release
//!    would end the next grant unnoticed.
//! 2. A release also goes behind the lock's request on a lane. Otherwise it could overtake the grant.
//! 3. If a connection ends, its releases are sent again over the shared one, for as long as the lease may run.

use std::collections::{BTreeMap, VecDeque};
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use rustc_hash::FxHashMap;

use super::context::{Context, Id, Question};
use super::report::Report;
use crate::clock::Moment;
use crate::owner::Owner;
use crate::terms::{Ask, refusal};
use crate::votes::Vote;

const FIRST_RECONNECT: Duration = Duration::from_millis(20);
const LONGEST_RECONNECT: Duration = Duration::from_secs(1);

/// How long a connection that stopped answering is kept. If the node comes back in that time, it answers in order.
const SILENCE: Duration = Duration::from_secs(10);

/// How many idle lanes to a node are kept for later waits.
const IDLE: usize = 16;

/// Names a request: the lock or the call that asks, and a number that rises.
pub(crate) type Key = (Id, Id);

/// What the network has to do for a connection.
pub(crate) enum Io {
    Open { node: usize, identifies: bool, after: Duration },
    Write(Key, Question),
    Close,
}

#[derive(Clone)]
struct Request {
    question: Question,
    deadline: Moment,
    /// The connection in whose queue it is.
    on: Id,
    /// Whether the asker has had its one answer.
    is_told: bool,
    /// How often it was written.
    sent: u32,
}

/// What the rest of the engine has to know.
pub(crate) enum Event {
    /// For the lock or call that asked: the replies, and how often the question was written.
    Answer(Id, Question, Result<Vec<Value>, Vote>, u32),
    /// The shared connection to this node has ended.
    Disconnected(usize),
    /// This request may leave a lease behind. The network may deliver it after the end of its connection, or it is a
    /// release that the server could not run.
    Stray(Id, Question),
}

struct Connection {
    node: usize,
    /// Once it is open, everything in the queue has been written.
    is_open: bool,
    queue: VecDeque<Key>,
}

#[derive(Default)]
struct Node {
    shared: Id,
    idle: Vec<Id>,
    /// Whether any connection was ever made. Otherwise there is nothing to release.
    was_reached: bool,
    /// Why the last attempt to connect failed, and the longest pause before the next one.
    down: Option<(Vote, Duration)>,
    /// Since when a request has been unanswered, if nothing else has come either.
    quiet_since: Option<Moment>,
    heard: Option<Moment>,
    /// For each owner: how many releases are unanswered, and what is held back behind them.
    leaving: FxHashMap<Owner, (usize, Vec<Key>)>,
}

#[derive(Default)]
pub(crate) struct Links {
    pub(crate) io: Vec<(Id, Io)>,
    pub(crate) events: VecDeque<Event>,
    /// No deadline is earlier than this.
    pub(crate) wake_at: Moment,
    nodes: Vec<Node>,
    connections: FxHashMap<Id, Connection>,
    requests: BTreeMap<Key, Request>,
    max_waits: usize,
    /// Requests that wait for a lane.
    crowd: VecDeque<Key>,
}

impl Links {
    pub(crate) fn new(nodes: usize, max_waits: usize) -> Self {
        Self { nodes: (0..nodes).map(|_| Node::default()).collect(), max_waits, ..Self::default() }
    }

    /// Why the node is known to be out of reach. Such a node costs no time.
    pub(crate) fn trouble(&self, node: usize, cx: &Context) -> Option<Vote> {
        let Node { down, quiet_since, .. } = &self.nodes[node];
        let silent = quiet_since.filter(|since| cx.now.since(*since) >= cx.node_timeout);
        let down = down.as_ref().map(|(why, _)| why.clone());
        down.or_else(|| silent.map(|_| Vote::Unreachable("has not answered lately".into())))
    }

    /// Whether no release is under way.
    pub(crate) fn are_settled(&self) -> bool {
        self.nodes.iter().all(|node| node.leaving.is_empty())
    }

    pub(crate) fn shared(&self) -> impl Iterator<Item = Id> {
        self.nodes.iter().map(|node| node.shared)
    }

    pub(crate) fn submit(&mut self, asker: Id, question: Question, cx: &mut Context) {
        let (node, ask) = (question.node, question.ask);
        let deadline = cx.now.after(question.limit);
        let request = Request { question, deadline, on: 0, is_told: false, sent: 0 };
        if ask == Ask::Release {
            self.undo(asker, &request, cx);
        } else if matches!(ask, Ask::Confirm { .. }) {
            // A wait that is still open now was replaced, and its lane is dead. The release must not wait for it.
            let old = self.of(asker, node).find(|(_, other)| matches!(other.question.ask, Ask::Queue { .. }));
            self.close(old.map_or(0, |(_, old)| old.on), &Vote::Refused, cx);
        }
        // However many locks want a sign of life, one ping is enough.
        let heard = self.nodes[node].heard.filter(|_| ask == Ask::Ping);
        let is_known = heard.is_some_and(|heard| cx.now.since(heard) < request.question.limit);
        let key = self.register(asker, request, cx);
        if is_known { self.finish(key, Ok(vec![Value::Int(0)]), cx) } else { self.route(key, cx) }
    }

    /// The owner of this lock lives on elsewhere, so it counts as a given one.
    pub(crate) fn disown(&mut self, lock: Id) {
        for (_, request) in self.requests.range_mut((lock, 0)..(lock + 1, 0)) {
            Arc::make_mut(&mut request.question.terms).own = false;
        }
    }

    /// Sends a ping whose answer nobody waits for.
    pub(crate) fn ping(&mut self, node: usize, cx: &mut Context) {
        self.nodes[node].heard = None;
        self.submit(0, cx.question(node, Arc::default(), Ask::Ping), cx);
    }

    pub(crate) fn opened(&mut self, id: Id) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.is_open = true;
        let node = &mut self.nodes[connection.node];
        if node.shared == id {
            (node.down, node.quiet_since) = (None, None);
        }
        node.was_reached = true;
        take(&mut connection.queue).into_iter().for_each(|key| self.enqueue(key, id));
    }

    pub(crate) fn replied(&mut self, id: Id, key: Key, replies: Vec<Value>, cx: &mut Context) {
        let Some(node) = self.connections.get(&id).map(|on| &mut self.nodes[on.node]) else { return };
        if node.shared == id {
            (node.heard, node.quiet_since) = (Some(cx.now), None);
        }
        let Some(request) = self.requests.get(&key).filter(|request| request.on == id) else { return };
        let is_demoted = request.question.ask != Ask::Other && replies.iter().any(says_replica);
        let (is_lane, is_release) = (node.shared != id, request.question.ask == Ask::Release);
        let is_put_off = |error| matches!(refusal(error), Vote::Unreachable(_));
        if is_release && matches!(&replies[..], [Value::ServerError(error)] if is_put_off(error)) {
            self.events.push_back(Event::Stray(key.0, request.question.clone()));
        }
        self.finish(key, Ok(replies), cx);
        if is_demoted {
            // A new connection asks DNS or the Sentinels again.
            self.close(id, &Vote::Unreachable("is no longer the primary".into()), cx);
        } else if is_lane && is_release {
            // In a cluster the wait may still be under way when the release behind it is answered.
            self.close(id, &Vote::Refused, cx);
        } else if is_lane {
            self.recycle(id, cx);
        }
    }

    /// The connection has ended, could not be made, or is of no use any more.
    pub(crate) fn close(&mut self, id: Id, why: &Vote, cx: &mut Context) {
        let Some(Connection { node, is_open, queue }) = self.connections.remove(&id) else { return };
        self.io.push((id, Io::Close));
        self.nodes[node].idle.retain(|lane| *lane != id);
        if self.nodes[node].shared == id {
            self.reconnect(node, is_open, why, cx);
        }
        for key in queue {
            let Request { question, is_told, .. } = &self.requests[&key];
            self.events.extend(is_open.then(|| Event::Stray(key.0, question.clone())));
            if question.ask.gives_back() && cx.now.since(question.asked) < question.terms.ttl {
                if *is_told {
                    self.set_deadline(key, cx.now.after(SILENCE));
                }
                self.route(key, cx);
            } else {
                self.finish(key, Err(why.clone()), cx);
            }
        }
        self.serve_crowd(cx);
    }

    pub(crate) fn woken(&mut self, cx: &mut Context) {
        if cx.now < self.wake_at {
            return;
        }
        let late = self.requests.iter().filter(|(_, request)| request.deadline <= cx.now);
        for key in late.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.timed_out(key, cx);
        }
        self.wake_at =
            self.requests.values().map(|request| request.deadline).fold(Moment::NEVER, Moment::min);
    }

    fn timed_out(&mut self, key: Key, cx: &mut Context) {
        let Some(request) = self.requests.get(&key).filter(|it| it.deadline <= cx.now).cloned() else {
            return;
        };
        let Question { node, ask, limit, .. } = request.question;
        let (is_shared, sent) = (request.on == self.nodes[node].shared, request.sent > 0);
        if request.on == 0 {
            let is_held_back = self.nodes[node].leaving.contains_key(&request.question.terms.owner);
            let why = if is_held_back {
                "has not answered a release"
            } else {
                "the locker's limit of waits is reached"
            };
            return self.finish(key, Err(Vote::Unreachable(why.into())), cx);
        }
        if request.is_told || !is_shared && (ask == Ask::Release || !sent) {
            self.tell(key, Err(Vote::silent(limit)));
            return self.close(request.on, &Vote::silent(limit), cx);
        }
        if is_shared && self.nodes[node].quiet_since.is_none() {
            self.ping(node, cx);
            self.nodes[node].quiet_since = Some(request.question.asked);
        }
        if ask.gives_back() || sent && (ask.outlives_limit() || !is_shared) {
            self.tell(key, Err(Vote::silent(limit)));
            self.set_deadline(key, cx.now.after(SILENCE));
        } else {
            self.finish(key, Err(Vote::silent(limit)), cx);
        }
    }

    fn register(&mut self, asker: Id, request: Request, cx: &mut Context) -> Key {
        let (key, Question { node, terms, ask, .. }) = ((asker, cx.next_id()), &request.question);
        if ask.gives_back() {
            self.nodes[*node].leaving.entry(terms.owner.clone()).or_default().0 += 1;
        }
        self.wake_at = self.wake_at.min(request.deadline);
        self.requests.insert(key, request);
        key
    }

    /// The unanswered requests of one lock at one node.
    fn of(&self, asker: Id, node: usize) -> impl Iterator<Item = (&Key, &Request)> {
        self.requests.range((asker, 0)..(asker + 1, 0)).filter(move |(_, other)| other.question.node == node)
    }

    fn set_deadline(&mut self, key: Key, deadline: Moment) {
        self.wake_at = self.wake_at.min(deadline);
        self.requests.entry(key).and_modify(|request| request.deadline = deadline);
    }

    /// Takes care of the lock's requests that this release could overtake (rule 2).
    fn undo(&mut self, asker: Id, release: &Request, cx: &mut Context) {
        let Question { node, terms, .. } = &release.question;
        let could_overtake = |(_, other): &(&Key, &Request)| match other.question.ask {
            Ask::Release | Ask::Downgrade => false,
            Ask::Renew { .. } if terms.nth > Some(1) => false,
            _ => other.on == 0 || other.on != self.nodes[*node].shared,
        };
        let others = self.of(asker, *node).filter(could_overtake);
        for (key, lane, sent) in
            others.map(|(key, other)| (*key, other.on, other.sent > 0)).collect::<Vec<_>>()
        {
            self.finish(key, Err(Vote::Unreachable("was withdrawn".into())), cx);
            if sent {
                let copy = self.register(asker, release.clone(), cx);
                self.enqueue(copy, lane);
            } else {
                self.recycle(lane, cx);
            }
        }
    }

    fn route(&mut self, key: Key, cx: &mut Context) {
        let Some(Request { question, .. }) = self.requests.get(&key) else { return };
        let (node, ask, trouble) = (question.node, question.ask, self.trouble(question.node, cx));
        let blocks = matches!(ask, Ask::Queue { .. }) || question.terms.replicas_for(ask).is_some();
        if let Some(why) = trouble.filter(|_| !blocks) {
            let Node { down, was_reached, .. } = &self.nodes[node];
            if !ask.gives_back() || down.is_some() && !was_reached && !question.terms.takes_over {
                return self.finish(key, Err(why), cx);
            } else if down.is_some() {
                self.tell(key, Err(why));
                self.set_deadline(key, cx.now.after(SILENCE));
            }
        } else if !ask.gives_back()
            && ask != Ask::Ping
            && let Some((_, held_back)) = self.nodes[node].leaving.get_mut(&question.terms.owner)
        {
            return held_back.push(key);
        } else if blocks {
            return self.find_lane(key, cx);
        }
        if self.nodes[node].shared == 0 {
            self.nodes[node].shared = self.open(node, true, Duration::ZERO, cx);
        }
        self.enqueue(key, self.nodes[node].shared);
    }

    fn find_lane(&mut self, key: Key, cx: &mut Context) {
        let Question { node, ask, ref terms, limit, .. } = self.requests[&key].question;
        let limit = terms.replicas_for(ask).map_or(Duration::MAX, |(_, within)| limit.saturating_add(within));
        let waits = |other: &Request| other.deadline == Moment::NEVER && limit == Duration::MAX;
        let older = self.of(key.0, node).find(|(_, other)| waits(other)).map(|(older, _)| *older);
        if let Some(older) = older {
            // The new request takes its place in the line. If its lane is dead, that is never answered.
            self.set_deadline(older, cx.now.after(SILENCE));
        } else if !self.has_room() {
            cx.reports.push(Report::HeldBack);
            // Not for ever: the others may all wait for a lock that this caller holds.
            self.set_deadline(key, cx.now.after(cx.node_timeout));
            while self.crowd.front().is_some_and(|first| !self.requests.contains_key(first)) {
                self.crowd.pop_front();
            }
            return self.crowd.push_back(key);
        }
        // Only a wait for replicas brings a vote over a lane. Then its server must be known.
        let votes = limit != Duration::MAX;
        let lane = self.nodes[node].idle.pop().unwrap_or_else(|| self.open(node, votes, Duration::ZERO, cx));
        self.set_deadline(key, cx.now.after(limit));
        self.requests.entry(key).and_modify(|request| request.question.limit = limit);
        self.enqueue(key, lane);
    }

    fn has_room(&self) -> bool {
        let others: usize =
            self.nodes.iter().map(|node| node.idle.len() + usize::from(node.shared != 0)).sum();
        self.connections.len() - others < self.max_waits
    }

    fn serve_crowd(&mut self, cx: &mut Context) {
        while self.has_room()
            && let Some(key) = self.crowd.pop_front()
        {
            self.route(key, cx);
        }
    }

    fn recycle(&mut self, lane: Id, cx: &mut Context) {
        let Some(node) = self.connections.get(&lane).map(|lane| &mut self.nodes[lane.node]) else { return };
        if node.idle.len() >= IDLE {
            return self.close(lane, &Vote::Refused, cx);
        }
        node.idle.push(lane);
        self.serve_crowd(cx);
    }

    fn open(&mut self, node: usize, identifies: bool, after: Duration, cx: &mut Context) -> Id {
        let id = cx.next_id();
        self.connections.insert(id, Connection { node, is_open: false, queue: VecDeque::new() });
        self.io.push((id, Io::Open { node, identifies, after }));
        id
    }

    /// Requests wait for the first attempt to connect, so a connection that was closed for being idle costs no error.
    fn reconnect(&mut self, node: usize, was_open: bool, why: &Vote, cx: &mut Context) {
        let longest = if was_open {
            cx.reports.push(Report::ConnectionLost(cx.names[node].clone(), why.clone()));
            self.events.push_back(Event::Disconnected(node));
            Duration::ZERO
        } else if let Some((_, longest)) = self.nodes[node].down {
            LONGEST_RECONNECT.min(longest * 2)
        } else {
            cx.reports.push(Report::NoConnection(cx.names[node].clone(), why.clone()));
            FIRST_RECONNECT
        };
        self.nodes[node].down = (!was_open).then(|| (why.clone(), longest));
        self.nodes[node].shared = self.open(node, true, cx.up_to(longest), cx);
        // They may lead to the same dead or demoted server.
        take(&mut self.nodes[node].idle).into_iter().for_each(|lane| self.close(lane, why, cx));
    }

    fn enqueue(&mut self, key: Key, id: Id) {
        let connection = self.connections.get_mut(&id).expect("the caller has just chosen it");
        let request = self.requests.get_mut(&key).expect("it is unanswered");
        request.on = id;
        request.sent += u32::from(connection.is_open);
        connection.queue.push_back(key);
        self.io.extend(connection.is_open.then(|| (id, Io::Write(key, request.question.clone()))));
    }

    fn tell(&mut self, key: Key, replies: Result<Vec<Value>, Vote>) {
        let request = self.requests.get_mut(&key).expect("it is unanswered");
        if replace(&mut request.is_told, true) {
            return;
        }
        let (question, sent) = (request.question.clone(), request.sent);
        // A release is through only when all its copies are.
        let is_copy = |(_, other): (_, &Request)| other.question.serial == question.serial && !other.is_told;
        if replies.is_err()
            || sent > 1
            || question.ask != Ask::Release
            || !self.of(key.0, question.node).any(is_copy)
        {
            self.events.push_back(Event::Answer(key.0, question, replies, sent));
        }
    }

    /// Answers and forgets a request, and sends what was held back behind it.
    fn finish(&mut self, key: Key, replies: Result<Vec<Value>, Vote>, cx: &mut Context) {
        self.tell(key, replies);
        let Some(Request { question, on, .. }) = self.requests.remove(&key) else { return };
        if let Some(Connection { queue, .. }) = self.connections.get_mut(&on) {
            queue.iter().position(|other| *other == key).map(|index| queue.remove(index));
        }
        let (node, owner) = (&mut self.nodes[question.node], &question.terms.owner);
        match question.ask.gives_back().then(|| node.leaving.remove(owner)).flatten() {
            Some((1, held_back)) => held_back.into_iter().for_each(|key| self.route(key, cx)),
            Some((count, held_back)) => _ = node.leaving.insert(owner.clone(), (count - 1, held_back)),
            None => {}
        }
    }
}

fn says_replica(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if matches!(error.code(), "READONLY" | "UNBLOCKED" | "MASTERDOWN"))
}

#[cfg(test)]
impl Links {
    /// Whether no request is left, and no lane is in use.
    pub(crate) fn are_empty(&self) -> bool {
        let is_spare = |id: &Id| self.nodes.iter().any(|node| node.shared == *id || node.idle.contains(id));
        self.requests.is_empty() && self.are_settled() && self.connections.keys().all(is_spare)
    }
}
