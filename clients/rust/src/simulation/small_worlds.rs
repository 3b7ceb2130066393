//! An exhaustive search of a small world: three nodes, two clients that each want the lock once, and one fault.
//! Messages arrive in every order that connections allow, and the fault comes at every moment.
//!
//! In no state may both clients hold the lock, and from every state both must be able to finish.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use redislock_engine::{
    Acquisition, Answer, Ask, At, Context, Moment, Step, Terms, Vote, Wait, validity, vote,
};

use super::node::Node;
use super::protocol::{Command, Nanos, Reply, Sender, nanos};

const NODES: usize = 3;
const CLIENTS: usize = 2;
const TIMEOUT: Duration = Duration::from_millis(100);
const TTL: Duration = Duration::from_millis(1000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A node is unresponsive forever.
    Hang,
    /// A node is unresponsive for a while, and then answers what has piled up.
    HangAndReturn,
    /// A client is killed, whatever it holds.
    Death,
}

/// The real state machine of an acquisition, and its inputs and outputs.
#[derive(Clone, Debug)]
struct Acquirer {
    machine: Acquisition,
    context: Context,
}

#[derive(Clone, Debug)]
enum Phase {
    Acquiring(Box<Acquirer>),
    Holding { at_nodes: Vec<At>, until: Moment },
    Done,
}

/// When a client stops waiting for a reply.
#[derive(Clone, Debug)]
struct Timeout {
    at: Nanos,
    node: usize,
    serial: u64,
}

#[derive(Clone, Debug)]
struct Request {
    owner: u64,
    sender: Sender,
    command: Command,
}

/// The requests that are under way from a client to a node. Replies arrive at once: a late reply has the same effect
/// as a delay of the next request.
#[derive(Clone, Debug, Default)]
struct Link {
    shared: VecDeque<Request>,
    blocking: VecDeque<Request>,
}

/// A request that waits in a queue uses a separate connection.
#[derive(Clone, Copy)]
enum Connection {
    Shared,
    Blocking,
}

impl Link {
    fn requests(&mut self, connection: Connection) -> &mut VecDeque<Request> {
        match connection {
            Connection::Shared => &mut self.shared,
            Connection::Blocking => &mut self.blocking,
        }
    }
}

#[derive(Clone, Debug)]
struct Client {
    phase: Phase,
    owner: u64,
    timeouts: Vec<Timeout>,
    links: [Link; NODES],
}

impl Client {
    fn new(index: usize, is_contended: bool) -> Self {
        let terms = Arc::new(Terms { ttl: TTL, wait: Wait::Unlimited, ..Terms::default() });
        let names = vec![String::new(); NODES].into();
        let mut context = Context::new(names, TIMEOUT, index.to_string(), [index as u8 + 1; 32]);
        let machine = Acquisition::start(terms, if is_contended { &[0, 1, 2] } else { &[] }, &mut context);

        Self {
            phase: Phase::Acquiring(Box::new(Acquirer { machine, context })),
            owner: index as u64 + 1,
            timeouts: Vec::new(),
            links: Default::default(),
        }
    }

    fn next_timer(&self) -> Option<Nanos> {
        let phase_timer = match &self.phase {
            Phase::Acquiring(acquirer) => Some(acquirer.machine.wake_at()).filter(|at| *at != Moment::NEVER),
            Phase::Holding { until, .. } => Some(*until),
            Phase::Done => None,
        };
        let phase_timer = phase_timer.map(|moment| nanos(moment.since(Moment::at(Duration::ZERO))));

        self.timeouts.iter().map(|timeout| timeout.at).chain(phase_timer).min()
    }
}

/// One step from a world to the next.
#[derive(Clone, Copy)]
enum Transition {
    Deliver { client: usize, node: usize, connection: Connection },
    Release { client: usize },
    Hang { node: usize },
    Resume,
    KillFirstClient,
    AdvanceTime,
}

#[derive(Clone, Debug)]
struct World {
    now: Nanos,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    /// The fault that can still happen, or that is in effect.
    fault: Fault,
    hanging_node: Option<usize>,
    highest_fence: u64,
}

impl World {
    fn new(fault: Fault, is_contended: bool) -> Self {
        let mut world = Self {
            now: 0,
            nodes: vec![Node::new(1.0, 1_000_000); NODES],
            clients: (0..CLIENTS).map(|index| Client::new(index, is_contended)).collect(),
            fault,
            hanging_node: None,
            highest_fence: 0,
        };

        for client in 0..CLIENTS {
            world.send_questions(client);
        }
        world
    }

    fn time(&self) -> Moment {
        Moment::at(Duration::from_nanos(self.now))
    }

    fn is_done(&self) -> bool {
        self.clients.iter().all(|client| matches!(client.phase, Phase::Done))
    }

    fn holder_count(&self) -> usize {
        let holds =
            |client: &&Client| matches!(client.phase, Phase::Holding { until, .. } if self.time() < until);

        self.clients.iter().filter(holds).count()
    }

    /// Equal for equal worlds. The engine's types have `Debug`, but not `Hash`.
    fn fingerprint(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(format!("{self:?}"))
    }

    /// Everything that can happen next.
    fn transitions(&self) -> Vec<Transition> {
        let mut transitions = self.deliveries();
        let is_network_idle = transitions.is_empty();

        for (client, state) in self.clients.iter().enumerate() {
            if matches!(state.phase, Phase::Holding { .. }) {
                transitions.push(Transition::Release { client });
            }
        }

        match self.fault {
            Fault::Hang | Fault::HangAndReturn if self.hanging_node.is_none() => {
                transitions.extend((0..NODES).map(|node| Transition::Hang { node }));
            }
            Fault::HangAndReturn => transitions.push(Transition::Resume),
            Fault::Death => transitions.push(Transition::KillFirstClient),
            Fault::Hang | Fault::None => {}
        }

        // The network is fast compared with all timers.
        if is_network_idle {
            transitions.push(Transition::AdvanceTime);
        }

        transitions
    }

    fn deliveries(&self) -> Vec<Transition> {
        let mut deliveries = Vec::new();

        for client in 0..CLIENTS {
            for node in (0..NODES).filter(|node| self.hanging_node != Some(*node)) {
                let link = &self.clients[client].links[node];

                if !link.shared.is_empty() {
                    deliveries.push(Transition::Deliver { client, node, connection: Connection::Shared });
                }
                if !link.blocking.is_empty() {
                    deliveries.push(Transition::Deliver { client, node, connection: Connection::Blocking });
                }
            }
        }

        deliveries
    }

    fn after(&self, transition: Transition) -> Self {
        let mut world = self.clone();

        match transition {
            Transition::Deliver { client, node, connection } => world.deliver(client, node, connection),
            Transition::Release { client } => world.release(client),
            Transition::Hang { node } => world.hanging_node = Some(node),
            Transition::Resume => world.resume(),
            Transition::KillFirstClient => world.kill(0),
            Transition::AdvanceTime => world.advance_time(),
        }

        world
    }
}

/// The transitions.
impl World {
    fn deliver(&mut self, client: usize, node: usize, connection: Connection) {
        let requests = self.clients[client].links[node].requests(connection);
        let Request { owner, sender, command } = requests.pop_front().expect("a request is under way");

        self.run_node_timers(node);
        if let Some(reply) = self.nodes[node].run(self.now, owner, sender, command) {
            self.answer(client, node, sender.serial, Some(reply));
        }
        self.run_node_timers(node);
    }

    fn release(&mut self, client: usize) {
        let phase = mem::replace(&mut self.clients[client].phase, Phase::Done);
        let Phase::Holding { at_nodes, .. } = phase else { return };

        for node in (0..NODES).rev().filter(|node| at_nodes[*node] != At::Nothing) {
            self.send(client, node, 0, Command::new(&Terms::default(), Ask::Release));
        }
    }

    fn resume(&mut self) {
        let node = self.hanging_node.take().expect("a node hangs");

        self.fault = Fault::None;
        self.run_node_timers(node);
    }

    /// The client's connections close, but its leases stay valid.
    fn kill(&mut self, client: usize) {
        self.fault = Fault::None;
        self.clients[client].phase = Phase::Done;

        for node in 0..NODES {
            self.nodes[node].disconnect(self.now, |sender| sender.client == client);
            self.clients[client].links[node].blocking.clear();
        }
    }

    /// Advances to the next timer of a node or a client, and runs all that are due then.
    fn advance_time(&mut self) {
        let next_node_timer = (0..NODES).filter_map(|node| self.run_node_timers(node)).min();
        let client_timers = self.clients.iter().filter_map(Client::next_timer);
        let Some(next_timer) = client_timers.chain(next_node_timer).min() else { return };

        self.now = self.now.max(next_timer);

        for client in 0..CLIENTS {
            self.run_client_timers(client);
        }
        for node in 0..NODES {
            self.run_node_timers(node);
        }
    }
}

/// What clients and nodes do within a transition.
impl World {
    /// Runs a node's expiries and hand-offs. Returns the time of its next timer.
    fn run_node_timers(&mut self, node: usize) -> Option<Nanos> {
        if self.hanging_node == Some(node) {
            return None;
        }

        let (replies, next_timer) = self.nodes[node].settle(self.now);
        for (sender, reply) in replies {
            self.answer(sender.client, node, sender.serial, Some(reply));
        }

        next_timer
    }

    fn run_client_timers(&mut self, client: usize) {
        let now = self.now;
        let expired: Vec<Timeout> =
            self.clients[client].timeouts.extract_if(.., |timeout| timeout.at <= now).collect();
        for Timeout { node, serial, .. } in expired {
            self.answer(client, node, serial, None);
        }

        self.run_acquisition(client, Acquisition::woken);

        if matches!(self.clients[client].phase, Phase::Holding { until, .. } if until <= self.time()) {
            self.clients[client].phase = Phase::Done;
        }
    }

    /// Gives a client the reply to a request, or `None` for its timeout.
    fn answer(&mut self, client: usize, node: usize, serial: u64, reply: Option<Reply>) {
        self.clients[client].timeouts.retain(|timeout| timeout.serial != serial);

        let vote =
            reply.map_or(Vote::silent(TIMEOUT), |reply| vote(&Terms::default(), Ask::Other, &reply.values()));

        self.run_acquisition(client, |machine, context| {
            let answer = Answer { node, serial, asked: context.now, vote, sent: 1, lease_start: None };
            machine.answer(answer, context)
        });
    }

    /// Gives an input to a client that is acquiring, and sends the requests that result.
    fn run_acquisition(&mut self, client: usize, input: impl FnOnce(&mut Acquisition, &mut Context) -> Step) {
        let now = self.time();
        let Phase::Acquiring(acquirer) = &mut self.clients[client].phase else { return };
        let Acquirer { machine, context } = &mut **acquirer;

        context.now = now;
        let outcome = input(machine, context);
        let at_nodes = machine.nodes.iter().map(|node| node.at).collect();

        // Clear what is random, or has no effect here. It would make equal worlds look different.
        let new_owner = mem::take(&mut Arc::make_mut(&mut machine.terms).owner);
        machine.outage_to_report = None;
        machine.met_others = false;
        context.now = Moment::default();

        self.send_questions(client);

        // The step of 10 gives the new owner a number that the other client never has.
        if !new_owner.is_empty() {
            self.clients[client].owner += 10;
        }

        if let Some(outcome) = outcome {
            let grant = outcome.expect("it waits without a timeout");
            assert!(grant.fence > self.highest_fence, "the token does not increase: {self:#?}");
            self.highest_fence = grant.fence;

            let until = grant.started.after(validity(TTL, Duration::ZERO).expect("the TTL is long enough"));
            self.clients[client].phase = Phase::Holding { at_nodes, until };
        }
    }

    fn send_questions(&mut self, client: usize) {
        let Phase::Acquiring(acquirer) = &mut self.clients[client].phase else { return };

        for question in mem::take(&mut acquirer.context.questions) {
            let (node, serial) = (question.node, question.serial);

            if !is_wait(question.ask) {
                self.clients[client].timeouts.push(Timeout { at: self.now + nanos(TIMEOUT), node, serial });
            }
            self.send(client, node, serial, Command::new(&question.terms, question.ask));
        }
    }

    fn send(&mut self, client: usize, node: usize, serial: u64, command: Command) {
        let Client { owner, links, .. } = &mut self.clients[client];
        let link = &mut links[node];

        // A release must not overtake the wait that it cancels.
        let has_wait = link.blocking.iter().any(|request| is_wait(request.command.ask))
            || self.nodes[node].is_waiting(client);
        let cancels_wait = has_wait && command.ask == Ask::Release;
        let connection =
            if is_wait(command.ask) || cancels_wait { Connection::Blocking } else { Connection::Shared };

        let sender = Sender { client, connection: 0, serial };
        link.requests(connection).push_back(Request { owner: *owner, sender, command });
    }
}

fn is_wait(ask: Ask) -> bool {
    matches!(ask, Ask::Queue { .. })
}

/// All reachable worlds, by their numbers, and the transitions between them.
struct Graph {
    /// For each world, those that lead to it.
    predecessors: Vec<Vec<usize>>,
    /// The worlds in which both clients are done.
    finished: Vec<usize>,
}

impl Graph {
    /// Visits every world that can follow from `start`, and checks mutual exclusion in each.
    fn explore(start: World) -> Self {
        let fault = start.fault;
        let mut graph = Self { predecessors: vec![Vec::new()], finished: Vec::new() };
        let mut numbers = HashMap::from([(start.fingerprint(), 0)]);
        let mut unexplored = vec![(0, start)];

        while let Some((number, world)) = unexplored.pop() {
            assert!(world.holder_count() <= 1, "{fault:?}: two holders: {world:#?}");
            if world.is_done() {
                graph.finished.push(number);
                continue;
            }
            assert!(world.now < nanos(Duration::from_secs(30)), "{fault:?}: it never ends: {world:#?}");

            for transition in world.transitions() {
                let next = world.after(transition);

                match numbers.entry(next.fingerprint()) {
                    Entry::Occupied(known) => graph.predecessors[*known.get()].push(number),
                    Entry::Vacant(new) => {
                        let next_number = *new.insert(graph.predecessors.len());
                        graph.predecessors.push(vec![number]);
                        unexplored.push((next_number, next));
                    }
                }
            }
        }

        graph
    }

    /// Counts the worlds from which no path leads to a finished one.
    fn count_stuck_worlds(&self) -> usize {
        let mut can_finish = vec![false; self.predecessors.len()];
        let mut pending = self.finished.clone();

        while let Some(number) = pending.pop() {
            if !can_finish[number] {
                can_finish[number] = true;
                pending.extend(&self.predecessors[number]);
            }
        }

        can_finish.iter().filter(|can_finish| !**can_finish).count()
    }
}

fn search(fault: Fault, is_contended: bool) {
    let graph = Graph::explore(World::new(fault, is_contended));
    println!("{fault:?}, contended {is_contended}: {} worlds", graph.predecessors.len());

    assert_eq!(graph.count_stuck_worlds(), 0, "{fault:?}: worlds from which a client never gets the lock");
}

#[test]
fn in_every_order_nobody_holds_beside_another_and_nobody_stands_still() {
    search(Fault::None, false);
    search(Fault::None, true);
    search(Fault::Hang, true);
    search(Fault::Death, true);
}

#[test]
#[ignore = "long: a million worlds"]
fn in_every_order_with_faults_before_anybody_queues() {
    search(Fault::Hang, false);
    search(Fault::Death, false);
    search(Fault::HangAndReturn, false);
    search(Fault::HangAndReturn, true);
}
