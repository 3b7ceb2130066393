//! Maps a cluster's hash slots to its primaries, so that most requests need no redirection.
//!
//! The table comes from `CLUSTER SLOTS`. It is read before the first request, after a redirection or `CLUSTERDOWN`, and
//! while a server may have failed.

use std::mem::take;
use std::time::Duration;

use redislock_engine::Moment;

use super::context::Context;
use super::message::RequestId;
use super::slots::SLOTS;

/// Limits the reads of the table, so that many failing requests don't flood the cluster.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct SlotTable {
    /// The index of each slot's server. An unknown slot has the node's entry server: any configured address that works.
    servers: Vec<usize>,
    has_been_read: bool,
    /// The requests that wait for the first read.
    held_back: Vec<RequestId>,
    refresh_at: Option<Moment>,
    last_refresh: Moment,
    /// Counts the reads, so that the servers are asked in turn.
    refreshes: usize,
}

impl SlotTable {
    pub(super) fn new(node: usize) -> Self {
        Self {
            servers: vec![node; SLOTS.into()],
            has_been_read: false,
            held_back: Vec::new(),
            refresh_at: None,
            last_refresh: Moment::default(),
            refreshes: 0,
        }
    }

    pub(super) fn server_of(&self, slot: u16) -> usize {
        self.servers[usize::from(slot)]
    }

    pub(super) fn has_slots(&self, server: usize) -> bool {
        self.servers.contains(&server)
    }

    pub(super) fn assign(&mut self, first: u16, last: u16, server: usize) {
        self.servers[first.into()..=last.into()].fill(server);
    }

    pub(super) fn has_been_read(&self) -> bool {
        self.has_been_read
    }

    /// Keeps a request until the table has been read. Returns whether it is the first, so that the read has to be started.
    pub(super) fn hold_back(&mut self, request: RequestId) -> bool {
        self.held_back.push(request);
        self.held_back.len() == 1
    }

    /// Ends a read, and returns the requests that have waited for it. If it has failed, they will follow redirections.
    pub(super) fn take_held_back(&mut self) -> Vec<RequestId> {
        self.has_been_read = true;
        take(&mut self.held_back)
    }

    pub(super) fn refresh_soon(&mut self, cx: &mut Context) {
        let at = *self.refresh_at.get_or_insert(self.last_refresh.after(MIN_REFRESH_INTERVAL).max(cx.now));
        cx.wake_by(at);
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.refresh_at.unwrap_or(Moment::NEVER)
    }

    /// Returns the number of the read that has to be made now, if one is due.
    pub(super) fn begin_refresh(&mut self, now: Moment) -> Option<usize> {
        self.refresh_at.take_if(|at| *at <= now)?;
        self.last_refresh = now;
        self.refreshes += 1;
        Some(self.refreshes)
    }
}
