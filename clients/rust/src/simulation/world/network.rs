//! The connections of the simulated world, and the delivery of their messages.

use std::collections::VecDeque;

use rand::RngExt;
use redislock_engine::{Ask, Id, Vote};

use super::{Event, World};
use crate::router::message::RequestId;
use crate::simulation::protocol::{Command, Nanos, Reply, Sender};

/// How soon a message is sent again during a partition.
const RETRANSMISSION: Nanos = 100_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnectionId {
    pub(super) client: usize,
    /// The client's own number for the connection.
    pub(super) number: Id,
}

impl ConnectionId {
    fn sender(self) -> Sender {
        Sender { client: self.client, connection: self.number, serial: 0 }
    }
}

/// The path of all connections between a client and a node.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Route {
    pub(super) client: usize,
    pub(super) node: usize,
}

pub(super) enum ToServer {
    Connect,
    Request { request: RequestId, owner: u64, command: Command },
    Close,
}

enum ToClient {
    Connected,
    Reply { request: RequestId, reply: Reply },
    Close,
}

/// Messages keep their order within a connection, but not across connections.
#[derive(Default)]
pub(super) struct Connection {
    pub(super) server: usize,
    to_server: VecDeque<ToServer>,
    to_client: VecDeque<ToClient>,
    /// The request that blocks. The server reads nothing else from this connection meanwhile.
    pub(super) blocked: Option<RequestId>,
    /// Nothing reaches the server before this time.
    pub(super) stalled_until: Nanos,
    /// Whether it drops all new messages.
    pub(super) is_broken: bool,
    /// Whether the client knows that it is open.
    pub(super) is_established: bool,
}

impl Connection {
    /// Drops all messages, also those under way. Neither side is told.
    pub(super) fn black_hole(&mut self) {
        if !self.is_broken {
            self.to_server.clear();
            self.to_client.clear();
            self.is_broken = true;
        }
    }
}

/// Sending.
impl World {
    pub(super) fn connection(&mut self, id: ConnectionId) -> &mut Connection {
        self.connections.entry(id).or_default()
    }

    pub(super) fn connections_to(&self, node: usize) -> Vec<ConnectionId> {
        self.connections
            .iter()
            .filter(|(_, connection)| connection.server == node)
            .map(|(id, _)| *id)
            .collect()
    }

    pub(super) fn send_to_server(&mut self, id: ConnectionId, message: ToServer) {
        let is_release =
            matches!(message, ToServer::Request { command: Command { ask: Ask::Release, .. }, .. });
        let overtakes = self.releases_overtake && is_release;

        let connection = self.connection(id);
        if connection.is_broken {
            return;
        }

        if overtakes {
            connection.to_server.push_front(message);
        } else {
            connection.to_server.push_back(message);
        }
        self.schedule_arrival(id, Event::ReachesServer(id));
    }

    fn send_to_client(&mut self, id: ConnectionId, message: ToClient) {
        let connection = self.connection(id);
        if connection.is_broken {
            return;
        }

        connection.to_client.push_back(message);
        self.schedule_arrival(id, Event::ReachesClient(id));
    }

    fn schedule_arrival(&mut self, id: ConnectionId, arrival: Event) {
        let is_slow = self.has_network_faults() && self.rng.random_ratio(1, 20);
        let jitter_micros: u64 = self.rng.random_range(if is_slow { 1_000..200_000 } else { 100..3_000 });
        let latency = self.nodes[self.connections[&id].server].latency;

        self.schedule(self.now + latency + jitter_micros * 1000, arrival);
    }

    /// When a message is tried again if its connection is partitioned, and otherwise 0.
    pub(super) fn retransmission_time(&self, id: ConnectionId) -> Nanos {
        let route = Route { client: id.client, node: self.connections[&id].server };

        if self.partitioned.contains(&route) { self.now + RETRANSMISSION } else { 0 }
    }

    /// Sends the reply to a blocked request. The server then reads the requests that have piled up behind it.
    pub(super) fn unblock(&mut self, id: ConnectionId, reply: Reply) {
        let request = self.connection(id).blocked.take().expect("the connection is blocked");
        self.send_to_client(id, ToClient::Reply { request, reply });

        for _ in 0..self.connection(id).to_server.len() {
            self.schedule_arrival(id, Event::ReachesServer(id));
        }
    }

    /// Closes a connection. Requests that are under way get lost, or with `delivers_late` arrive up to 3 s later.
    ///
    /// If the caller has supplied the owner, they always get lost: nothing protects such an owner from its own late
    /// release (docs/guarantees.md).
    pub(super) fn break_connection(&mut self, id: ConnectionId, delivers_late: bool) {
        self.clients[id.client].broken_connections.push(id.number);
        if self.connection(id).is_broken {
            return;
        }

        if delivers_late && self.clients[id.client].terms.own {
            self.connection(id).stalled_until = self.now + self.rng.random_range(0..3_000_000_000);
        } else {
            self.connection(id).to_server.clear();
        }
        self.connection(id).to_client.clear();

        self.send_to_server(id, ToServer::Close);
        self.send_to_client(id, ToClient::Close);
        self.connection(id).is_broken = true;
    }
}

/// Delivery.
impl World {
    pub(super) fn deliver_to_server(&mut self, id: ConnectionId) {
        let server = self.connection(id).server;
        if !self.nodes[server].up {
            self.connection(id).to_server.clear();
            self.break_connection(id, false);
            return;
        }

        self.run_node_timers(server);

        let connection = self.connection(id);
        if connection.blocked.is_none() {
            self.execute_next_message(id, server);
            self.run_node_timers(server);
        } else if matches!(connection.to_server.back(), Some(ToServer::Close)) {
            // A server notices the disconnect of a blocked client, and drops its unread requests.
            connection.to_server.clear();
            self.disconnect(id, server);
            self.run_node_timers(server);
        }
    }

    fn execute_next_message(&mut self, id: ConnectionId, server: usize) {
        match self.connection(id).to_server.pop_front() {
            Some(ToServer::Connect) => self.send_to_client(id, ToClient::Connected),
            Some(ToServer::Request { request, owner, command }) => {
                match self.execute(id, server, owner, command) {
                    Some(reply) => self.send_to_client(id, ToClient::Reply { request, reply }),
                    None => self.connection(id).blocked = Some(request),
                }
            }
            Some(ToServer::Close) => self.disconnect(id, server),
            None => {}
        }
    }

    /// Returns `None` if the command blocks.
    fn execute(&mut self, id: ConnectionId, server: usize, owner: u64, command: Command) -> Option<Reply> {
        if command.reads_holders && self.denies_info {
            return Some(Reply::Error("NOPERM no permissions"));
        }

        self.nodes[server].run(self.now, owner, id.sender(), command)
    }

    fn disconnect(&mut self, id: ConnectionId, server: usize) {
        self.nodes[server].disconnect(self.now, |sender| sender == id.sender());
    }

    pub(super) fn deliver_to_client(&mut self, id: ConnectionId) {
        let connection = self.connection(id);
        let server = connection.server;
        let message = connection.to_client.pop_front();
        connection.is_established |= matches!(message, Some(ToClient::Connected));

        let listed_servers = &self.clients[id.client].servers;
        let node = listed_servers.iter().position(|listed| *listed == server).expect("the server is listed");
        let identity = self.reveals_identities.then(|| (6379, server.to_string()));

        self.run_client(id.client, |dispatcher| match message {
            Some(ToClient::Connected) => dispatcher.handle_open(id.number, node, identity),
            Some(ToClient::Reply { request, reply }) => {
                dispatcher.router.handle_replies(id.number, request, reply.values());
            }
            Some(ToClient::Close) => dispatcher.router.close(id.number, &Vote::Unreachable("cut".into())),
            None => {}
        });
    }
}
