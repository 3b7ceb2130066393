//! Fails requests that get no reply in time, so that an unresponsive server holds up no caller.
//!
//! Each request has one [timer](super::timer), which first runs for the timeout of one attempt. If the sender can wait out
//! an outage, the timer is then moved to the end of that time before the request fails.
//!
//! A request that fails may still run, so some are not forgotten. They *continue in the background*: the sender gets the
//! failure, but the request stays on its connection, with a new and longer timer.
//!
//! | the request is | when its timer runs out |
//! |---|---|
//! | in a backoff | it is sent again |
//! | on no connection | it fails, and is forgotten |
//! | on the shared connection | the same, but a release, a downgrade or a ping continues in the background |
//! | on a pooled connection | it continues in the background, or the connection is closed if the request could not run |
//! | in the background | its connection counts as dead, and is closed |
//!
//! [`reconnecting`](super::reconnecting) decides what becomes of the requests of a closed connection.

use super::connections::ConnectionId;
use super::errors::{Failure, unreachable};
use super::message::RequestId;
use super::{Event, Router};

impl Router {
    /// Applies the table above to all requests whose timers have run out.
    pub(super) fn run_request_timers(&mut self) {
        let due = self.requests.iter().filter(|request| request.timer.deadline() <= self.cx.now);

        for id in due.map(|request| request.id).collect::<Vec<_>>() {
            // Handling an earlier request may have finished or resent this one.
            if self.requests.get(id).is_some_and(|request| request.timer.deadline() <= self.cx.now) {
                self.handle_deadline(id);
            }
        }
    }

    fn handle_deadline(&mut self, id: RequestId) {
        let request = &mut self.requests[id];
        if request.timer.end_backoff() {
            return self.send_again(id);
        }

        let no_reply = request.timer.failure();
        let shared = self.servers[request.server].shared.id();

        match request.connection() {
            None => self.time_out_without_connection(id, no_reply),
            Some(connection) if request.has_result => self.close(connection, &no_reply),
            Some(connection) if Some(connection) == shared => {
                self.time_out_on_shared(id, connection, no_reply)
            }
            Some(connection) => self.time_out_on_pooled(id, connection, no_reply),
        }
    }

    /// Fails a request that waits for a release, the pool or the mailbox, and says what it has waited for.
    fn time_out_without_connection(&mut self, id: RequestId, no_reply: Failure) {
        let request = &mut self.requests[id];
        if let Some(give_up_at) = request.timer.waits_until(self.cx.now) {
            return request.timer.set(give_up_at, &mut self.cx);
        }

        let why = if self.requests.has_release_of_same_owner(id) {
            unreachable("has not answered a release")
        } else if self.pool.is_in_backlog(id) {
            unreachable("the locker's limit of waits is reached")
        } else {
            no_reply
        };
        self.finish(id, Err(why));
    }

    fn time_out_on_shared(&mut self, id: RequestId, connection: ConnectionId, no_reply: Failure) {
        // The server replies in order. While it works through earlier requests, each reply restarts this one's timeout.
        let request = &mut self.requests[id];
        let restarted = self.servers[request.server].shared.last_progress().after(request.timer.timeout);
        if self.cx.now < restarted {
            return request.timer.set(restarted, &mut self.cx);
        }

        // This sends a ping, and may open a spare connection. The request stays where it is.
        self.investigate_timeout(id);

        let request = &mut self.requests[id];
        if let Some(give_up_at) = request.timer.waits_until(self.cx.now) {
            return request.timer.set(give_up_at, &mut self.cx);
        }

        if let Some(renewal) = request.sent_renewal() {
            self.cx.connections.overdue_renewals(connection).insert(id, renewal);
        }

        // A release or a downgrade must still reach the server. A ping stays so that its timer can close a dead connection.
        if request.is_release_or_downgrade() || (request.is_ping() && request.was_sent()) {
            self.fail_and_continue(id, no_reply);
        } else {
            self.finish(id, Err(no_reply));
        }
    }

    /// Handles a request that blocks a connection of its own, or the release that was sent behind it to undo it.
    fn time_out_on_pooled(&mut self, id: RequestId, connection: ConnectionId, no_reply: Failure) {
        let request = &self.requests[id];
        let has_not_opened = !request.was_sent();
        let is_behind_blocked_command = request.is_release();

        if has_not_opened || is_behind_blocked_command {
            // `close` ends the blocked command. It forgets an unsent request, and resends a release on the shared connection.
            self.report_result(id, Err(no_reply.clone()));
            self.close(connection, &no_reply);
        } else {
            // Later renewals use other connections, so they can overtake this one while its connection is open.
            self.events.extend(request.sent_renewal().map(Event::Stray));

            // It may still be granted. So it stays on its connection, where its release can follow it.
            self.fail_and_continue(id, no_reply);
        }
    }

    /// If the server is known to refuse connections, the sender gets that error, which says more than a timeout.
    fn fail_and_continue(&mut self, id: RequestId, no_reply: Failure) {
        let server = &self.servers[self.requests[id].server];
        let why = server.shared.connect_error().unwrap_or(no_reply);
        self.continue_in_background(id, why);
    }
}
