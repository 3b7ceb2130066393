//! All that can happen in a small world: three nodes, two clients that want the lock once each, and one fault. Messages
//! arrive in every order that connections allow, and the fault comes at every moment.
//!
//! Nowhere may two clients hold the lock together, and from everywhere both must still get their turn.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use redislock_engine::{
    Acquisition, Answer, Ask, At, Context, Moment, Step, Terms, Vote, Wait, validity, vote,
};

use super::node::{Command, Nanos, Node, Reply, Sender, nanos};

const NODES: usize = 3;
const TIMEOUT: Duration = Duration::from_millis(100);
const TTL: Duration = Duration::from_millis(1000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A node says nothing any more.
    Hang,
    /// A node says nothing for a while, and then answers what has piled up.
    HangAndReturn,
    /// A client is gone, whatever it holds.
    Death,
}

#[derive(Clone, Debug)]
enum Phase {
    Acquiring(Box<(Acquisition, Context)>),
    Holding { at: Vec<At>, until: Moment },
    Done,
}

#[derive(Clone, Debug)]
struct Client {
    phase: Phase,
    owner: u64,
    /// Requests whose answer is waited for no longer than the node timeout.
    timed: Vec<(Nanos, usize, u64)>,
}

/// The requests that are under way on one connection. A request that waits in a queue uses a separate connection.
/// Answers arrive at once: that they may take a while shows in when the next requests arrive.
type Connection = VecDeque<(u64, Sender, Command)>;

#[derive(Clone, Debug)]
struct World {
    now: Nanos,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    connections: Vec<Connection>,
    fault: Fault,
    hanging: Option<usize>,
    highest: u64,
}

fn index(client: usize, node: usize, waits: bool) -> usize {
    (client * NODES + node) * 2 + usize::from(waits)
}

impl World {
    fn new(fault: Fault, contended: bool) -> Self {
        let idle = |owner| Client { phase: Phase::Done, owner, timed: Vec::new() };
        let mut this = Self {
            now: 0,
            nodes: vec![Node::new(1.0, 1_000_000); NODES],
            clients: vec![idle(1), idle(2)],
            connections: vec![Connection::default(); 2 * NODES * 2],
            fault,
            hanging: None,
            highest: 0,
        };
        for client in 0..2 {
            let terms = Arc::new(Terms { ttl: TTL, wait: Wait::Unlimited, ..Terms::default() });
            let names = vec![String::new(); NODES].into();
            let mut cx = Context::new(names, TIMEOUT, client.to_string(), [client as u8 + 1; 32]);
            let machine = Acquisition::start(terms, if contended { &[0, 1, 2] } else { &[] }, &mut cx);
            this.clients[client].phase = Phase::Acquiring(Box::new((machine, cx)));
            this.carry_out(client);
        }
        this
    }

    fn time(&self) -> Moment {
        Moment::at(Duration::from_nanos(self.now))
    }

    fn is_done(&self) -> bool {
        self.clients.iter().all(|client| matches!(client.phase, Phase::Done))
    }

    fn violation(&self) -> Option<String> {
        let now = self.time();
        let holds = |client: &&Client| matches!(client.phase, Phase::Holding { until, .. } if now < until);
        (self.clients.iter().filter(holds).count() > 1).then(|| format!("two holders: {self:#?}"))
    }

    fn send(&mut self, client: usize, node: usize, serial: u64, command: Command) {
        let sender = Sender { client, connection: 0, serial };
        // What undoes a wait comes behind it.
        let waits = |(_, _, other): &(u64, Sender, Command)| matches!(other.ask, Ask::Queue { .. });
        let lane = &self.connections[index(client, node, true)];
        let is_queued = lane.iter().any(waits) || self.nodes[node].is_waiting(client);
        let apart =
            matches!(command.ask, Ask::Queue { .. }) || (is_queued && matches!(command.ask, Ask::Release));
        let owner = self.clients[client].owner;
        self.connections[index(client, node, apart)].push_back((owner, sender, command));
    }

    fn carry_out(&mut self, client: usize) {
        let Phase::Acquiring(both) = &mut self.clients[client].phase else { return };
        for question in std::mem::take(&mut both.1.questions) {
            if !matches!(question.ask, Ask::Queue { .. }) {
                self.clients[client].timed.push((self.now + nanos(TIMEOUT), question.node, question.serial));
            }
            self.send(client, question.node, question.serial, Command::new(&question.terms, question.ask));
        }
    }

    fn answer(&mut self, client: usize, node: usize, serial: u64, reply: Option<Reply>) {
        self.clients[client].timed.retain(|(_, _, other)| *other != serial);
        let vote =
            reply.map_or(Vote::silent(TIMEOUT), |reply| vote(&Terms::default(), Ask::Other, &reply.values()));
        self.step(client, |machine, cx| {
            machine.answer(Answer { node, serial, asked: cx.now, vote, sent: 1, lease_start: None }, cx)
        });
    }

    fn step(&mut self, client: usize, step: impl FnOnce(&mut Acquisition, &mut Context) -> Step) {
        let now = self.time();
        let Phase::Acquiring(both) = &mut self.clients[client].phase else { return };
        let (machine, cx) = &mut **both;
        cx.now = now;
        let outcome = step(machine, cx);
        machine.outage_to_report = None;
        // What is random, or has no effect here, would make equal worlds look different.
        let owner = std::mem::take(&mut Arc::make_mut(&mut machine.terms).owner);
        (machine.met_others, cx.now) = Default::default();
        let at = machine.nodes.iter().map(|node| node.at).collect();
        self.carry_out(client);
        self.clients[client].owner += if owner.is_empty() { 0 } else { 10 };
        if let Some(outcome) = outcome {
            let won = outcome.expect("it waits without limit");
            assert!(won.fence > self.highest, "a fence that does not rise: {self:#?}");
            self.highest = won.fence;
            let until = won.started.after(validity(TTL, Duration::ZERO).expect("it is long enough"));
            self.clients[client].phase = Phase::Holding { at, until };
        }
    }

    /// A node's own doings: waiters that are granted, leases that end.
    fn settle(&mut self, node: usize) -> Option<Nanos> {
        if self.hanging == Some(node) {
            return None;
        }
        let (replies, next) = self.nodes[node].settle(self.now);
        for (sender, reply) in replies {
            self.answer(sender.client, node, sender.serial, Some(reply));
        }
        next
    }

    /// Every world that may come next.
    fn successors(&self) -> Vec<World> {
        let mut next = Vec::new();
        let mut add = |change: &dyn Fn(&mut World)| {
            let mut world = self.clone();
            change(&mut world);
            next.push(world);
        };
        let mut is_quiet = true;
        for (client, node, waits) in
            (0..2 * NODES * 2).map(|index| (index / 2 / NODES, index / 2 % NODES, index % 2 == 1))
        {
            let place = index(client, node, waits);
            if !self.connections[place].is_empty() && self.hanging != Some(node) {
                is_quiet = false;
                add(&|world| world.request_arrives(place, node));
            }
        }
        for client in 0..2 {
            if matches!(self.clients[client].phase, Phase::Holding { .. }) {
                add(&|world| world.give_back(client));
            }
        }
        match self.fault {
            Fault::Hang | Fault::HangAndReturn if self.hanging.is_none() => {
                for node in 0..NODES {
                    add(&|world| world.hanging = Some(node));
                }
            }
            Fault::HangAndReturn => add(&|world| {
                world.fault = Fault::None;
                let node = world.hanging.take().expect("it hangs");
                world.settle(node);
            }),
            Fault::Death => add(&|world| world.die(0)),
            _ => {}
        }
        // The network is quick beside all timers.
        if is_quiet {
            add(&World::wait);
        }
        next
    }

    fn request_arrives(&mut self, place: usize, node: usize) {
        let (owner, sender, command) = self.connections[place].pop_front().expect("it is there");
        self.settle(node);
        if let Some(reply) = self.nodes[node].run(self.now, owner, sender, command) {
            self.answer(sender.client, node, sender.serial, Some(reply));
        }
        self.settle(node);
    }

    fn give_back(&mut self, client: usize) {
        let Phase::Holding { at, .. } = std::mem::replace(&mut self.clients[client].phase, Phase::Done)
        else {
            return;
        };
        for node in (0..NODES).rev().filter(|node| at[*node] != At::Nothing) {
            self.send(client, node, 0, Command::new(&Terms::default(), Ask::Release));
        }
    }

    /// The client's process is killed: its connections close, and its leases run on.
    fn die(&mut self, client: usize) {
        self.fault = Fault::None;
        self.clients[client].phase = Phase::Done;
        for node in 0..NODES {
            self.nodes[node].disconnect(self.now, |sender| sender.client == client);
            self.connections[index(client, node, true)] = Connection::default();
        }
    }

    /// Time passes until something is due.
    fn wait(&mut self) {
        let mut due: Vec<_> = (0..NODES).filter_map(|node| self.settle(node)).collect();
        for client in &self.clients {
            due.extend(client.timed.iter().map(|(limit, ..)| *limit));
            let moment = match &client.phase {
                Phase::Acquiring(both) => Some(both.0.wake_at()).filter(|at| *at != Moment::NEVER),
                Phase::Holding { until, .. } => Some(*until),
                Phase::Done => None,
            };
            due.extend(moment.map(|moment| nanos(moment.since(Moment::at(Duration::ZERO)))));
        }
        let Some(next) = due.into_iter().min() else { return };
        self.now = self.now.max(next);
        for client in 0..2 {
            let (late, timed) = std::mem::take(&mut self.clients[client].timed)
                .into_iter()
                .partition::<Vec<_>, _>(|(limit, ..)| *limit <= self.now);
            self.clients[client].timed = timed;
            for (_, node, serial) in late {
                self.answer(client, node, serial, None);
            }
            self.step(client, Acquisition::woken);
            if matches!(self.clients[client].phase, Phase::Holding { until, .. } if until <= self.time()) {
                self.clients[client].phase = Phase::Done;
            }
        }
        (0..NODES).for_each(|node| _ = self.settle(node));
    }
}

/// Goes through all worlds that can follow, and back from those in which both clients are done.
fn search(fault: Fault, contended: bool) {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mark = |world: &World| hasher.hash_one(format!("{world:?}"));
    let start = World::new(fault, contended);
    let mut known = HashMap::from([(mark(&start), 0)]);
    let (mut before, mut done) = (vec![Vec::new()], Vec::new());
    let mut open = vec![(0, start)];
    while let Some((number, world)) = open.pop() {
        if let Some(violation) = world.violation() {
            panic!("{fault:?}: {violation}");
        }
        if world.is_done() {
            done.push(number);
            continue;
        }
        assert!(world.now < nanos(Duration::from_secs(30)), "{fault:?}: it goes on for ever: {world:#?}");
        for next in world.successors() {
            let count = before.len();
            let other = *known.entry(mark(&next)).or_insert(count);
            if other == count {
                before.push(Vec::new());
                open.push((other, next));
            }
            before[other].push(number);
        }
    }
    let mut leads_on = vec![false; before.len()];
    while let Some(number) = done.pop() {
        if !std::mem::replace(&mut leads_on[number], true) {
            done.extend(&before[number]);
        }
    }
    println!("{fault:?}, contended {contended}: {} worlds", before.len());
    let stuck = leads_on.iter().filter(|leads_on| !**leads_on).count();
    assert_eq!(stuck, 0, "{fault:?}: worlds from which somebody never gets the lock");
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
