//! Time, links and faults of the simulated world, and what is checked in it.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redislock_engine::{Ask, Id, Mode, OwnerId, Report as LockReport, Vote};

use super::client::{Client, Habit};
use super::node::{Command, Nanos, Node, Reply, Sender, nanos};
use crate::dispatcher::Dispatcher;
use crate::report::Report;
use crate::router::connections::{Io, Opening};
use crate::router::message::{Payload, RequestId};

/// Longer than any lease that a simulated client asks for, whatever the clocks do.
const QUARANTINE: Duration = Duration::from_millis(3100);

/// Microseconds since 1970 when the simulated world begins.
const EPOCH: u64 = 1_700_000_000_000_000;

/// How soon a message is sent again over a link that was cut.
const RETRANSMISSION: Nanos = 100_000_000;

/// Which faults a world has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Faults {
    pub(super) network: bool,
    pub(super) crashes: bool,
    pub(super) pauses: bool,
    pub(super) skew: bool,
    /// Restarted nodes remember nothing, and sit out no quarantine either.
    pub(super) forget: bool,
}

impl Faults {
    pub(super) const NONE: Self =
        Self { network: false, crashes: false, pauses: false, skew: false, forget: false };
    pub(super) const ALL: Self =
        Self { network: true, crashes: true, pauses: true, skew: true, forget: false };
}

/// A fault that a scenario has at a certain time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Trouble {
    /// The node says nothing for so long, and then answers what has piled up.
    Hang { node: usize, length: Duration },
    /// The node has a lease of this length that no other node has.
    StaleLease { node: usize, length: Duration },
    /// From now on, a round trip to the node takes so much longer.
    Distance { node: usize, round_trip: Duration },
    /// The node is gone for good.
    Die { node: usize },
    /// Nothing comes through between the two, for good.
    Cut { client: usize, node: usize },
    /// The connections that block at this moment say nothing any more, as behind a proxy that forgot them.
    ForgetWaits,
    /// So do all connections that exist at this moment. New ones work.
    ForgetConnections,
    /// The mailboxes of this node expire at once.
    ExpireMailboxes { node: usize },
    /// The client's machine is gone, and no connection is closed.
    Vanish { client: usize },
    /// From now on a release passes what is under way, as it could over a second connection.
    Overtaking,
}

/// What came of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The longest time in which somebody wanted the lock and nobody had it.
    pub(super) longest_gap: Duration,
    /// The longest that a client waited for its turn.
    pub(super) longest_wait: Duration,
    /// How often each client won.
    pub(super) turns: Vec<u64>,
    pub(super) wins: u64,
    pub(super) lost: u64,
    pub(super) nested: u64,
    pub(super) upgrades: u64,
    /// How many requests went to a mailbox, blocked, or renewed a lease.
    pub(super) mailbox_waits: u64,
    pub(super) blocking_waits: u64,
    pub(super) renewals: u64,
    /// How often a client has decided to avoid a node.
    pub(super) stale_queues: u64,
    pub(super) violations: Vec<String>,
    /// Clients that never won after all faults were over.
    pub(super) starved: Vec<usize>,
}

/// A client, and the number of one of its connections.
type End = (usize, Id);

/// What travels to a server.
enum Up {
    Hello,
    Request(RequestId, u64, Command),
    Bye,
}

/// What travels to a client.
enum Down {
    Hello,
    Reply(RequestId, Reply),
    Bye,
}

/// One connection. It keeps its own order, and none with others.
#[derive(Default)]
struct Pipe {
    server: usize,
    up: VecDeque<Up>,
    down: VecDeque<Down>,
    /// The request that blocks. The server reads nothing else from this connection meanwhile.
    blocked: Option<RequestId>,
    stalled_until: Nanos,
    is_broken: bool,
    /// Whether the client has heard that it is open.
    is_established: bool,
}

enum Event {
    Up(End),
    Down(End),
    Wake(usize),
    Settle(usize),
    Fault,
    Trouble(Trouble),
    Restart(usize),
}

pub(super) struct World {
    rng: SmallRng,
    faults: Faults,
    now: Nanos,
    sequence: u64,
    agenda: BTreeMap<(Nanos, u64), Event>,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    pipes: BTreeMap<End, Pipe>,
    owners: HashMap<OwnerId, u64>,
    cut: HashSet<(usize, usize)>,
    tells_identities: bool,
    denies_info: bool,
    overtakes: bool,
    /// Who may hold a valid guard.
    holders: Vec<usize>,
    /// Since when somebody has wanted the lock and nobody had it.
    idle_since: Option<Nanos>,
    /// The entry in the agenda that wakes each client, and each node.
    wakes: Vec<(Nanos, u64)>,
    settles: Vec<(Nanos, u64)>,
    /// The highest fence of each client: of all its grants, and of the exclusive ones.
    highest: Vec<(u64, u64)>,
    healed: bool,
    served: HashSet<usize>,
    history: History,
}

impl World {
    pub(super) fn new(nodes: usize, clients: usize, habit: Habit, faults: Faults, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let clock = |rng: &mut SmallRng| match faults.skew {
            true => (rng.random_range(0.996..1.004), EPOCH + rng.random_range(0..2_000_000)),
            false => (1.0, EPOCH),
        };
        let node = |index: usize| {
            let (rate, wall) = clock(&mut rng);
            let mut node = Node::new(rate, wall);
            node.is_old = faults.crashes && (seed + index as u64) % 4 == 3;
            node
        };
        Self {
            nodes: (0..nodes).map(node).collect(),
            clients: (0..clients)
                .map(|id| Client::new(id, nodes, clock(&mut rng), rng.random(), habit))
                .collect(),
            rng,
            faults,
            now: 0,
            sequence: 0,
            agenda: BTreeMap::new(),
            pipes: BTreeMap::new(),
            owners: HashMap::new(),
            cut: HashSet::new(),
            tells_identities: true,
            denies_info: faults.crashes && seed % 4 == 2,
            overtakes: false,
            holders: Vec::new(),
            idle_since: None,
            wakes: vec![(0, 0); clients],
            settles: vec![(0, 0); nodes],
            highest: vec![(0, 0); clients],
            healed: false,
            served: HashSet::new(),
            history: History { turns: vec![0; clients], ..History::default() },
        }
    }

    /// Adds a fault at a certain time.
    pub(super) fn with(mut self, after: Duration, trouble: Trouble) -> Self {
        self.at(nanos(after), Event::Trouble(trouble));
        self
    }

    /// Has every other client list the nodes the other way round, while the servers do not say who they are.
    pub(super) fn with_two_orders(mut self) -> Self {
        self.clients.iter_mut().step_by(2).for_each(|client| client.servers.reverse());
        Self { tells_identities: false, ..self }
    }

    /// Has the first clients stay in their queues, as those of version 0.4 do.
    pub(super) fn with_older_clients(mut self, count: usize) -> Self {
        self.clients.iter_mut().take(count).for_each(|client| client.probes = false);
        self
    }

    /// Has the clients' user lack the right for `LOCK.INFO`, or have it.
    pub(super) fn with_info_denied(self, denies_info: bool) -> Self {
        Self { denies_info, ..self }
    }

    pub(super) fn with_three_spellings(mut self) -> Self {
        self.clients.iter_mut().enumerate().for_each(|(id, client)| client.servers.rotate_left(id % 3));
        self
    }

    /// Runs for so long with faults, and for as long again without; scenarios keep theirs.
    pub(super) fn run(mut self, length: Duration) -> History {
        (0..self.clients.len()).for_each(|client| _ = self.at(0, Event::Wake(client)));
        self.at(0, Event::Fault);
        self.run_for(length);
        self.healed = true;
        self.cut.retain(|_| !self.faults.network);
        let has_whims = matches!(self.clients[0].habit, Habit::Any);
        for client in self.clients.iter_mut().filter(|_| has_whims) {
            client.habit = Habit::Steady { hold: Duration::from_millis(500) };
        }
        self.run_for(length);
        self.history.starved =
            (0..self.clients.len()).filter(|client| !self.served.contains(client)).collect();
        self.history.lost = self.clients.iter().map(|client| client.lost).sum();
        self.history.nested = self.clients.iter().map(|client| client.nested).sum();
        self.history.upgrades = self.clients.iter().map(|client| client.upgrades).sum();
        if has_whims {
            self.clients.iter_mut().for_each(|client| client.habit = Habit::Retired);
            self.run_for(length);
            let leaks = self.clients.iter().enumerate().filter(|(_, client)| {
                !client.dispatcher.coordinator.is_idle() || !client.dispatcher.router.is_idle()
            });
            self.history.violations.extend(leaks.map(|(id, _)| format!("client {id} has leftovers")));
        }
        self.history
    }

    fn run_for(&mut self, length: Duration) {
        let end = self.now + nanos(length);
        while let Some(next) = self.agenda.first_entry().filter(|next| next.key().0 <= end) {
            let event;
            ((self.now, _), event) = next.remove_entry();
            self.handle(event);
            self.check_holders();
        }
    }

    fn at(&mut self, time: Nanos, event: Event) -> (Nanos, u64) {
        self.sequence += 1;
        self.agenda.insert((time.max(self.now), self.sequence), event);
        (time.max(self.now), self.sequence)
    }

    fn soon(&mut self, event: Event) {
        let latency = match &event {
            Event::Up(end) | Event::Down(end) => self.nodes[self.pipes[end].server].latency,
            _ => 0,
        };
        let time = self.now + latency + self.delay();
        self.at(time, event);
    }

    /// Until when a fault holds this event up.
    fn held_until(&self, event: &Event) -> Nanos {
        let way = |end: &End| match &self.pipes[end] {
            pipe if self.cut.contains(&(end.0, pipe.server)) => self.now + RETRANSMISSION,
            _ => 0,
        };
        match event {
            Event::Up(end) => way(end)
                .max(self.pipes[end].stalled_until)
                .max(self.nodes[self.pipes[end].server].frozen_until),
            Event::Down(end) => way(end).max(self.clients[end.0].paused_until),
            Event::Wake(client) => self.clients[*client].paused_until,
            Event::Settle(node) => self.nodes[*node].frozen_until,
            _ => 0,
        }
    }

    fn handle(&mut self, event: Event) {
        let until = self.held_until(&event);
        match event {
            _ if until > self.now => _ = self.at(until, event),
            Event::Up(end) => self.reaches_server(end),
            Event::Down(end) => self.reaches_client(end),
            Event::Wake(client) => self.step(client, Dispatcher::handle_timeout),
            Event::Settle(node) => self.settle(node),
            Event::Fault => self.fault(),
            Event::Trouble(Trouble::Hang { node, length }) => {
                self.nodes[node].frozen_until = self.now + nanos(length)
            }
            Event::Trouble(Trouble::StaleLease { node, length }) => {
                self.nodes[node].add_stale_lease(self.now, length)
            }
            Event::Trouble(Trouble::Distance { node, round_trip }) => {
                self.nodes[node].latency = nanos(round_trip) / 2
            }
            Event::Trouble(Trouble::Die { node }) => self.nodes[node].frozen_until = Nanos::MAX,
            Event::Trouble(Trouble::Cut { client, node }) => _ = self.cut.insert((client, node)),
            Event::Trouble(Trouble::ForgetWaits) => {
                self.pipes.values_mut().for_each(|pipe| pipe.is_broken |= pipe.blocked.is_some())
            }
            Event::Trouble(Trouble::ForgetConnections) => {
                self.pipes.keys().copied().collect::<Vec<_>>().into_iter().for_each(|end| self.silence(end));
            }
            Event::Trouble(Trouble::ExpireMailboxes { node }) => self.expire_mailboxes(node),
            Event::Trouble(Trouble::Vanish { client }) => self.clients[client].paused_until = Nanos::MAX,
            Event::Trouble(Trouble::Overtaking) => self.overtakes = true,
            Event::Restart(node) => {
                let keeps = !self.faults.forget && self.rng.random();
                let quarantine = (!self.faults.forget).then_some(QUARANTINE);
                self.nodes[node].restart(self.now, keeps, quarantine);
            }
        }
    }

    fn pipe(&mut self, end: End) -> &mut Pipe {
        self.pipes.entry(end).or_default()
    }

    fn send_up(&mut self, end: End, message: Up) {
        let overtakes =
            self.overtakes && matches!(message, Up::Request(_, _, Command { ask: Ask::Release, .. }));
        match self.pipe(end) {
            pipe if pipe.is_broken => return,
            pipe if overtakes => pipe.up.push_front(message),
            pipe => pipe.up.push_back(message),
        }
        self.soon(Event::Up(end));
    }

    fn send_down(&mut self, end: End, message: Down) {
        if !self.pipe(end).is_broken {
            self.pipe(end).down.push_back(message);
            self.soon(Event::Down(end));
        }
    }

    /// Nothing passes this connection any more, and neither side hears of that.
    fn silence(&mut self, end: End) {
        let pipe = self.pipe(end);
        if !pipe.is_broken {
            pipe.up.clear();
            pipe.down.clear();
            pipe.is_broken = true;
        }
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node].crash();
        self.ends_at(node).into_iter().for_each(|end| self.sever(end, false));
    }

    fn expire_mailboxes(&mut self, node: usize) {
        self.nodes[node].spoil_mailboxes();
        self.settle(node);
    }

    /// Ends a connection. Requests that are under way get lost, or arrive up to 3 s later. Those of given owners always
    /// get lost: nothing protects them from a late release (docs/guarantees.md).
    fn sever(&mut self, end: End, is_late: bool) {
        self.clients[end.0].broken.push(end.1);
        if self.pipe(end).is_broken {
            return;
        }
        if is_late && self.clients[end.0].terms.own {
            self.pipe(end).stalled_until = self.now + self.rng.random_range(0..3_000_000_000);
        } else {
            self.pipe(end).up.clear();
        }
        self.pipe(end).down.clear();
        self.send_up(end, Up::Bye);
        self.send_down(end, Down::Bye);
        self.pipe(end).is_broken = true;
    }

    fn reaches_server(&mut self, end: End) {
        let (server, sender) =
            (self.pipe(end).server, Sender { client: end.0, connection: end.1, serial: 0 });
        if !self.nodes[server].up {
            self.pipe(end).up.clear();
            return self.sever(end, false);
        }
        self.settle(server);
        let pipe = self.pipe(end);
        if pipe.blocked.is_some() {
            if matches!(pipe.up.back(), Some(Up::Bye)) {
                pipe.up.clear();
                self.nodes[server].disconnect(self.now, |other| other == sender);
                self.settle(server);
            }
            return;
        }
        match pipe.up.pop_front() {
            Some(Up::Hello) => self.send_down(end, Down::Hello),
            Some(Up::Request(key, _, command)) if command.reads_holders && self.denies_info => {
                self.send_down(end, Down::Reply(key, Reply::Error("NOPERM no permissions")));
            }
            Some(Up::Request(key, _, command)) if command.reads_holders && !self.clients[end.0].probes => {
                self.send_down(end, Down::Reply(key, Reply::Null));
            }
            Some(Up::Request(key, owner, command)) => {
                match self.nodes[server].run(self.now, owner, sender, command) {
                    Some(reply) => self.send_down(end, Down::Reply(key, reply)),
                    None => self.pipe(end).blocked = Some(key),
                }
            }
            Some(Up::Bye) => self.nodes[server].disconnect(self.now, |other| other == sender),
            None => {}
        }
        self.settle(server);
    }

    fn settle(&mut self, node: usize) {
        let (replies, next) = self.nodes[node].settle(self.now);
        for (Sender { client, connection, .. }, reply) in replies {
            let end = (client, connection);
            let key = self.pipe(end).blocked.take().expect("it waits");
            self.send_down(end, Down::Reply(key, reply));
            (0..self.pipe(end).up.len()).for_each(|_| self.soon(Event::Up(end)));
        }
        self.agenda.remove(&self.settles[node]);
        if let Some(next) = next {
            self.settles[node] = self.at(next, Event::Settle(node));
        }
    }

    fn reaches_client(&mut self, end @ (client, id): End) {
        let (server, message) = (self.pipe(end).server, self.pipe(end).down.pop_front());
        self.pipe(end).is_established |= matches!(message, Some(Down::Hello));
        let node =
            self.clients[client].servers.iter().position(|other| *other == server).expect("it is listed");
        let identity = self.tells_identities.then(|| (6379, server.to_string()));
        self.step(client, |dispatcher| match message {
            Some(Down::Hello) => dispatcher.handle_open(id, node, identity),
            Some(Down::Reply(key, reply)) => dispatcher.router.handle_replies(id, key, reply.values()),
            Some(Down::Bye) => dispatcher.router.close(id, &Vote::Unreachable("cut".into())),
            None => {}
        });
    }

    /// Does what the real driver does.
    fn step(&mut self, client: usize, input: impl FnOnce(&mut Dispatcher)) {
        if let Some(fence) = self.clients[client].step(self.now, input) {
            self.won(client, fence);
        }
        for report in self.clients[client].dispatcher.reports.drain(..) {
            self.history.stale_queues +=
                u64::from(matches!(report, Report::Lock(LockReport::StaleQueue { .. })));
        }
        while let Some((id, io)) = self.clients[client].dispatcher.router.poll_io() {
            let end = (client, id);
            match io {
                Io::Open(Opening { node, after, .. }) => {
                    self.pipe(end).server = self.clients[client].servers[node];
                    self.pipe(end).stalled_until = self.now + nanos(after);
                    self.send_up(end, Up::Hello);
                }
                Io::Write(key, message) => {
                    let command = Command::of(&message);
                    let owner = self.owner_of(&message.payload);
                    match command.ask {
                        Ask::Queue { .. } if message.via.is_some() => self.history.mailbox_waits += 1,
                        Ask::Queue { .. } => self.history.blocking_waits += 1,
                        Ask::Renew { .. } | Ask::Confirm { .. } => self.history.renewals += 1,
                        _ => {}
                    }
                    self.send_up(end, Up::Request(key, owner, command));
                }
                Io::Close => self.sever(end, self.faults.network && !self.healed),
            }
        }
        self.agenda.remove(&self.wakes[client]);
        self.wakes[client] = self.at(self.clients[client].wake_at(self.now), Event::Wake(client));
        // A connection that breaks right after a request does the most harm.
        if self.faults.network && !self.healed && self.rng.random_ratio(1, 50) {
            let node = self.rng.random_range(0..self.nodes.len());
            for end in self.ends_at(node).into_iter().filter(|end| end.0 == client) {
                let (breaks, is_late) = self.rng.random();
                if breaks {
                    self.sever(end, is_late);
                }
            }
        }
    }

    /// Numbers the owners.
    fn owner_of(&mut self, payload: &Payload) -> u64 {
        let Payload::Lock(transmit) = payload else { return 0 };
        let next = self.owners.len() as u64 + 1;
        *self.owners.entry(transmit.question().terms.owner.clone()).or_insert(next)
    }

    fn ends_at(&self, node: usize) -> Vec<End> {
        self.pipes.iter().filter(|(_, pipe)| pipe.server == node).map(|(end, _)| *end).collect()
    }

    fn delay(&mut self) -> Nanos {
        let slow = self.faults.network && !self.healed && self.rng.random_ratio(1, 20);
        let micros = if slow { 1_000..200_000 } else { 100..3_000 };
        self.rng.random_range(micros) * 1000
    }

    fn fault(&mut self) {
        if self.healed {
            return;
        }
        let node = self.rng.random_range(0..self.nodes.len());
        let client = self.rng.random_range(0..self.clients.len());
        let length = nanos(Duration::from_millis(self.rng.random_range(1..4000)));
        // To forget a grant takes a crash, so such a world leaves out the milder faults.
        let kinds = if self.faults.forget { 3 } else { 10 };
        match self.rng.random_range(0..kinds) {
            0 if self.faults.network => {
                self.cut.insert((client, node));
            }
            1 if self.faults.network => self.cut.clear(),
            2 if self.faults.crashes && self.nodes[node].up => {
                self.crash(node);
                self.at(self.now + length, Event::Restart(node));
            }
            3 if self.faults.pauses => self.clients[client].paused_until = self.now + length,
            4 if self.faults.pauses => self.nodes[node].frozen_until = self.now + length,
            5 | 6 if self.faults.pauses => self.nodes[node].busy_until = self.now + length / 4,
            7 if self.faults.network => {
                // A blocked request leaves it to the system's keepalive to find such a connection.
                let watched = self.clients[client].dispatcher.router.monitored_connections();
                let end = (client, watched.choose(&mut self.rng).copied().unwrap_or_default());
                if self.pipes.get(&end).is_some_and(|pipe| pipe.is_established) {
                    self.silence(end);
                }
            }
            8 if self.faults.pauses && self.nodes[node].up => self.expire_mailboxes(node),
            // Long enough for its mailboxes to expire.
            9 if self.faults.pauses && length > 3_000_000_000 => {
                self.clients[client].paused_until = self.now + 2 * length
            }
            _ => {}
        }
        let pause = nanos(Duration::from_millis(self.rng.random_range(1..1500)));
        self.at(self.now + pause, Event::Fault);
    }

    fn won(&mut self, id: usize, fence: u64) {
        self.history.wins += 1;
        self.history.turns[id] += 1;
        self.holders.retain(|other| *other != id);
        self.holders.push(id);
        let waited = Duration::from_nanos(self.now - self.clients[id].waits_since);
        self.history.longest_wait = self.history.longest_wait.max(waited);
        if self.healed {
            self.served.insert(id);
        }
        let client = &self.clients[id];
        let writes = client.terms.mode == Mode::Exclusive;
        // A given owner may find the lease that it gave up for lost. Readers have no order among themselves.
        let earlier = self.highest.iter().enumerate().filter(|(other, _)| *other != id || client.terms.own);
        let highest = earlier.map(|(_, (any, writer))| if writes { any } else { writer }).max();
        if Some(&fence) <= highest && !client.is_excused() {
            self.history.violations.push(format!("at {}: fence {fence} of {id} after {highest:?}", self.now));
        }
        let (any, writer) = self.highest[id];
        if fence < writer && !client.is_excused() {
            self.history
                .violations
                .push(format!("at {}: fence {fence} of {id} after its own {writer}", self.now));
        }
        self.highest[id] = (any.max(fence), if writes { writer.max(fence) } else { writer });
    }

    fn check_holders(&mut self) {
        let (clients, now) = (&mut self.clients, self.now);
        self.holders.retain(|id| clients[*id].believes(now));

        let sure: Vec<usize> = self.holders.iter().copied().filter(|id| !clients[*id].is_excused()).collect();
        if sure.len() > 1
            && sure.iter().any(|id| clients[*id].writes(now))
            && self.history.violations.len() < 3
        {
            let violation = format!("at {now}: {:?} hold together", self.holders);
            self.history.violations.push(violation);
        }
        let is_idle = self.holders.is_empty() && self.clients.iter().any(Client::wants);
        let since = *self.idle_since.get_or_insert(self.now);
        let gap = Duration::from_nanos(self.now - since);
        self.history.longest_gap = self.history.longest_gap.max(gap);
        if !is_idle {
            self.idle_since = None;
        }
    }
}
