//! Tells the locks when a connection opens or closes, because both can put a lease at risk.
//!
//! A new connection may lead to a server that has restarted without its data. A closed connection ends the *sessions*,
//! which are the leases that are bound to it.

use super::Coordinator;
use crate::context::RoundTrip;
use crate::lock::{Input, Lock};
use crate::time::Moment;
use crate::votes::Vote;

/// # Connections
impl Coordinator {
    /// Takes note of a new connection to a node. Call it before any reply from that connection is passed in.
    ///
    /// `identity` is `tcp_port` and `run_id` from `INFO server`. All clients sort the nodes by it, and so wait in the same
    /// queue. The node may have restarted, so holders check their leases soon.
    ///
    /// # Errors
    /// If another node is the same server. This node's grants don't count then.
    pub fn handle_connect(
        &mut self,
        node: usize,
        identity: Option<(u16, String)>,
        now: Moment,
    ) -> Result<(), Vote> {
        self.set_time(now);
        self.identify(node, identity)?;

        // Holders renew soon, to take the lock again at this node if it has lost their leases. That needs a majority of
        // other nodes, so it can't help with a single one.
        if self.nodes.len() > 1 {
            for lock in self.locks_where(Lock::is_held) {
                self.step(lock, Input::Connected(node));
            }
        }
        Ok(())
    }
}

/// For `redislock-client`, which has sessions, failovers, and several connections to a node.
#[doc(hidden)]
impl Coordinator {
    /// Like `handle_connect`, for an additional connection to a node. Holders don't check their leases.
    pub fn identify(&mut self, node: usize, identity: Option<(u16, String)>) -> Result<(), Vote> {
        let Some(identity) = identity else { return Ok(()) };
        let result = self.cx.identify(node, identity);
        // A server that is listed twice would vote twice. While this error is set, it replaces the node's grants.
        self.nodes[node].set_duplicate_error(result.clone().err());
        result
    }

    /// Reports that the connection to which sessions are bound has closed.
    pub fn handle_disconnect(&mut self, node: usize, now: Moment) {
        self.set_time(now);
        // Serials only rise, so this one marks all questions so far as belonging to the closed connection. A late grant
        // of a session to one of them must not count: the server ends that lease with the connection.
        self.nodes[node].note_disconnect(self.cx.next_id());
        for lock in self.sessions.clone() {
            self.step(lock, Input::Disconnected(node));
        }
    }

    /// Reports that the server won't close that connection for being idle before `until`. A session counts as lost
    /// unless the driver keeps this time in the future.
    pub fn set_connected_until(&mut self, node: usize, until: Moment) {
        self.cx.connected_until[node] = until;
    }

    /// Reports the reply to a ping. It also extends the sessions to the time from `set_connected_until`.
    pub fn handle_pong(&mut self, node: usize, sent: Moment, now: Moment) {
        self.set_time(now);
        // With this, an acquisition tells an outage from a network that is too slow for its TTL.
        self.cx.round_trips[node] = RoundTrip { asked: sent, took: now.since(sent) };
        for lock in self.sessions.clone() {
            // Any step makes a session lock compute its end again, from `connected_until`.
            self.step(lock, Input::Time);
        }
    }

    /// Reports that a node has a new primary. It may lack leases, so all holders renew at once.
    pub fn handle_failover(&mut self, now: Moment) {
        self.set_time(now);
        for lock in self.locks_where(Lock::is_held) {
            self.step(lock, Input::Failover);
        }
    }
}
