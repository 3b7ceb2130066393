//! Gives each blocking request a connection of its own, so that it does not hold up the shared one.
//!
//! A request blocks if it waits for replicas, or waits for a lock and can't use a mailbox. The number of busy connections
//! is limited, so that one client can't use up the server's. Further requests wait in a backlog.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::connections::{ConnectionId, Peer, Role};
use super::context::Context;
use super::message::RequestId;

/// How many idle connections to a server are kept for later waits for replicas.
const MAX_IDLE: usize = 16;

#[derive(Default)]
pub(super) struct Pool {
    /// The number of connections, busy or idle.
    size: usize,
    max_busy: usize,
    /// By server.
    idle: FxHashMap<usize, Vec<ConnectionId>>,
    /// The requests that wait for a connection. Some may have finished in the meantime.
    backlog: VecDeque<RequestId>,
}

impl Pool {
    pub(super) fn new(max_busy: usize) -> Self {
        Self { max_busy, ..Self::default() }
    }

    /// An idle connection or a new one; `None` if too many are busy.
    pub(super) fn check_out(
        &mut self,
        peer: &Peer,
        carries_votes: bool,
        cx: &mut Context,
    ) -> Option<ConnectionId> {
        if !self.has_room() {
            return None;
        }
        if let Some(idle) = self.idle.get_mut(&peer.server).and_then(Vec::pop) {
            return Some(idle);
        }

        self.size += 1;
        Some(cx.connections.open(peer, Role::Pooled { carries_votes }, Duration::ZERO))
    }

    /// Takes back a connection that has no request. It is kept only if it `carries_votes`: its server was identified,
    /// so it can serve any later request.
    pub(super) fn check_in(&mut self, id: ConnectionId, cx: &mut Context) {
        let Some(connection) = cx.connections.get(id) else { return };
        let Role::Pooled { carries_votes } = connection.role else { return };

        let idle = self.idle.entry(connection.server).or_default();
        if carries_votes && idle.len() < MAX_IDLE {
            idle.push(id);
        } else {
            self.size -= 1;
            cx.connections.close(id);
        }
    }

    pub(super) fn closed(&mut self, server: usize, id: ConnectionId) {
        self.size -= 1;
        self.idle.entry(server).or_default().retain(|other| *other != id);
    }

    pub(super) fn close_idle(&mut self, server: usize, cx: &mut Context) {
        for id in self.idle.remove(&server).unwrap_or_default() {
            self.size -= 1;
            cx.connections.close(id);
        }
    }

    /// Adds a request. It also drops finished ones from the front, or the backlog would grow while the pool stays full.
    pub(super) fn add_to_backlog(&mut self, request: RequestId, is_finished: impl Fn(RequestId) -> bool) {
        while self.backlog.front().is_some_and(|first| is_finished(*first)) {
            self.backlog.pop_front();
        }
        self.backlog.push_back(request);
    }

    pub(super) fn is_in_backlog(&self, request: RequestId) -> bool {
        self.backlog.contains(&request)
    }

    /// The next request for which there is room.
    pub(super) fn pop_backlog(&mut self) -> Option<RequestId> {
        if self.has_room() { self.backlog.pop_front() } else { None }
    }

    fn has_room(&self) -> bool {
        let idle: usize = self.idle.values().map(Vec::len).sum();
        self.size - idle < self.max_busy
    }
}
