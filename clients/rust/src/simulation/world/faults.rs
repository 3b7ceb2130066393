//! The faults of the simulated world: those that a scenario schedules, and random ones.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::network::{Connection, ConnectionId, Route};
use super::{Event, World};
use crate::simulation::protocol::{Nanos, nanos};

/// Longer than any lease that a simulated client asks for, whatever the clocks do.
const QUARANTINE: Duration = Duration::from_millis(3100);

/// A client that is paused for longer than this loses its mailboxes.
const MAILBOX_PAUSE: Nanos = 6_000_000_000;

/// Which random faults a world has.
#[derive(Clone, Copy, Debug)]
pub(in crate::simulation) struct EnabledFaults {
    pub(in crate::simulation) network: bool,
    pub(in crate::simulation) crashes: bool,
    pub(in crate::simulation) pauses: bool,
    pub(in crate::simulation) skew: bool,
    /// Nodes restart without data and without a quarantine. That is unsafe, and the checks must notice it.
    pub(in crate::simulation) forget: bool,
}

impl EnabledFaults {
    pub(in crate::simulation) const NONE: Self =
        Self { network: false, crashes: false, pauses: false, skew: false, forget: false };
    pub(in crate::simulation) const ALL: Self =
        Self { network: true, crashes: true, pauses: true, skew: true, forget: false };

    fn includes(self, fault: RandomFault) -> bool {
        match fault {
            RandomFault::Partition | RandomFault::HealPartitions | RandomFault::BlackHole => self.network,
            RandomFault::Crash => self.crashes,
            RandomFault::PauseClient
            | RandomFault::LongClientPause
            | RandomFault::FreezeNode
            | RandomFault::BusyNode
            | RandomFault::ExpireMailboxes => self.pauses,
        }
    }
}

/// A fault that a scenario schedules.
#[derive(Clone, Copy, Debug)]
pub(in crate::simulation) enum Fault {
    /// The node is unresponsive for this long, and then answers what has piled up.
    Hang { node: usize, length: Duration },
    /// The node has a lease of this length that no other node has.
    StaleLease { node: usize, length: Duration },
    /// From now on, a round trip to the node takes this much longer.
    Distance { node: usize, round_trip: Duration },
    /// The node is unresponsive forever.
    Die { node: usize },
    /// The client is partitioned from the node forever.
    Cut { client: usize, node: usize },
    /// The connections that are blocked now drop all further messages, as behind a proxy that has forgotten them.
    ForgetWaits,
    /// The same for all connections that exist now. New ones work.
    ForgetConnections,
    /// The mailboxes of this node expire at once.
    ExpireMailboxes { node: usize },
    /// The client's machine disappears without closing its connections.
    Vanish { client: usize },
    /// From now on a release overtakes earlier requests, as it could over a second connection.
    Overtaking,
}

#[derive(Clone, Copy)]
enum RandomFault {
    /// Between one client and one node.
    Partition,
    HealPartitions,
    /// A node crashes, and restarts later.
    Crash,
    PauseClient,
    /// A client is paused until its mailboxes have expired. It is skipped if its random length is too short for that.
    LongClientPause,
    FreezeNode,
    /// A node replies BUSY to all commands.
    BusyNode,
    /// A connection drops all messages, but stays open.
    BlackHole,
    ExpireMailboxes,
}

impl RandomFault {
    /// An entry is repeated to make it more likely.
    const WEIGHTED: [Self; 10] = [
        Self::Partition,
        Self::HealPartitions,
        Self::Crash,
        Self::PauseClient,
        Self::FreezeNode,
        Self::BusyNode,
        Self::BusyNode,
        Self::BlackHole,
        Self::ExpireMailboxes,
        Self::LongClientPause,
    ];

    /// Only a crash makes a node forget a grant, so a world that looks for that leaves out the milder faults.
    const FOR_FORGETTING: [Self; 3] = [Self::Partition, Self::HealPartitions, Self::Crash];
}

impl World {
    pub(super) fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Hang { node, length } => self.nodes[node].frozen_until = self.now + nanos(length),
            Fault::StaleLease { node, length } => self.nodes[node].add_stale_lease(self.now, length),
            Fault::Distance { node, round_trip } => self.nodes[node].latency = nanos(round_trip) / 2,
            Fault::Die { node } => self.nodes[node].frozen_until = Nanos::MAX,
            Fault::Cut { client, node } => _ = self.partitioned.insert(Route { client, node }),
            Fault::ForgetWaits => {
                for connection in self.connections.values_mut() {
                    connection.is_broken |= connection.blocked.is_some();
                }
            }
            Fault::ForgetConnections => self.connections.values_mut().for_each(Connection::black_hole),
            Fault::ExpireMailboxes { node } => self.expire_mailboxes(node),
            Fault::Vanish { client } => self.clients[client].paused_until = Nanos::MAX,
            Fault::Overtaking => self.releases_overtake = true,
        }
    }

    /// Injects a random fault if its kind is enabled, and schedules the next one.
    pub(super) fn inject_random_fault(&mut self) {
        if self.is_healed {
            return;
        }

        let node = self.rng.random_range(0..self.nodes.len());
        let client = self.rng.random_range(0..self.clients.len());
        let length = nanos(Duration::from_millis(self.rng.random_range(1..4000)));

        let choices: &[RandomFault] =
            if self.faults.forget { &RandomFault::FOR_FORGETTING } else { &RandomFault::WEIGHTED };
        let fault = choices[self.rng.random_range(0..choices.len())];
        if self.faults.includes(fault) {
            self.apply_random_fault(fault, Route { client, node }, length);
        }

        let pause = nanos(Duration::from_millis(self.rng.random_range(1..1500)));
        self.schedule(self.now + pause, Event::RandomFault);
    }

    fn apply_random_fault(&mut self, fault: RandomFault, route: Route, length: Nanos) {
        let Route { client, node } = route;
        let is_up = self.nodes[node].up;

        match fault {
            RandomFault::Partition => _ = self.partitioned.insert(route),
            RandomFault::HealPartitions => self.partitioned.clear(),
            RandomFault::BlackHole => self.black_hole_a_connection(client),

            RandomFault::PauseClient => self.clients[client].paused_until = self.now + length,
            RandomFault::LongClientPause if 2 * length > MAILBOX_PAUSE => {
                self.clients[client].paused_until = self.now + 2 * length;
            }

            RandomFault::FreezeNode => self.nodes[node].frozen_until = self.now + length,
            RandomFault::BusyNode => self.nodes[node].busy_until = self.now + length / 4,
            RandomFault::Crash if is_up => self.crash(node, length),
            RandomFault::ExpireMailboxes if is_up => self.expire_mailboxes(node),

            RandomFault::LongClientPause | RandomFault::Crash | RandomFault::ExpireMailboxes => {}
        }
    }

    /// Ends the random faults. The partitions of a scenario stay, since it has no random ones.
    pub(super) fn heal(&mut self) {
        self.is_healed = true;

        if self.faults.network {
            self.partitioned.clear();
        }
    }

    pub(super) fn has_network_faults(&self) -> bool {
        self.faults.network && !self.is_healed
    }

    /// Sometimes breaks about half of this client's connections to one node.
    pub(super) fn maybe_break_connections(&mut self, client: usize) {
        if !(self.has_network_faults() && self.rng.random_ratio(1, 50)) {
            return;
        }

        let node = self.rng.random_range(0..self.nodes.len());
        for id in self.connections_to(node).into_iter().filter(|id| id.client == client) {
            let breaks: bool = self.rng.random();
            let delivers_late: bool = self.rng.random();

            if breaks {
                self.break_connection(id, delivers_late);
            }
        }
    }

    /// Chooses only among the connections that the client monitors. For one with a blocked request, it relies on TCP
    /// keepalive, which is not simulated.
    fn black_hole_a_connection(&mut self, client: usize) {
        let monitored = self.clients[client].dispatcher.router.monitored_connections();
        let number = monitored.choose(&mut self.rng).copied().unwrap_or_default();

        if let Some(connection) = self.connections.get_mut(&ConnectionId { client, number })
            && connection.is_established
        {
            connection.black_hole();
        }
    }

    fn crash(&mut self, node: usize, downtime: Nanos) {
        self.nodes[node].crash();
        for id in self.connections_to(node) {
            self.break_connection(id, false);
        }

        self.schedule(self.now + downtime, Event::Restart(node));
    }

    pub(super) fn restart(&mut self, node: usize) {
        let keeps_data = !self.faults.forget && self.rng.random();
        let quarantine = (!self.faults.forget).then_some(QUARANTINE);

        self.nodes[node].restart(self.now, keeps_data, quarantine);
    }

    fn expire_mailboxes(&mut self, node: usize) {
        self.nodes[node].mailboxes.spoil();
        self.run_node_timers(node);
    }
}
