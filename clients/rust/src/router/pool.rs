//! A connection for each request that blocks: one that waits for replicas, or waits for a lock and can't use a mailbox.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::connections::{ConnectionId, Peer, Role};
use super::context::Context;
use super::message::RequestId;

/// How many idle connections to a server are kept for later waits for replicas.
const MOST_IDLE: usize = 16;

#[derive(Default)]
pub(super) struct Pool {
    size: usize,
    most_busy: usize,
    /// By server.
    idle: FxHashMap<usize, Vec<ConnectionId>>,
    /// The requests that wait for a connection. Some may be over.
    backlog: VecDeque<RequestId>,
}

impl Pool {
    pub(super) fn new(most_busy: usize) -> Self {
        Self { most_busy, ..Self::default() }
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

    /// Takes back a connection that has no request.
    pub(super) fn check_in(&mut self, id: ConnectionId, cx: &mut Context) {
        let Some(connection) = cx.connections.get(id) else { return };
        let Role::Pooled { carries_votes } = connection.role else { return };

        let idle = self.idle.entry(connection.server).or_default();
        if carries_votes && idle.len() < MOST_IDLE {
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

    pub(super) fn add_to_backlog(&mut self, request: RequestId, is_over: impl Fn(RequestId) -> bool) {
        while self.backlog.front().is_some_and(|first| is_over(*first)) {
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
        self.size - idle < self.most_busy
    }
}
