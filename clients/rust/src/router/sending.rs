//! Routing: which server gets a request, and over which connection.
//!
//! [`Router::route`] chooses among these ways:
//!
//! | request | way |
//! |---|---|
//! | waits for a lock | the shared connection, with the server's mailbox; without a mailbox, a pooled connection |
//! | waits for replicas | a pooled connection, because `WAIT` blocks it |
//! | any other | the shared connection |
//!
//! Releases are special, because a lost one blocks the lock until its lease expires. So they are queued even for an
//! unreachable server. [The router's rules](super#the-order-of-commands) keep them in order with other requests.

use std::time::Duration;

use redis::Value;
use redislock_engine::{Ask, Moment, Question, Transmit, Via, Vote};

use super::connections::ConnectionId;
use super::mailbox::CONFIRMATION;
use super::message::{Payload, RequestId};
use super::request::Request;
use super::{Router, bursts, unreachable};
use crate::report::Report;

impl Router {
    /// Sends a request of a lock, or answers it at once if the server need not be asked.
    pub(crate) fn submit(&mut self, transmit: Transmit) {
        let Question { node, ask, limit, ref terms, .. } = *transmit.question();
        let is_needless = match ask {
            Ask::Release => {
                let is_needless = self.undoes_only_an_unsent_request(&transmit);
                self.withdraw_requests_before(&transmit);
                is_needless
            }
            // Any recent reply shows that the server is up, so many locks need only one ping.
            Ask::Ping => self.servers.of_lock(node, terms).shared.was_heard_within(limit, self.cx.now),
            _ => false,
        };

        let id = self.register(node, Payload::Lock(transmit));
        if is_needless {
            self.finish(id, Ok(vec![Value::Int(0)]));
        } else {
            self.route(id);
        }
    }

    /// Sends the application's own commands, at most once. In an outage they wait for the node until `retry_until`.
    pub(crate) fn submit_commands(
        &mut self,
        node: usize,
        commands: Payload,
        retry_until: Option<Moment>,
    ) -> RequestId {
        let id = self.register(node, commands);
        if let Some(retry_until) = retry_until {
            self.requests[id].question.retry_until = retry_until;
        }

        self.route(id);
        id
    }

    /// The caller is gone, so commands that still wait for a connection must not be sent later.
    pub(crate) fn withdraw_commands(&mut self, id: RequestId) {
        if self.requests.get(id).is_some_and(|request| request.sent() == 0) {
            self.finish(id, Err(unreachable("was withdrawn")));
        }
    }

    /// Sends one of the router's own requests, such as a ping, to this server.
    pub(super) fn ask_server(&mut self, server: usize, payload: Payload) {
        let id = self.register(self.servers[server].peer.node, payload);
        self.requests[id].target = Some(server);
        self.route(id);
    }

    fn register(&mut self, node: usize, payload: Payload) -> RequestId {
        self.requests.insert(Request::new(node, payload, &mut self.cx))
    }

    /// Whether the only request that this release could undo was never written to a connection.
    fn undoes_only_an_unsent_request(&self, release: &Transmit) -> bool {
        let Question { node, undoes, .. } = *release.question();
        let mut requests = self.requests.of_lock(release.group(), node);

        requests.any(|request| Some(request.question.serial) == undoes && request.sent() == 0)
    }

    /// Withdraws the lock's requests that this release ends or could overtake.
    ///
    /// A request that was written to a pooled connection may still be granted, so a copy of the release follows it there.
    fn withdraw_requests_before(&mut self, release: &Transmit) {
        let Question { node, ref terms, .. } = *release.question();
        let shared = self.servers.of_lock(node, terms).shared.id();

        let must_be_withdrawn = |request: &&Request| match request.question.ask {
            Ask::Release | Ask::Downgrade => false,
            // The outer holds still need their renewal.
            Ask::Renew { .. } if terms.is_nested() => false,
            Ask::Queue { .. } => true,
            // The server runs the shared connection's commands in order, so one that was written there can stay. But a
            // request that names a mailbox may be sent again, or be answered over the mailbox's connection.
            _ => request.sent() == 0 || request.connection() != shared || request.message.via.is_some(),
        };
        let withdrawn = self.requests.of_lock(release.group(), node).filter(must_be_withdrawn);

        for id in withdrawn.map(|request| request.id).collect::<Vec<_>>() {
            // Finishing one request can finish others.
            let Some(request) = self.requests.get(id) else { continue };
            let pooled_connection = request.connection().filter(|connection| Some(*connection) != shared);
            let was_sent = request.sent() > 0;

            self.finish(id, Err(unreachable("was withdrawn")));

            match pooled_connection {
                Some(connection) if was_sent => {
                    let copy = self.register(node, Payload::Lock(release.clone()));
                    self.requests[copy].attach(connection, &mut self.cx);
                }
                Some(connection) => self.return_to_pool(connection),
                None => {}
            }
        }
    }

    /// Sends a request, holds it back, or fails it at once.
    pub(super) fn route(&mut self, id: RequestId) {
        let Some(server) = self.choose_server(id) else { return };
        let Question { ask, ref terms, .. } = self.requests[id].question;

        let waits_for_lock = matches!(ask, Ask::Queue { .. });
        let may_block = waits_for_lock || terms.replicas_for(ask).is_some();
        let can_use_mailbox = self.servers[server].mailbox.takes(terms, self.cx.now);

        // A request that may block goes on in an outage, since it may get a connection of its own.
        if !may_block && let Some(why) = self.servers[server].shared.failure(&self.cx) {
            return self.route_in_outage(id, server, why);
        }

        // An unanswered release of this owner could arrive after the request, and end its grant unnoticed.
        let must_follow_releases = !is_release(ask) && ask != Ask::Ping;
        if must_follow_releases && self.requests.hold_back(id) {
            return;
        }

        match ask {
            _ if waits_for_lock && can_use_mailbox => self.send_via_mailbox(id, server),
            _ if may_block => self.send_blocking(id, server),
            // With a proposed token, LOCK.FENCE follows at once, and would block the connection in the request's place.
            Ask::Take { propose } => self.send_acquire(id, server, can_use_mailbox && propose.is_none()),
            _ => self.send_shared(id, server),
        }
    }

    /// Returns the server for a request. `None` means that the request has ended, or waits for a cluster's first slot map.
    fn choose_server(&mut self, id: RequestId) -> Option<usize> {
        let request = self.requests.get_mut(id)?;
        let node = request.question.node;

        let table = self.servers.table(node).filter(|_| request.target.is_none());
        if let Some(requests_held_back) = table.and_then(|table| table.hold_back(id)) {
            if requests_held_back == 1 {
                self.ask_server(node, Payload::ReadSlots);
            }
            return None;
        }

        request.server = self.servers.server_for(request);
        Some(request.server)
    }

    /// Handles a request for a server that is known to be unreachable, and looks for another way to reach it.
    fn route_in_outage(&mut self, id: RequestId, server: usize, why: Vote) {
        let request = &self.requests[id];
        let question = &request.question;
        self.servers.suspect_failover(server, &mut self.cx);
        self.servers[server].shared.open_spare(question, self.has_sessions, question.limit / 4, &mut self.cx);

        if is_release(question.ask) {
            self.queue_release_in_outage(id, server, why);
        } else if request.outlasts(&why, self.cx.now) {
            self.retry_later(id);
        } else {
            self.finish(id, Err(why));
        }
    }

    /// Queues a release on the shared connection, so that the server gets it when it is back.
    fn queue_release_in_outage(&mut self, id: RequestId, server: usize, why: Vote) {
        let request = &self.requests[id];
        let question = &request.question;
        let cannot_connect = self.servers[server].shared.connect_error().is_some();

        // A node that was never reached has granted nothing, unless the lock was taken over from another process.
        let may_have_lease = self.was_reached[question.node] || question.terms.takes_over;
        if cannot_connect && !may_have_lease {
            return self.finish(id, Err(why));
        }

        // If the sender can't wait, it gets the error now, and the release stays queued.
        if cannot_connect && !request.outlasts(&why, self.cx.now) {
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
    /// With the setting `replicas`, each one blocks the shared connection for a round trip to the replicas. [`bursts`]
    /// explains how many of them avoid that.
    fn send_acquire(&mut self, id: RequestId, server: usize, can_use_mailbox: bool) {
        let request = &mut self.requests[id];

        if request.question.terms.session {
            if !self.servers[server].window.enter(id) {
                // It gets its deadline when it is sent. That will happen, because the requests before it have theirs.
                return request.set_deadline(Moment::NEVER, &mut self.cx);
            }
        } else if can_use_mailbox && self.servers[server].mailbox.has_confirmations() {
            request.allow(request.question.limit + CONFIRMATION, &mut self.cx);
            return self.send_via_mailbox(id, server);
        } else if can_use_mailbox && self.servers[server].shared.unanswered(&self.cx) >= bursts::FEW {
            // Only a server that would wait for replicas looks at the mailbox, so `NOMAILBOX` reveals that setting.
            request.message.via = Some(Via { mailbox: bursts::UNKNOWN_MAILBOX.into(), number: id.number });
        }

        self.send_shared(id, server);
    }

    /// Sends a request over a pooled connection, or lets it wait for one.
    fn send_blocking(&mut self, id: RequestId, server: usize) {
        let request = &mut self.requests[id];
        // A wait for replicas has a timeout, and its reply is a vote. A wait for the lock has neither.
        let timeout = request.transmit().and_then(Transmit::timeout);

        let Some(connection) =
            self.pool.check_out(&self.servers[server].peer, timeout.is_some(), &mut self.cx)
        else {
            // It must not wait for ever: all pooled connections may be waiting for a lock that this caller holds.
            self.cx.reports.push(Report::HeldBack);
            request.allow(self.cx.node_timeout, &mut self.cx);
            return self.pool.add_to_backlog(id, |other| self.requests.get(other).is_none());
        };

        request.question.limit = timeout.unwrap_or(Duration::MAX);
        request.allow(request.question.limit, &mut self.cx);
        request.attach(connection, &mut self.cx);

        // A wait without a timeout would not notice that its server has been replaced.
        if timeout.is_none() {
            self.servers.suspect_failover(server, &mut self.cx);
        }
    }

    /// Routes a request that is on no connection, and gives it its full time.
    pub(super) fn send_again(&mut self, id: RequestId) {
        let Some(request) = self.requests.get_mut(id) else { return };
        request.message.via = None;
        request.allow(request.question.limit, &mut self.cx);
        self.route(id);
    }

    /// Routes a request again after a short, random pause.
    pub(super) fn retry_later(&mut self, id: RequestId) {
        self.requests[id].pause(&mut self.cx);
        self.servers.suspect_failover(self.requests[id].server, &mut self.cx);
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

/// A downgrade counts as a release here: it gives up the exclusive mode, and is also repeated until it is answered.
fn is_release(ask: Ask) -> bool {
    ask.gives_back()
}
