//! Handles connections that open or close, so that no request is forgotten, and none runs twice unless that is safe.
//!
//! When a connection closes, its releases and downgrades are resent. A request that was never written is retried if it has
//! time left. All others fail.

use super::connections::{Connection, ConnectionId, Role};
use super::errors::{Failure, unreachable};
use super::message::RequestId;
use super::shared::{MAX_SILENCE, SharedConnection};
use super::{Event, Router};

impl Router {
    /// Writes the requests that have waited for this connection to open.
    pub(crate) fn handle_open(&mut self, connection: ConnectionId) {
        let Some(&Connection { server, role, .. }) = self.cx.connections.get(connection) else { return };
        let node = self.servers[server].peer.node;
        let is_entry_of_cluster = server == node && self.servers.slot_table(node).is_some();

        self.was_reached[node] = true;
        self.was_primary_reached[node] |= !is_entry_of_cluster;

        let server = &mut self.servers[server];
        match role {
            Role::Shared => server.shared.opened(),
            Role::Spare => server.shared.spare_opened(&mut self.cx),
            Role::MailboxReader => server.mailbox.read(&mut self.cx),
            Role::Pooled { .. } => {}
        }
        for id in self.cx.connections.mark_open(connection) {
            self.requests[id].attach(connection, &mut self.cx);
        }
    }

    /// Whether a connection was ever made to a server that keeps this node's locks.
    pub(crate) fn was_primary_reached(&self, node: usize) -> bool {
        self.was_primary_reached[node]
    }

    /// Closes a connection that has broken, could not be opened, or is no longer needed.
    pub(crate) fn close(&mut self, connection: ConnectionId, why: &Failure) {
        let Some(Connection { server, role, is_open, queue, overdue_renewals }) =
            self.cx.connections.close(connection)
        else {
            return;
        };

        // Written commands may still arrive. The coordinator must know that before it reacts to their failure.
        let mut may_orphan_waiter = false;
        if is_open {
            self.events.extend(overdue_renewals.into_values().map(Event::Stray));

            for request in queue.iter().map(|id| &self.requests[*id]) {
                may_orphan_waiter |= self.may_orphan_waiter(request);
                self.events.extend(request.transmit().cloned().map(Event::Stray));
            }
        }

        match role {
            Role::Shared => self.handle_shared_closed(server, connection, is_open, why),
            Role::Spare => self.servers[server].shared.close_spare(&mut self.cx),
            Role::MailboxReader => {
                let updates = self.servers[server].mailbox.handle_reader_failure(why, &mut self.cx);
                self.apply_mailbox_updates(server, updates);
            }
            Role::Pooled { .. } => self.pool.closed(server, connection),
        }

        for id in queue {
            self.resend_or_fail(id, why);
        }
        // A lost wait or release may have left our waiter in the server's queue. Ending the mailbox removes it.
        if may_orphan_waiter {
            self.replace_mailbox(server);
        }
        self.route_backlog();
    }

    /// Closes all connections to a server that is no longer the primary. New connections find its successor.
    pub(crate) fn abandon(&mut self, server: usize) {
        let connections = self.cx.connections.select(|connection| connection.server == server);
        // Reset these first. `close` resends releases, which must get a new connection instead of an old one.
        self.servers[server].shared = SharedConnection::new(self.servers[server].peer.clone());
        self.replace_mailbox(server);

        for connection in connections {
            self.close(connection, &unreachable("is no longer the primary"));
        }
    }

    fn handle_shared_closed(
        &mut self,
        server: usize,
        connection: ConnectionId,
        was_open: bool,
        why: &Failure,
    ) {
        if was_open {
            self.events.push_back(Event::Disconnected { node: self.servers[server].peer.node });
            self.servers[server].idle_timeout.invalidate();
        }

        // Idle pooled connections may lead to the same dead or demoted server.
        self.pool.close_idle(server, &mut self.cx);
        self.servers[server].shared.closed(connection, was_open, why, &mut self.cx);
        self.servers.refresh_slots_soon(server, &mut self.cx);
    }

    /// Decides what becomes of a request whose connection has closed.
    fn resend_or_fail(&mut self, id: RequestId, why: &Failure) {
        let Some(request) = self.requests.get_mut(id) else { return };
        request.forget_route(&mut self.cx);

        let lease_may_remain = self.cx.now.since(request.timer.created_at) < request.terms().ttl;
        if request.is_release_or_downgrade() && lease_may_remain {
            // The new connection gets the full time to reply.
            if request.has_result {
                request.timer.set_in(MAX_SILENCE, &mut self.cx);
            }
            self.route(id);
        } else if !request.was_sent() && request.timer.may_retry(why, self.cx.now) {
            self.retry_later(id);
        } else {
            self.finish(id, Err(why.clone()));
        }
    }
}
