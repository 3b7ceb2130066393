//! Chooses the server and the connection for a request, so that one that blocks does not hold up the others.
//!
//! [`Router::route`] chooses among these ways:
//!
//! | request | way |
//! |---|---|
//! | waits for a lock | the shared connection, with the server's mailbox; without a mailbox, a pooled connection |
//! | has the client's option to wait for replicas | a pooled connection, because `WAIT` blocks it |
//! | acquires without waiting | the shared connection, in one of the ways of [`Router::send_acquire`] |
//! | any other | the shared connection |
//!
//! Releases are special, because a lost one blocks the lock until its lease expires. So they are queued even for an
//! unreachable server. [The router's rules](super#the-order-of-commands) keep them in order with other requests.

use std::time::Duration;

use redislock_engine::{Ask, Moment, Transmit, Via};

use super::Router;
use super::bursts::{BURST_SIZE, DUMMY_MAILBOX, REPLICA_TIMEOUT};
use super::connections::ConnectionId;
use super::errors::Failure;
use super::message::{Payload, RequestId};
use crate::report::Report;

/// In an outage, a spare connection opens after the request's timeout divided by this. Without a delay, each failing
/// request would cause an attempt to connect.
const SPARE_DELAY_DIVISOR: u32 = 4;

impl Router {
    /// Sends a request, holds it back, or fails it at once.
    pub(super) fn route(&mut self, id: RequestId) {
        let Some(server) = self.choose_server(id) else { return };
        let request = &self.requests[id];
        let operation = request.operation;

        let may_block = request.is_wait() || request.terms.replicas_for(operation).is_some();
        let can_use_mailbox = self.servers[server].mailbox.accepts(&request.terms, self.cx.now);

        // A request that may block goes on in an outage, since it may get a connection of its own.
        if !may_block && let Some(why) = self.servers[server].shared.failure(&self.cx) {
            return self.route_in_outage(id, server, why);
        }

        // An unanswered release of this owner could arrive after the request, and end its grant unnoticed.
        let must_follow_releases = !request.is_release_or_downgrade() && !request.is_ping();
        if must_follow_releases && self.requests.hold_back_if_release_pending(id) {
            return;
        }

        match operation {
            Ask::Queue { .. } if can_use_mailbox => self.send_via_mailbox(id, server),
            _ if may_block => self.send_blocking(id, server),
            // A mailbox does not help a request that proposes a token, because its LOCK.FENCE would block instead.
            Ask::Take { propose } => self.send_acquire(id, server, can_use_mailbox && propose.is_none()),
            _ => self.send_shared(id, server),
        }
    }

    /// Returns the server for a request. `None` means that the request has ended, or waits for a cluster's first slot map.
    fn choose_server(&mut self, id: RequestId) -> Option<usize> {
        let request = self.requests.get_mut(id)?;
        let node = request.node;

        if request.target.is_none()
            && let Some(table) = self.servers.slot_table(node)
            && !table.has_been_read()
        {
            let is_first = table.hold_back(id);
            if is_first {
                self.submit_internal(node, Payload::ReadSlots);
            }
            return None;
        }

        request.server = self.servers.server_for(request);
        Some(request.server)
    }

    /// Handles a request for a server that is known to be unreachable, and looks for another way to reach it.
    fn route_in_outage(&mut self, id: RequestId, server: usize, why: Failure) {
        let request = &self.requests[id];
        self.servers.refresh_slots_soon(server, &mut self.cx);

        let delay = request.timeout / SPARE_DELAY_DIVISOR;
        self.servers[server].shared.open_spare(request, self.has_sessions, delay, &mut self.cx);

        if request.is_release_or_downgrade() {
            self.queue_release_in_outage(id, server, why);
        } else if request.may_retry(&why, self.cx.now) {
            self.retry_later(id);
        } else {
            self.finish(id, Err(why));
        }
    }

    /// Queues a release on the shared connection, so that the server gets it when it is back.
    fn queue_release_in_outage(&mut self, id: RequestId, server: usize, why: Failure) {
        let request = &self.requests[id];
        let cannot_connect = self.servers[server].shared.connect_error().is_some();

        // A node that was never reached has granted nothing, unless the lock was taken over from another process.
        let may_have_lease = self.was_reached[request.node] || request.terms.takes_over;
        if cannot_connect && !may_have_lease {
            return self.finish(id, Err(why));
        }

        // If the sender can't wait, it gets the error now, and the release stays queued.
        if cannot_connect && !request.may_retry(&why, self.cx.now) {
            self.continue_in_background(id, why);
        }
        self.send_shared(id, server);
    }

    fn send_shared(&mut self, id: RequestId, server: usize) {
        let connection = self.servers[server].shared.get_or_open(&mut self.cx);
        self.requests[id].attach(connection, &mut self.cx);
    }

    /// Sends a request whose outcome comes through the mailbox. If that does not exist yet, the request waits for it.
    pub(super) fn send_via_mailbox(&mut self, id: RequestId, server: usize) {
        if let Some(via) = self.servers[server].mailbox.add(id, &mut self.cx) {
            self.requests[id].message.via = Some(via);
            self.send_shared(id, server);
        }
    }

    /// Sends a request for a lock that does not wait in a queue.
    ///
    /// If the server has the setting `replicas`, each one would block the shared connection until the replicas have
    /// acknowledged it. So many such requests use the mailbox, or are throttled if they can't
    /// ([`bursts`](super::bursts)).
    fn send_acquire(&mut self, id: RequestId, server: usize, can_use_mailbox: bool) {
        let request = &mut self.requests[id];

        let state = &mut self.servers[server];

        // A session lock can't use the mailbox, so it is throttled. It gets its deadline when its turn comes.
        if request.terms.session {
            let has_room = state.session_window.enter(id);
            return if has_room {
                self.send_shared(id, server)
            } else {
                request.set_deadline(Moment::NEVER, &mut self.cx)
            };
        }

        // We know that the server has the setting.
        if can_use_mailbox && state.mailbox.server_waits_for_replicas() {
            request.set_deadline_in(request.timeout + REPLICA_TIMEOUT, &mut self.cx);
            return self.send_via_mailbox(id, server);
        }

        // In a burst we find out. Only a server with the setting looks at the mailbox, and rejects one that does not exist.
        if can_use_mailbox && state.shared.unanswered(&self.cx) >= BURST_SIZE {
            request.message.via = Some(Via { mailbox: DUMMY_MAILBOX.into(), number: id.number });
        }
        self.send_shared(id, server);
    }

    /// Sends a request over a pooled connection, or lets it wait for one.
    fn send_blocking(&mut self, id: RequestId, server: usize) {
        let request = &mut self.requests[id];
        // The reply after a wait for replicas is a vote, so its connection must identify the server. After a wait for the
        // lock, the vote comes from a renewal on the shared connection.
        let carries_votes = !request.is_wait();
        let peer = &self.servers[server].peer;

        let Some(connection) = self.pool.check_out(peer, carries_votes, &mut self.cx) else {
            // It must not wait for ever: all pooled connections may be waiting for a lock that this caller holds.
            self.cx.reports.push(Report::HeldBack);
            request.set_deadline_in(self.cx.node_timeout, &mut self.cx);
            return self.pool.add_to_backlog(id, |other| self.requests.get(other).is_none());
        };

        request.timeout = request.transmit().and_then(Transmit::timeout).unwrap_or(Duration::MAX);
        request.set_deadline_in(request.timeout, &mut self.cx);
        request.attach(connection, &mut self.cx);

        // A wait for the lock has no timeout here, so it would not notice that its server has been replaced.
        if request.is_wait() {
            self.servers.refresh_slots_soon(server, &mut self.cx);
        }
    }

    /// Routes a request that is on no connection, and gives it its full time.
    pub(super) fn send_again(&mut self, id: RequestId) {
        let Some(request) = self.requests.get_mut(id) else { return };
        request.message.via = None;
        request.set_deadline_in(request.timeout, &mut self.cx);
        self.route(id);
    }

    /// Routes a request again after a short, random delay.
    pub(super) fn retry_later(&mut self, id: RequestId) {
        self.requests[id].back_off(&mut self.cx);
        self.servers.refresh_slots_soon(self.requests[id].server, &mut self.cx);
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
