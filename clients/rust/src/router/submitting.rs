//! Accepts new requests, and withdraws those that are no longer wanted.
//!
//! A release must not overtake its lock's earlier requests: a grant that came after it would belong to nobody, and block
//! the lock until it expires. So a release first withdraws every request that could run after it.

use redis::Value;
use redislock_engine::{Ask, Moment, Transmit};

use super::Router;
use super::errors::unreachable;
use super::message::{Payload, RequestId};
use super::request::Request;

/// The reply for a release or a ping that need not be sent. The coordinator reads it as success.
const SUCCESS: Value = Value::Int(0);

impl Router {
    /// Sends a lock's request, or finishes it at once if the server need not be asked.
    pub(crate) fn submit(&mut self, transmit: Transmit) {
        let node = transmit.node();

        // Decide this first, because it looks at the requests that are withdrawn next.
        let is_needless = self.is_needless(&transmit);
        if transmit.question().ask == Ask::Release {
            self.withdraw_requests_before(&transmit);
        }

        let id = self.register(node, Payload::Lock(transmit));
        if is_needless {
            self.finish(id, Ok(vec![SUCCESS]));
        } else {
            self.route(id);
        }
    }

    /// Sends the application's own commands, at most once. In an outage they wait for the node until `give_up_at`.
    pub(crate) fn submit_commands(
        &mut self,
        node: usize,
        commands: Payload,
        give_up_at: Option<Moment>,
    ) -> RequestId {
        let id = self.register(node, commands);
        self.requests[id].timer.give_up_at = give_up_at;

        self.route(id);
        id
    }

    /// Drops the commands of a caller that is gone, unless they have been sent.
    pub(crate) fn withdraw_commands(&mut self, id: RequestId) {
        if self.requests.get(id).is_some_and(|request| !request.was_sent()) {
            self.finish(id, Err(unreachable("was withdrawn")));
        }
    }

    /// Sends one of the router's own requests, such as a ping, to this server.
    pub(super) fn submit_internal(&mut self, server: usize, payload: Payload) {
        let id = self.register(self.servers[server].peer.node, payload);
        self.requests[id].target = Some(server);
        self.route(id);
    }

    fn register(&mut self, node: usize, payload: Payload) -> RequestId {
        self.requests.insert(Request::new(node, payload, &mut self.cx))
    }

    fn is_needless(&self, transmit: &Transmit) -> bool {
        let question = transmit.question();

        match question.ask {
            // The only request that it could undo was never written to a connection.
            Ask::Release if question.undoes.is_some() => {
                let mut requests = self.requests.of_lock(transmit.group(), question.node);
                requests.any(|request| request.serial() == question.undoes && !request.was_sent())
            }
            // Any recent reply shows that the server is up, so many locks need only one ping.
            Ask::Ping => {
                let server = self.servers.of_lock(question.node, &question.terms);
                let ping_timeout = question.limit;
                server.shared.has_replied_within(ping_timeout, self.cx.now)
            }
            _ => false,
        }
    }

    /// Withdraws the lock's requests that this release ends or could overtake.
    ///
    /// A request that was written to a pooled connection may still be granted, so a copy of the release follows it there.
    fn withdraw_requests_before(&mut self, release: &Transmit) {
        let node = release.node();
        let terms = &release.question().terms;
        let shared = self.servers.of_lock(node, terms).shared.id();

        let must_be_withdrawn = |request: &&Request| match request.operation() {
            // These grant nothing, so they do no harm if they run late.
            Ask::Release | Ask::Downgrade => false,
            // The outer holds still need their renewal.
            Ask::Renew { .. } if terms.is_nested() => false,
            // The release ends the wait in the server. A queued wait has no timeout here, so it must be ended, too.
            Ask::Queue { .. } => true,
            // Its place on the connection proves nothing: after `NOMAILBOX` it may be sent again, behind the release,
            // and after `PENDING` its grant comes later, through the mailbox.
            _ if request.names_mailbox() => true,
            _ => {
                // The server runs the commands of one connection in order.
                let runs_before_release = request.was_sent() && request.connection() == shared;
                !runs_before_release
            }
        };
        let withdrawn = self.requests.of_lock(release.group(), node).filter(must_be_withdrawn);

        for id in withdrawn.map(|request| request.id).collect::<Vec<_>>() {
            // Finishing one request can finish others.
            let Some(request) = self.requests.get(id) else { continue };
            // Read these first, because `finish` forgets the request. It leaves the request's connection open.
            let pooled_connection = request.connection().filter(|connection| Some(*connection) != shared);
            let was_sent = request.was_sent();

            self.finish(id, Err(unreachable("was withdrawn")));

            match pooled_connection {
                // Suppose that the request is delayed, and the release on the shared connection arrives first. That
                // finds nothing, and the request is then granted. A copy behind the request ends that grant.
                Some(connection) if was_sent => {
                    let copy = self.register(node, Payload::Lock(release.clone()));
                    self.requests[copy].attach(connection, &mut self.cx);
                }
                // The connection was still opening, so the server has seen nothing.
                Some(connection) => self.return_to_pool(connection),
                None => {}
            }
        }
    }
}
