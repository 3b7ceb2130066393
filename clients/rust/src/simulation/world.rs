//! The simulated world: its clients, nodes and time. It handles one event after another, in the order of their times.
//!
//! All randomness comes from the seed. To add, remove or reorder a draw changes the history of every seed.

mod checks;
mod faults;
mod network;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redislock_engine::{Ask, OwnerId, Report as LockReport};

use super::client::{Client, Clock, Workload};
use super::node::Node;
use super::protocol::{Command, Nanos, nanos};
use crate::dispatcher::Dispatcher;
use crate::report::Report;
use crate::router::connections::{Io, Opening};
use crate::router::message::{Message, Payload, RequestId};
use checks::Checker;
pub(super) use checks::History;
pub(super) use faults::{EnabledFaults, Fault};
use network::{Connection, ConnectionId, Route, ToServer};

/// Microseconds since 1970 when the simulated world begins.
const EPOCH: u64 = 1_700_000_000_000_000;

enum Event {
    /// The next message of a connection arrives.
    ReachesServer(ConnectionId),
    ReachesClient(ConnectionId),
    /// A timer of this client or node fires.
    ClientTimer(usize),
    NodeTimer(usize),
    RandomFault,
    Fault(Fault),
    Restart(usize),
}

/// An event's place in the agenda. Events at the same time run in the order in which they were scheduled.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    time: Nanos,
    sequence: u64,
}

pub(super) struct World {
    rng: SmallRng,
    now: Nanos,
    agenda: BTreeMap<Slot, Event>,
    last_sequence: u64,
    /// The slot of each client's and each node's timer, so that it can be rescheduled.
    client_timers: Vec<Slot>,
    node_timers: Vec<Slot>,

    nodes: Vec<Node>,
    clients: Vec<Client>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// The simulated nodes know owners by these numbers.
    owner_numbers: HashMap<OwnerId, u64>,

    faults: EnabledFaults,
    /// Whether the time for random faults is over.
    is_healed: bool,
    partitioned: HashSet<Route>,
    /// Whether a client learns which server it has connected to.
    reveals_identities: bool,
    denies_info: bool,
    releases_overtake: bool,

    checker: Checker,
    history: History,
}

impl World {
    pub(super) fn new(
        nodes: usize,
        clients: usize,
        workload: Workload,
        faults: EnabledFaults,
        seed: u64,
    ) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);

        let mut all_nodes = Vec::new();
        for index in 0..nodes as u64 {
            let clock = random_clock(&mut rng, faults);
            let mut node = Node::new(clock.rate, clock.wall_micros);
            // With faults, every fourth node denies mailboxes. The seed decides which.
            node.denies_mailboxes = faults.crashes && (seed + index) % 4 == 3;
            all_nodes.push(node);
        }

        let mut all_clients = Vec::new();
        for id in 0..clients {
            let clock = random_clock(&mut rng, faults);
            all_clients.push(Client::new(id, nodes, clock, rng.random(), workload));
        }

        Self {
            rng,
            now: 0,
            agenda: BTreeMap::new(),
            last_sequence: 0,
            client_timers: vec![Slot::default(); clients],
            node_timers: vec![Slot::default(); nodes],
            nodes: all_nodes,
            clients: all_clients,
            connections: BTreeMap::new(),
            owner_numbers: HashMap::new(),
            faults,
            is_healed: false,
            partitioned: HashSet::new(),
            reveals_identities: true,
            // With faults, every fourth seed runs without that ACL permission.
            denies_info: faults.crashes && seed % 4 == 2,
            releases_overtake: false,
            checker: Checker::new(clients),
            history: History { turns: vec![0; clients], ..History::default() },
        }
    }

    /// Schedules a fault.
    pub(super) fn with(mut self, after: Duration, fault: Fault) -> Self {
        self.schedule(nanos(after), Event::Fault(fault));
        self
    }

    /// Every second client lists the nodes in reverse, and can't find out which server is which.
    pub(super) fn with_two_orders(mut self) -> Self {
        self.clients.iter_mut().step_by(2).for_each(|client| client.servers.reverse());
        Self { reveals_identities: false, ..self }
    }

    /// The clients list the nodes in three different orders.
    pub(super) fn with_three_spellings(mut self) -> Self {
        self.clients.iter_mut().enumerate().for_each(|(id, client)| client.servers.rotate_left(id % 3));
        self
    }

    /// Sets whether the clients' ACL user lacks the permission for `LOCK.INFO`.
    pub(super) fn with_info_denied(self, denies_info: bool) -> Self {
        Self { denies_info, ..self }
    }

    /// Runs for `length` with random faults, and for as long again without them. Scheduled faults stay in effect.
    ///
    /// With the random workload, a third phase lets the clients finish, to check that they leak nothing.
    pub(super) fn run(mut self, length: Duration) -> History {
        let is_random = matches!(self.clients[0].workload, Workload::Random);

        for client in 0..self.clients.len() {
            self.schedule(0, Event::ClientTimer(client));
        }
        self.schedule(0, Event::RandomFault);
        self.run_for(length);

        self.heal();
        if is_random {
            // This phase checks that each client gets the lock. So no client cancels its wait.
            self.set_workload(Workload::Steady { hold: Duration::from_millis(500) });
        }
        self.run_for(length);
        self.record_totals();

        if is_random {
            self.set_workload(Workload::Finish);
            self.run_for(length);
            self.check_for_leaks();
        }

        self.history
    }

    fn set_workload(&mut self, workload: Workload) {
        for client in &mut self.clients {
            client.workload = workload;
        }
    }

    fn run_for(&mut self, length: Duration) {
        let end = self.now + nanos(length);

        while let Some(next) = self.agenda.first_entry().filter(|next| next.key().time <= end) {
            let (slot, event) = next.remove_entry();
            self.now = slot.time;

            self.handle(event);
            self.check_mutual_exclusion();
            self.measure_gap();
        }
    }

    fn schedule(&mut self, time: Nanos, event: Event) -> Slot {
        self.last_sequence += 1;

        let slot = Slot { time: time.max(self.now), sequence: self.last_sequence };
        self.agenda.insert(slot, event);
        slot
    }

    fn handle(&mut self, event: Event) {
        let delayed_until = self.delayed_until(&event);
        if delayed_until > self.now {
            self.schedule(delayed_until, event);
            return;
        }

        match event {
            Event::ReachesServer(id) => self.deliver_to_server(id),
            Event::ReachesClient(id) => self.deliver_to_client(id),
            Event::ClientTimer(client) => self.run_client(client, Dispatcher::handle_timeout),
            Event::NodeTimer(node) => self.run_node_timers(node),
            Event::RandomFault => self.inject_random_fault(),
            Event::Fault(fault) => self.inject(fault),
            Event::Restart(node) => self.restart(node),
        }
    }

    /// Until when a pause or a partition holds up this event.
    fn delayed_until(&self, event: &Event) -> Nanos {
        match *event {
            Event::ReachesServer(id) => {
                let connection = &self.connections[&id];
                let frozen_until = self.nodes[connection.server].frozen_until;

                self.retransmission_time(id).max(connection.stalled_until).max(frozen_until)
            }
            Event::ReachesClient(id) => {
                self.retransmission_time(id).max(self.clients[id.client].paused_until)
            }
            Event::ClientTimer(client) => self.clients[client].paused_until,
            Event::NodeTimer(node) => self.nodes[node].frozen_until,
            Event::RandomFault | Event::Fault(_) | Event::Restart(_) => 0,
        }
    }

    /// Runs a node's expiries and hand-offs, sends their replies, and sets its timer.
    fn run_node_timers(&mut self, node: usize) {
        let (replies, next_timer) = self.nodes[node].settle(self.now);

        for (sender, reply) in replies {
            self.unblock(ConnectionId { client: sender.client, number: sender.connection }, reply);
        }

        self.agenda.remove(&self.node_timers[node]);
        if let Some(time) = next_timer {
            self.node_timers[node] = self.schedule(time, Event::NodeTimer(node));
        }
    }

    /// Gives a client an input, and carries out its I/O, as the real driver does.
    fn run_client(&mut self, client: usize, input: impl FnOnce(&mut Dispatcher)) {
        if let Some(fence) = self.clients[client].step(self.now, input) {
            self.on_grant(client, fence);
        }

        for report in self.clients[client].dispatcher.reports.drain(..) {
            if matches!(report, Report::Lock(LockReport::StaleQueue { .. })) {
                self.history.stale_queues += 1;
            }
        }

        while let Some((number, io)) = self.clients[client].dispatcher.router.poll_io() {
            self.perform_io(ConnectionId { client, number }, io);
        }

        self.agenda.remove(&self.client_timers[client]);
        let time = self.clients[client].wake_at(self.now);
        self.client_timers[client] = self.schedule(time, Event::ClientTimer(client));

        // A connection that breaks right after a request does the most harm.
        self.maybe_break_connections(client);
    }

    fn perform_io(&mut self, id: ConnectionId, io: Io) {
        match io {
            Io::Open(Opening { node, after, .. }) => {
                self.connection(id).server = self.clients[id.client].servers[node];
                self.connection(id).stalled_until = self.now + nanos(after);
                self.send_to_server(id, ToServer::Connect);
            }
            Io::Write(request, message) => self.write(id, request, &message),
            Io::Close => self.break_connection(id, self.has_network_faults()),
        }
    }

    fn write(&mut self, id: ConnectionId, request: RequestId, message: &Message) {
        let command = Command::of(message);
        let owner = self.owner_number(&message.payload);

        match command.ask {
            Ask::Queue { .. } if message.via.is_some() => self.history.mailbox_waits += 1,
            Ask::Queue { .. } => self.history.blocking_waits += 1,
            Ask::Renew { .. } | Ask::Confirm { .. } => self.history.renewals += 1,
            _ => {}
        }

        self.send_to_server(id, ToServer::Request { request, owner, command });
    }

    /// Returns 0 for a message that has no owner.
    fn owner_number(&mut self, payload: &Payload) -> u64 {
        let Payload::Lock(transmit) = payload else { return 0 };
        let next = self.owner_numbers.len() as u64 + 1;

        *self.owner_numbers.entry(transmit.question().terms.owner.clone()).or_insert(next)
    }
}

fn random_clock(rng: &mut SmallRng, faults: EnabledFaults) -> Clock {
    if !faults.skew {
        return Clock { rate: 1.0, wall_micros: EPOCH };
    }

    Clock { rate: rng.random_range(0.996..1.004), wall_micros: EPOCH + rng.random_range(0..2_000_000) }
}
