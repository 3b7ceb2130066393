//! Which request goes over which connection, in which order, and for how long its answer is awaited.
//!
//! A node is one server, or the primaries of a [`cluster`]. Each server has one *shared* connection, which carries
//! every request that does not block, and whose [`health`] is judged for that server alone. Requests that wait for a
//! lock get their outcomes from the server's [`mailbox`]. The few requests that must block get [`lanes`].
//! [`bursts`] keeps requests for free locks from piling up, and [`deadlines`] decides when an answer is late.
//!
//! Each connection is a queue. Three rules keep the order between connections:
//!
//! 1. While an owner's release is unanswered at a node, its other requests for that node are held back. A late release
//!    would end the next grant unnoticed.
//! 2. A release also follows the lock's request on another connection. Otherwise it could overtake the grant.
//! 3. If a connection ends, its releases are sent again over the shared one, for as long as the lease may run.

mod bursts;
pub(crate) mod cluster;
mod deadlines;
mod health;
mod lanes;
pub(crate) mod mailbox;
mod sessions;

use std::collections::{BTreeMap, VecDeque};
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use redislock_redlock::{Ask, Id, Moment, OwnerId, Question, Vote};
use rustc_hash::FxHashMap;

use self::bursts::Window;
use self::cluster::{Cluster, Endpoint};
use self::deadlines::outlasts;
use self::health::Health;
use self::mailbox::Mailbox;
use self::sessions::Sessions;
use super::context::Context;
use crate::commands::{Errand, Message, Via, refusal};

/// How long a silent connection is kept while a new one is silent, too. A server that resumes answers in order.
const SILENCE: Duration = Duration::from_secs(10);

/// Names a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The lock or the call that asks; zero for the locker's own requests.
    asker: Id,
    /// Rises from request to request.
    number: Id,
}

/// What the network has to do for a connection.
pub(crate) enum Io {
    Open(Opening),
    Write(Key, Message),
    Close,
}

/// Where and when to connect.
pub(crate) struct Opening {
    pub(crate) node: usize,
    /// The member of a cluster. Without it, any member will do.
    pub(crate) member: Option<Endpoint>,
    /// Whether the connection carries votes, so that its server must be known.
    pub(crate) identifies: bool,
    pub(crate) after: Duration,
}

/// What the rest of the engine has to know.
pub(crate) enum Event {
    Answer(Answered),
    /// A request that waits is in its queue (`Refused`), or its server has gone out of reach.
    Waiting {
        lock: Id,
        serial: Id,
        vote: Vote,
    },
    /// The shared connection to this node has ended.
    Disconnected(usize),
    /// This request may leave a lease behind. The network may deliver it after the end of its connection, or it is a
    /// release that the server could not run.
    Stray(Id, Question),
}

/// The one answer that each question gets.
pub(crate) struct Answered {
    pub(crate) asker: Id,
    pub(crate) question: Question,
    pub(crate) replies: Result<Vec<Value>, Vote>,
    /// How often the question was written.
    pub(crate) sent: u32,
    /// For a wait through a mailbox: a moment from which a granted lease lasts at least the ttl that was asked for.
    pub(crate) lease_start: Option<Moment>,
}

struct Request {
    question: Question,
    errand: Option<Errand>,
    /// The mailbox that it names.
    via: Option<Via>,
    /// Whether a cluster has redirected it with `ASK`.
    follows_ask: bool,
    deadline: Moment,
    /// The server that it was last routed to.
    server: usize,
    /// The server that it must go to, whatever its key.
    target: Option<usize>,
    /// The connection in whose queue it is, or zero.
    on: Id,
    /// Whether the asker has had its answer.
    is_told: bool,
    /// Whether it is sent again at its deadline, after a transient error.
    is_paused: bool,
    sent: u32,
    lease_start: Option<Moment>,
    redirects: u32,
    /// The replies so far, if a cluster has redirected only some of the commands.
    earlier_replies: Vec<Value>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Shared,
    /// Replaces the shared connection if that stays silent.
    Spare,
    /// Reads the mailbox.
    Reader,
    Lane,
}

struct Connection {
    server: usize,
    role: Role,
    /// Once it is open, everything in the queue has been written.
    is_open: bool,
    queue: VecDeque<Key>,
}

#[derive(Default)]
struct Server {
    node: usize,
    /// Its address, if it is a member of a cluster.
    member: Option<Endpoint>,
    shared: Id,
    idle_lanes: Vec<Id>,
    health: Health,
    mailbox: Mailbox,
    window: Window,
}

/// An owner's unanswered releases at one node, and the requests that are held back behind them.
#[derive(Default)]
struct Leaving {
    releases: usize,
    held_back: Vec<Key>,
}

#[derive(Default)]
struct Node {
    /// Whether any connection was ever made. Otherwise there is nothing to release.
    was_reached: bool,
    leaving: FxHashMap<OwnerId, Leaving>,
    cluster: Option<Cluster>,
    sessions: Sessions,
}

#[derive(Default)]
pub(crate) struct Links {
    pub(crate) io: Vec<(Id, Io)>,
    pub(crate) events: VecDeque<Event>,
    /// No deadline is earlier than this.
    pub(crate) wake_at: Moment,
    /// Whether a lease may be bound to a shared connection.
    pub(crate) has_sessions: bool,
    nodes: Vec<Node>,
    /// The server of each node has that node's index. The members of clusters follow.
    servers: Vec<Server>,
    connections: FxHashMap<Id, Connection>,
    requests: BTreeMap<Key, Request>,
    lanes: usize,
    max_lanes: usize,
    /// Requests that wait for a lane.
    crowd: VecDeque<Key>,
}

impl Request {
    fn new(question: Question, now: Moment) -> Self {
        Self {
            deadline: now.after(question.limit),
            server: question.node,
            question,
            errand: None,
            via: None,
            follows_ask: false,
            target: None,
            on: 0,
            is_told: false,
            is_paused: false,
            sent: 0,
            lease_start: None,
            redirects: 0,
            earlier_replies: Vec::new(),
        }
    }

    fn message(&self) -> Message {
        let Self { question, errand, via, follows_ask, .. } = self;
        Message {
            question: question.clone(),
            errand: errand.clone(),
            via: via.clone(),
            follows_ask: *follows_ask,
        }
    }
}

impl Links {
    pub(crate) fn new(nodes: usize, max_lanes: usize) -> Self {
        Self {
            nodes: (0..nodes).map(|_| Node::default()).collect(),
            servers: (0..nodes).map(|node| Server { node, ..Server::default() }).collect(),
            max_lanes,
            ..Self::default()
        }
    }

    /// Whether no release is under way.
    pub(crate) fn are_settled(&self) -> bool {
        self.nodes.iter().all(|node| node.leaving.is_empty())
    }

    pub(crate) fn shared(&self) -> impl Iterator<Item = Id> {
        self.servers.iter().map(|server| server.shared)
    }

    /// The connections whose silence is taken for a fault.
    pub(crate) fn watched(&self) -> impl Iterator<Item = Id> {
        self.shared().chain(self.servers.iter().map(|server| server.mailbox.reader))
    }

    pub(crate) fn submit(&mut self, asker: Id, question: Question, cx: &mut Context) {
        let mut is_needless = false;
        if question.ask == Ask::Release {
            is_needless = self.undoes_nothing(asker, &question);
            self.undo(asker, &question, cx);
        } else if question.ask == Ask::Ping {
            // However many locks want a sign of life, one ping is enough.
            let server = self.server_for(question.node, &question.terms);
            is_needless = self.servers[server].health.was_heard_within(question.limit, cx.now);
        }

        let key = self.register(asker, Request::new(question, cx.now), cx);
        if is_needless {
            self.finish(key, Ok(vec![Value::Int(0)]), cx);
        } else {
            self.route(key, cx);
        }
    }

    /// Sends a caller's own commands.
    pub(crate) fn submit_errand(&mut self, asker: Id, question: Question, errand: Errand, cx: &mut Context) {
        let request = Request { errand: Some(errand), ..Request::new(question, cx.now) };
        let key = self.register(asker, request, cx);
        self.route(key, cx);
    }

    /// The caller is gone, so its commands that still wait for a connection must not be sent later.
    pub(crate) fn withdraw_commands(&mut self, asker: Id, cx: &mut Context) {
        let mut requests = self.requests.range(keys_of(asker));
        if let Some((key, _)) = requests.find(|(_, request)| request.errand.is_some() && request.sent == 0) {
            self.finish(*key, Err(Vote::Unreachable("was withdrawn".into())), cx);
        }
    }

    /// Sends a request of the locker's own to one server: an errand, or else a ping.
    fn ask_server(&mut self, server: usize, errand: Option<Errand>, cx: &mut Context) {
        let ask = if errand.is_some() { Ask::Other } else { Ask::Ping };
        let question = cx.question(self.servers[server].node, Arc::default(), ask);
        let request = Request { errand, target: Some(server), ..Request::new(question, cx.now) };
        let key = self.register(0, request, cx);
        self.route(key, cx);
    }

    /// The owner of this lock is used elsewhere, too, so it counts as a given one.
    pub(crate) fn disown(&mut self, lock: Id) {
        for (_, request) in self.requests.range_mut(keys_of(lock)) {
            Arc::make_mut(&mut request.question.terms).own = false;
        }
    }

    pub(crate) fn opened(&mut self, id: Id, cx: &mut Context) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.is_open = true;
        let (server, role) = (connection.server, connection.role);
        let queue = take(&mut connection.queue);
        self.nodes[self.servers[server].node].was_reached = true;

        match role {
            Role::Shared => self.servers[server].health.connected(),
            Role::Spare => self.spare_opened(server, cx),
            Role::Reader => self.read_mailbox(server, cx),
            Role::Lane => {}
        }
        for key in queue {
            self.enqueue(key, id);
        }
    }

    pub(crate) fn replied(&mut self, id: Id, key: Key, replies: Vec<Value>, cx: &mut Context) {
        // Nobody waits for the answer to CLIENT SETNAME.
        let Some(connection) = self.connections.get(&id).filter(|_| key != Key::default()) else { return };
        let (server, role) = (connection.server, connection.role);
        match role {
            Role::Reader => return self.mailbox_replied(server, &replies, cx),
            Role::Shared => self.heard(server, cx),
            Role::Spare | Role::Lane => {}
        }

        let Some(request) = self.requests.get(&key).filter(|request| request.on == id) else { return };
        let ask = request.question.ask;
        let is_demoted =
            !matches!(request.errand, Some(Errand::Commands { .. })) && replies.iter().any(says_replica);
        if role == Role::Shared {
            self.note_progress(key, cx);
            self.note_answer(server, key, &replies, cx);
        }
        if let Some(replies) = self.follow_redirect(key, replies, cx) {
            self.take_replies(key, replies, cx);
        }

        if is_demoted {
            // A new connection asks DNS or the Sentinels again.
            self.close(id, &Vote::Unreachable("is no longer the primary".into()), cx);
        } else if role == Role::Lane {
            self.lane_replied(id, ask, cx);
        }
    }

    fn take_replies(&mut self, key: Key, replies: Vec<Value>, cx: &mut Context) {
        let Request { question, via, server, .. } = &self.requests[&key];
        if self.servers[*server].mailbox.has(key) {
            return self.wait_replied(key, replies, cx);
        } else if via.is_some() {
            return self.probe_replied(key, replies, cx);
        }

        let has_not_run = question.ask == Ask::Release && replies.iter().any(is_transient);
        if has_not_run && cx.now < question.retry_until {
            self.request(key).sent -= 1;
            return self.retry_later(key, cx);
        }

        let stray = has_not_run.then(|| question.clone());
        let server = self.requests[&key].server;
        self.finish(key, Ok(replies), cx);
        if let Some(question) = stray {
            self.went_astray(key.asker, server, question, false, cx);
        }
    }

    /// The connection has ended, could not be made, or is of no use any more.
    pub(crate) fn close(&mut self, id: Id, why: &Vote, cx: &mut Context) {
        let Some(Connection { server, role, is_open, queue }) = self.connections.remove(&id) else { return };
        self.io.push((id, Io::Close));
        match role {
            Role::Shared => self.shared_ended(server, id, is_open, why, cx),
            Role::Spare => self.servers[server].health.spare = None,
            Role::Reader => self.reader_ended(server, id, why, cx),
            Role::Lane => self.lane_ended(server, id),
        }

        let mut strays = Vec::new();
        for key in queue {
            let Some(request) = self.requests.get_mut(&key) else { continue };
            request.on = 0;
            request.target = None;
            request.follows_ask = false;
            let used_mailbox = self.servers[server].mailbox.has(key);
            let question = request.question.clone();

            if question.ask.gives_back() && cx.now.since(question.asked) < question.terms.ttl {
                if request.is_told {
                    self.set_deadline(key, cx.now.after(SILENCE));
                }
                self.route(key, cx);
            } else if request.sent == 0 && outlasts(&question, why, cx) {
                self.retry_later(key, cx);
            } else {
                self.finish(key, Err(why.clone()), cx);
            }
            if is_open {
                strays.push((key.asker, question, used_mailbox));
            }
        }

        for (asker, question, used_mailbox) in strays {
            self.went_astray(asker, server, question, used_mailbox, cx);
        }
        self.serve_crowd(cx);
    }

    /// The request may still take effect, or a release has not.
    fn went_astray(
        &mut self,
        asker: Id,
        server: usize,
        question: Question,
        used_mailbox: bool,
        cx: &mut Context,
    ) {
        self.note_late_binding(&question, cx);
        // A generated owner is released again later. A given one can't be, so its wait has to end with the mailbox.
        if !question.terms.own && (used_mailbox || question.ends_wait) {
            self.replace_mailbox(server, cx);
        }
        self.events.push_back(Event::Stray(asker, question));
    }

    fn register(&mut self, asker: Id, request: Request, cx: &mut Context) -> Key {
        let key = Key { asker, number: cx.next_id() };
        let question = &request.question;
        if question.ask.gives_back() {
            self.nodes[question.node].leaving.entry(question.terms.owner.clone()).or_default().releases += 1;
        }

        self.wake_by(request.deadline);
        self.requests.insert(key, request);
        key
    }

    /// The unanswered requests of one lock at one node.
    fn of(&self, asker: Id, node: usize) -> impl Iterator<Item = (&Key, &Request)> {
        self.requests.range(keys_of(asker)).filter(move |(_, other)| other.question.node == node)
    }

    fn request(&mut self, key: Key) -> &mut Request {
        self.requests.get_mut(&key).expect("it is unanswered")
    }

    fn wake_by(&mut self, deadline: Moment) {
        self.wake_at = self.wake_at.min(deadline);
    }

    fn set_deadline(&mut self, key: Key, deadline: Moment) {
        self.wake_by(deadline);
        self.request(key).deadline = deadline;
    }

    /// Whether the release is only for a request that was never written.
    fn undoes_nothing(&self, asker: Id, release: &Question) -> bool {
        let is_unsent = |other: &Request| Some(other.question.serial) == release.undoes && other.sent == 0;
        release.undoes.is_some() && self.of(asker, release.node).any(|(_, other)| is_unsent(other))
    }

    /// Withdraws the lock's requests that this release ends or could overtake (rule 2).
    fn undo(&mut self, asker: Id, release: &Question, cx: &mut Context) {
        let shared = self.servers[self.server_for(release.node, &release.terms)].shared;
        let is_affected = |other: &Request| match other.question.ask {
            Ask::Release | Ask::Downgrade => false,
            Ask::Renew { .. } if release.terms.is_nested() => false,
            Ask::Queue { .. } => true,
            // A request that names a mailbox may be sent again, or be answered over the reader.
            _ => other.sent == 0 || other.on != shared || other.via.is_some(),
        };
        let affected = self.of(asker, release.node).filter(|(_, other)| is_affected(other));

        for key in affected.map(|(key, _)| *key).collect::<Vec<_>>() {
            let Request { on, sent, .. } = self.requests[&key];
            self.finish(key, Err(Vote::Unreachable("was withdrawn".into())), cx);

            if on == 0 || on == shared {
                continue;
            } else if sent > 0 {
                let copy = self.register(asker, Request::new(release.clone(), cx.now), cx);
                self.enqueue(copy, on);
            } else {
                self.recycle_lane(on, cx);
            }
        }
    }

    /// Sends a request on its way, holds it back, or fails it at once.
    fn route(&mut self, key: Key, cx: &mut Context) {
        let Some(server) = self.choose_server(key, cx) else { return };
        let question = &self.requests[&key].question;
        let (node, ask) = (question.node, question.ask);
        let waits = matches!(ask, Ask::Queue { .. });
        let waits_for_replicas = question.terms.replicas_for(ask).is_some();

        if let Some(why) = self.binding_hazard(question, cx) {
            return self.finish(key, Err(why), cx);
        }

        let trouble = self.servers[server].health.trouble(cx);
        if let Some(why) = trouble.filter(|_| !waits && !waits_for_replicas) {
            let question = question.clone();
            let is_down = self.servers[server].health.is_down();
            let holds_nothing = is_down && !self.nodes[node].was_reached && !question.terms.takes_over;
            self.found_in_trouble(server, &question, cx);

            let has_time = outlasts(&question, &why, cx);
            if !ask.gives_back() && has_time {
                return self.retry_later(key, cx);
            } else if !ask.gives_back() || holds_nothing {
                return self.finish(key, Err(why), cx);
            } else if is_down && !has_time {
                self.tell(key, Err(why));
                self.set_deadline(key, cx.now.after(SILENCE));
            }
        } else if !ask.gives_back()
            && ask != Ask::Ping
            && let Some(leaving) = self.nodes[node].leaving.get_mut(&question.terms.owner)
        {
            return leaving.held_back.push(key);
        } else if waits && self.servers[server].mailbox.takes(&question.terms, cx.now) {
            return self.wait_by_mailbox(key, server, cx);
        } else if waits || waits_for_replicas {
            return self.find_lane(key, server, cx);
        } else if matches!(ask, Ask::Take { .. }) {
            return self.send_take(key, server, cx);
        }

        self.send_shared(key, server, cx);
    }

    fn send_shared(&mut self, key: Key, server: usize, cx: &mut Context) {
        if self.servers[server].shared == 0 {
            self.servers[server].shared = self.open(server, Role::Shared, true, Duration::ZERO, cx);
        }
        self.enqueue(key, self.servers[server].shared);
    }

    fn open(&mut self, server: usize, role: Role, identifies: bool, after: Duration, cx: &mut Context) -> Id {
        let id = cx.next_id();
        self.connections.insert(id, Connection { server, role, is_open: false, queue: VecDeque::new() });

        let Server { node, member, .. } = &self.servers[server];
        self.io.push((id, Io::Open(Opening { node: *node, member: member.clone(), identifies, after })));
        id
    }

    fn enqueue(&mut self, key: Key, id: Id) {
        let connection = self.connections.get_mut(&id).expect("the caller has just chosen it");
        let request = self.requests.get_mut(&key).expect("it is unanswered");
        request.on = id;
        request.server = connection.server;
        connection.queue.push_back(key);

        if connection.is_open {
            request.sent += 1;
            self.io.push((id, Io::Write(key, request.message())));
        }
    }

    /// Takes a request out of the queue of its connection.
    fn dequeue(&mut self, key: Key, on: Id) {
        if let Some(Connection { queue, .. }) = self.connections.get_mut(&on)
            && let Some(index) = queue.iter().position(|other| *other == key)
        {
            queue.remove(index);
        }
    }

    fn tell(&mut self, key: Key, replies: Result<Vec<Value>, Vote>) {
        let request = self.request(key);
        if replace(&mut request.is_told, true) {
            return;
        }
        let Request { sent, lease_start, .. } = *request;
        let question = request.question.clone();

        // A release is through only when all its copies are.
        let is_copy = |other: &Request| other.question.serial == question.serial && !other.is_told;
        let awaits_copy = question.ask == Ask::Release
            && replies.is_ok()
            && sent <= 1
            && self.of(key.asker, question.node).any(|(_, other)| is_copy(other));
        if !awaits_copy {
            let answered = Answered { asker: key.asker, question, replies, sent, lease_start };
            self.events.push_back(Event::Answer(answered));
        }
    }

    /// Answers and forgets a request, and sends what was held back behind it.
    fn finish(&mut self, key: Key, replies: Result<Vec<Value>, Vote>, cx: &mut Context) {
        let has_failed = replies.is_err();
        self.tell(key, replies);
        let Some(Request { question, errand, on, server, .. }) = self.requests.remove(&key) else { return };
        self.dequeue(key, on);

        match (question.ask, errand) {
            (Ask::Take { .. }, _) if question.terms.session => self.leave_window(key, server, cx),
            (Ask::Take { .. } | Ask::Queue { .. }, _) => self.servers[server].mailbox.forget(key, cx.now),
            (Ask::Release | Ask::Downgrade, _) => self.release_ended(&question, cx),
            (_, Some(Errand::IdleLimit)) if has_failed => {
                self.nodes[question.node].sessions.doubt_idle_limit()
            }
            (_, Some(Errand::Slots)) => self.send_what_awaited_slots(question.node, cx),
            _ => {}
        }
    }

    fn release_ended(&mut self, release: &Question, cx: &mut Context) {
        let all = &mut self.nodes[release.node].leaving;
        let Some(mut leaving) = all.remove(&release.terms.owner) else { return };

        leaving.releases -= 1;
        if leaving.releases > 0 {
            all.insert(release.terms.owner.clone(), leaving);
            return;
        }
        for key in leaving.held_back {
            self.route(key, cx);
        }
    }
}

fn keys_of(asker: Id) -> std::ops::Range<Key> {
    Key { asker, number: 0 }..Key { asker: asker + 1, number: 0 }
}

fn says_replica(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if matches!(error.code(), "READONLY" | "UNBLOCKED" | "MASTERDOWN"))
}

fn is_transient(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if matches!(refusal(error), Vote::Unreachable(_)))
}

#[cfg(test)]
impl Links {
    /// Whether no request is left, and no connection but shared ones and idle lanes.
    pub(crate) fn are_empty(&self) -> bool {
        let is_idle = |id: &Id| self.servers.iter().any(|it| it.shared == *id || it.idle_lanes.contains(id));
        self.requests.is_empty() && self.are_settled() && self.connections.keys().all(is_idle)
    }
}
