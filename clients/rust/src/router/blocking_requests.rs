//! Gives a request that blocks its connection one from the [pool](super::pool), so that it holds up no other request.
//!
//! There are two such requests: a wait for a lock without a mailbox, and a request that ends with Redis's `WAIT`.

use std::time::Duration;

use redislock_engine::{Ask, Transmit};

use super::Router;
use super::connections::ConnectionId;
use super::errors::unreachable;
use super::message::RequestId;
use super::request::Request;
use crate::report::Report;

impl Router {
    /// Sends a request over a pooled connection, or lets it wait for one.
    pub(super) fn send_blocking(&mut self, id: RequestId, server: usize) {
        // The coordinator retries it. That succeeds once the renewal is answered, or has been reported as a stray.
        if self.could_overtake_shorter_renewal(id, server) {
            return self.finish(id, Err(unreachable("has not answered a renewal with a shorter TTL")));
        }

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
        request.timer.timeout = request.transmit().and_then(Transmit::timeout).unwrap_or(Duration::MAX);
        request.timer.restart(&mut self.cx);
        request.attach(connection, &mut self.cx);

        // Without a timeout, only the slot map can show that the server has been replaced.
        if request.is_wait() {
            self.servers.refresh_slots_soon(server, &mut self.cx);
        }
    }

    /// Returns whether this request waits for replicas, and its lock has an unanswered renewal with a shorter TTL.
    ///
    /// Suppose that a renewal for 20 seconds is delayed on the shared connection, and a nested hold for 600 passes it. The
    /// holder would rely on 600 seconds, but the renewal would then end the lease after 20.
    fn could_overtake_shorter_renewal(&self, id: RequestId, server: usize) -> bool {
        let request = &self.requests[id];
        // A wait for the lock extends nothing that the holder relies on. Only the request that confirms its grant does.
        if request.is_wait() {
            return false;
        }

        let shared = self.servers[server].shared.id().and_then(|shared| self.cx.connections.get(shared));
        let overdue = shared.into_iter().flat_map(|connection| connection.overdue_renewals.values());
        let pending = self.requests.of_lock(id.group, request.node).filter_map(Request::transmit);

        let mut unanswered = overdue.filter(|renewal| renewal.group() == id.group).chain(pending);
        unanswered
            .any(|other| matches!(other.question().ask, Ask::Renew { ttl, .. } if ttl < request.terms().ttl))
    }

    /// Holds a request back until a connection is free, for at most one node timeout. Without that limit it could
    /// deadlock: all pooled connections may be waiting for a lock that its caller holds.
    fn wait_for_pool(&mut self, id: RequestId) {
        self.cx.reports.push(Report::HeldBack);
        self.requests[id].timer.set_in(self.cx.node_timeout, &mut self.cx);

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
