//! Gives a request that blocks its connection one from the [pool](super::pool), so that it holds up no other request.
//!
//! There are two such requests: a wait for a lock without a mailbox, and a request that ends with Redis's `WAIT`.

use std::time::Duration;

use redislock_engine::Transmit;

use super::Router;
use super::connections::ConnectionId;
use super::message::RequestId;
use crate::report::Report;

impl Router {
    /// Sends a request over a pooled connection, or lets it wait for one.
    pub(super) fn send_blocking(&mut self, id: RequestId, server: usize) {
        let request = &mut self.requests[id];
        let peer = &self.servers[server].peer;

        // Two addresses of one server must not vote twice, so a connection for votes first identifies its server. A wait
        // for the lock needs no such check: its vote comes from a renewal on the shared connection.
        let carries_votes = !request.is_wait();

        let Some(connection) = self.pool.check_out(peer, carries_votes, &mut self.cx) else {
            return self.wait_for_pool(id);
        };

        // The timeout must include the time for which the server blocks, also if the request is sent again. A wait for
        // the lock has none, because the engine ends it.
        request.timeout = request.transmit().and_then(Transmit::timeout).unwrap_or(Duration::MAX);
        request.set_deadline_in(request.timeout, &mut self.cx);
        request.attach(connection, &mut self.cx);

        // Without a timeout, only the slot map can show that the server has been replaced.
        if request.is_wait() {
            self.servers.refresh_slots_soon(server, &mut self.cx);
        }
    }

    /// Holds a request back until a connection is free, for at most one node timeout. Without that limit it could
    /// deadlock: all pooled connections may be waiting for a lock that its caller holds.
    fn wait_for_pool(&mut self, id: RequestId) {
        self.cx.reports.push(Report::HeldBack);
        self.requests[id].set_deadline_in(self.cx.node_timeout, &mut self.cx);

        let is_finished = |other| self.requests.get(other).is_none();
        self.pool.add_to_backlog(id, is_finished);
    }

    pub(super) fn return_to_pool(&mut self, connection: ConnectionId) {
        self.pool.check_in(connection, &mut self.cx);
        self.route_backlog();
    }

    /// Routes the requests that wait for a pooled connection, as far as the pool has room.
    pub(super) fn route_backlog(&mut self) {
        while let Some(id) = self.pool.pop_backlog() {
            self.route(id);
        }
    }
}
