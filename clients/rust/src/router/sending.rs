//! Chooses the server and the connection for a request, so that one that blocks does not hold up the others.
//!
//! [`Router::route`] chooses among these ways:
//!
//! | request | way |
//! |---|---|
//! | waits for a lock | the shared connection, with the server's mailbox; without a mailbox, a pooled connection |
//! | has the client's option to wait for replicas | a pooled connection, because `WAIT` blocks it |
//! | acquires without waiting | the shared connection; in a burst, with the mailbox or throttled |
//! | any other | the shared connection |
//!
//! The third row is for a server with the setting `replicas`, which is not the client's option of the second row. Such a
//! server blocks a connection until each grant is confirmed, so [a burst](super::bursts) would delay renewals.
//!
//! A request arrives here with a deadline for one round trip. A way on which the reply takes longer sets a later one.
//!
//! Releases are special, because a lost one blocks the lock until its lease expires. So they are queued even for an
//! unreachable server. [The router's rules](super#the-order-of-commands) keep them in order with other requests.

use redislock_engine::{Ask, Moment, Via};

use super::Router;
use super::bursts::{BURST_SIZE, DUMMY_MAILBOX, REPLICA_TIMEOUT};
use super::errors::Failure;
use super::message::{Payload, RequestId};

/// In an outage, a spare connection opens after the request's timeout divided by this. Without a delay, each failing
/// request would cause an attempt to connect.
const SPARE_DELAY_DIVISOR: u32 = 4;

impl Router {
    /// Sends a request, holds it back, or fails it at once.
    pub(super) fn route(&mut self, id: RequestId) {
        let Some(server) = self.choose_server(id) else { return };
        let request = &self.requests[id];
        let operation = request.operation();
        let is_session = request.terms().session;

        let may_block = request.is_wait() || request.terms().replicas_for(operation).is_some();
        let can_use_mailbox = self.servers[server].mailbox.accepts(request.terms(), self.cx.now);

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
            Ask::Take { .. } if is_session => self.send_session_acquire(id, server),
            // A request that proposes a token also has a LOCK.FENCE, which would block in spite of the mailbox.
            Ask::Take { propose: None } if can_use_mailbox => self.send_acquire(id, server),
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

        let delay = request.timer.usual_timeout(&self.cx) / SPARE_DELAY_DIVISOR;
        self.servers[server].shared.open_spare(request, self.has_sessions, delay, &mut self.cx);

        if request.is_release_or_downgrade() {
            self.queue_release_in_outage(id, server, why);
        } else if request.timer.may_retry(&why, self.cx.now) {
            self.retry_later(id);
        } else {
            self.write_renewal_in_outage(id, server);
            self.finish(id, Err(why));
        }
    }

    /// Writes a background renewal to a silent connection although it fails at once, because its late reply counts.
    ///
    /// A server that runs one slow command after another answers only what is waiting for it in between. A retry would
    /// rarely hit that moment. One such renewal for each lock is enough.
    fn write_renewal_in_outage(&mut self, id: RequestId, server: usize) {
        let Some(renewal) = self.requests[id].transmit().filter(|it| it.counts_if_late()) else { return };
        let Some(shared) = self.servers[server].shared.id() else { return };
        let Some(connection) = self.cx.connections.get(shared).filter(|it| it.is_open) else { return };

        let mut overdue = connection.overdue_renewals.range(RequestId::range_of(id.group));
        let is_needless = overdue.any(|(_, earlier)| earlier.counts_if_late());
        if is_needless || self.requests.has_release_of_same_owner(id) {
            return;
        }

        self.cx.connections.overdue_renewals(shared).insert(id, renewal.clone());
        self.requests[id].attach(shared, &mut self.cx);
    }

    /// Queues a release on the shared connection, so that the server gets it when it is back.
    fn queue_release_in_outage(&mut self, id: RequestId, server: usize, why: Failure) {
        let request = &self.requests[id];
        let cannot_connect = self.servers[server].shared.connect_error().is_some();

        // A node that was never reached has granted nothing, unless the lock was taken over from another process.
        let may_have_lease = self.was_reached[request.node] || request.terms().takes_over;
        if cannot_connect && !may_have_lease {
            return self.finish(id, Err(why));
        }

        // If the sender can't wait, it gets the error now, and the release stays queued.
        if cannot_connect && !request.timer.may_retry(&why, self.cx.now) {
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

    /// Sends a non-blocking acquire of a `SESSION` lock. It can't use the mailbox, so only a limited number are in flight
    /// at once, on any server.
    fn send_session_acquire(&mut self, id: RequestId, server: usize) {
        let has_room = self.servers[server].session_window.enter(id);

        if has_room {
            self.send_shared(id, server);
        } else {
            // It gets a new deadline when its turn comes.
            self.requests[id].timer.set(Moment::NEVER, &mut self.cx);
        }
    }

    /// Sends a non-blocking acquire that can use the mailbox. It does so only if the server has the setting `replicas`.
    fn send_acquire(&mut self, id: RequestId, server: usize) {
        let request = &mut self.requests[id];
        let state = &mut self.servers[server];

        if state.mailbox.server_waits_for_replicas() {
            // The server's own wait comes on top of the round trip.
            request.timer.set_in(request.timer.timeout + REPLICA_TIMEOUT, &mut self.cx);
            return self.send_via_mailbox(id, server);
        }

        // We may just not know of the setting yet, which matters only in a burst. A server without it ignores the dummy.
        // A server with it rejects the request, which is then routed again, and takes the branch above.
        if state.shared.unanswered(&self.cx) >= BURST_SIZE {
            request.message.via = Some(Via { mailbox: DUMMY_MAILBOX.into(), number: id.number });
        }
        self.send_shared(id, server);
    }

    /// Routes a request that is on no connection, and gives it its full time.
    pub(super) fn send_again(&mut self, id: RequestId) {
        let Some(request) = self.requests.get_mut(id) else { return };
        request.message.via = None;
        request.timer.restart(&mut self.cx);
        self.route(id);
    }

    /// Routes a request again after a short, random delay.
    pub(super) fn retry_later(&mut self, id: RequestId) {
        let request = &mut self.requests[id];
        request.forget_route(&mut self.cx);
        request.redirects.reset_count();
        request.timer.begin_backoff(&mut self.cx);

        self.servers.refresh_slots_soon(request.server, &mut self.cx);
    }
}
