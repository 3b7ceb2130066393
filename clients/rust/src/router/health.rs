//! Finds another way to a server that has stopped replying, so that later requests don't time out, too.
//!
//! A timeout has three possible causes, which look alike. The router tests for all of them at once:
//!
//! | cause | test |
//! |---|---|
//! | the server has only stalled | a ping, whose reply ends the suspicion |
//! | this connection is dead | a *spare* connection, which takes over if it opens while the first one stays silent |
//! | a cluster has failed over | reading its slots again |

use std::time::Duration;

use super::Router;
use super::errors::unreachable;
use super::message::{Payload, RequestId};

impl Router {
    /// Starts the three tests, because this request has timed out on the shared connection.
    pub(super) fn investigate_timeout(&mut self, id: RequestId) {
        let server = self.requests[id].server;

        // One ping is enough. Send it before the timeout is recorded, since new requests may fail at once after that.
        let is_first_timeout = !self.servers[server].shared.is_silent();
        if is_first_timeout {
            self.submit_internal(server, Payload::Ping);
        }

        let request = &self.requests[id];
        let shared = &mut self.servers[server].shared;
        shared.note_timeout(request);

        let no_delay = Duration::ZERO;
        shared.open_spare(request, self.has_sessions, no_delay, &mut self.cx);
        self.servers.refresh_slots_soon(server, &mut self.cx);
    }

    /// Replaces the connections that have stayed silent, and reads the slot tables that are due.
    pub(super) fn run_server_timers(&mut self) {
        for server in 0..self.servers.servers().len() {
            self.switch_to_spare_if_due(server);

            let updates = self.servers[server].mailbox.check_deadline(&mut self.cx);
            self.apply_mailbox_updates(server, updates);
        }

        for node in 0..self.servers.nodes() {
            if let Some(server) = self.servers.begin_refresh(node, &mut self.cx) {
                self.submit_internal(server, Payload::ReadSlots);
            }
        }
    }

    fn switch_to_spare_if_due(&mut self, server: usize) {
        let Some(silent) = self.servers[server].shared.replace_if_silent(&mut self.cx) else { return };
        let why = unreachable("its connection went silent");
        self.close(silent, &why);

        // The connections of blocked requests are probably dead, too. They may have no timeout that would show it.
        for blocked in self.cx.connections.blocked_at(server) {
            self.close(blocked, &why);
        }
    }
}
