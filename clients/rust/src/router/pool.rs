//! A connection of its own for each request that blocks: one that waits for replicas, or one that waits for a lock
//! and can't use a mailbox.

use std::time::Duration;

use redislock_redlock::{Ask, Id, Vote};

use super::{Key, Links, Role};
use crate::engine::context::Context;
use crate::engine::report::Report;

/// How many idle lanes to a server are kept for later waits for replicas.
const IDLE: usize = 16;

impl Links {
    pub(super) fn find_lane(&mut self, key: Key, server: usize, cx: &mut Context) {
        if !self.has_room() {
            return self.join_crowd(key, cx);
        }

        let question = &mut self.request(key).question;
        let replicas = question.terms.replicas_for(question.ask);
        let limit = replicas.map_or(Duration::MAX, |replicas| question.limit.saturating_add(replicas.within));
        question.limit = limit;
        self.set_deadline(key, cx.now.after(limit));

        let lane = self.servers[server].idle_lanes.pop().unwrap_or_else(|| {
            self.lanes += 1;
            // Only a wait for replicas brings a vote over a lane.
            self.open(server, Role::Lane, replicas.is_some(), Duration::ZERO, cx)
        });
        self.enqueue(key, lane);

        if replicas.is_none() {
            // A blocked request gives no sign of life, so only the cluster can tell that its server has failed.
            self.suspect_failover(server, cx);
        }
    }

    pub(super) fn lane_replied(&mut self, lane: Id, ask: Ask, cx: &mut Context) {
        if matches!(ask, Ask::Queue { .. } | Ask::Release) {
            self.close(lane, &Vote::Refused, cx);
        } else {
            self.recycle_lane(lane, cx);
        }
    }

    pub(super) fn lane_ended(&mut self, server: usize, lane: Id) {
        self.lanes -= 1;
        self.servers[server].idle_lanes.retain(|other| *other != lane);
    }

    pub(super) fn recycle_lane(&mut self, lane: Id, cx: &mut Context) {
        let Some(connection) = self.connections.get(&lane).filter(|it| it.role == Role::Lane) else { return };
        let idle = &mut self.servers[connection.server].idle_lanes;
        if idle.len() >= IDLE {
            return self.close(lane, &Vote::Refused, cx);
        }

        idle.push(lane);
        self.serve_crowd(cx);
    }

    pub(super) fn serve_crowd(&mut self, cx: &mut Context) {
        while self.has_room()
            && let Some(key) = self.crowd.pop_front()
        {
            self.route(key, cx);
        }
    }

    /// Whether a request blocks at this server.
    pub(super) fn blocks_at(&self, server: usize) -> bool {
        !self.busy_lanes(server).is_empty()
    }

    /// The connections on which requests block at this server, oldest first.
    pub(super) fn busy_lanes(&self, server: usize) -> Vec<Id> {
        let mut lanes: Vec<Id> = self
            .connections
            .iter()
            .filter(|(_, it)| it.server == server && it.role == Role::Lane && !it.queue.is_empty())
            .map(|(id, _)| *id)
            .collect();

        lanes.sort_unstable();
        lanes
    }

    fn join_crowd(&mut self, key: Key, cx: &mut Context) {
        cx.reports.push(Report::HeldBack);
        // Not for ever: the others may all wait for a lock that this caller holds.
        self.set_deadline(key, cx.now.after(cx.node_timeout));

        while self.crowd.front().is_some_and(|first| !self.requests.contains_key(first)) {
            self.crowd.pop_front();
        }
        self.crowd.push_back(key);
    }

    fn has_room(&self) -> bool {
        let idle: usize = self.servers.iter().map(|server| server.idle_lanes.len()).sum();
        self.lanes - idle < self.max_lanes
    }
}
