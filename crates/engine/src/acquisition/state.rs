//! The states of an acquisition, and what it remembers from one attempt to the next.

use std::time::Duration;

use crate::question::Id;
use crate::time::Moment;

#[derive(Clone, Debug)]
pub(super) enum State {
    /// All nodes have been asked for their votes.
    Round,
    Queued(QueuedWait),
    /// Everything has been released. The next round begins at `until`.
    Backoff {
        until: Moment,
    },
    /// It has won, failed or been cancelled. All further answers are ignored.
    Finished,
}

/// A wait in the queue of one node.
#[derive(Clone, Debug)]
pub(super) struct QueuedWait {
    /// The node in whose queue the request waits.
    pub(super) node: usize,
    pub(super) since: Moment,
    /// How often in a row the request was resent without getting into the queue.
    pub(super) resends: u32,
    /// When to ping the nodes, and to renew the grants that we keep at earlier nodes.
    pub(super) health_check_at: Moment,
    /// When to release those grants.
    pub(super) release_grants_at: Moment,
    /// One entry for each node.
    pub(super) pings: Vec<Ping>,
    /// How many pings in a row the queue's node has not answered.
    pub(super) missed_pings: u32,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ping {
    /// The serial of the pending ping.
    pub(super) awaited: Option<Id>,
    /// Whether the node has replied to the previous one.
    pub(super) was_answered: bool,
}

/// Why the last attempt has failed. It decides which error the application gets at the timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// Too few nodes have answered.
    Outage,
    /// A node has said that somebody else has the lock.
    Holder,
    /// A majority has granted, but only after this time, which left nothing of the lease.
    SlowRound(Duration),
}

/// Counts the failed attempts by their cause. The counts lengthen the backoff, and limit the retries.
#[derive(Clone, Debug, Default)]
pub(super) struct RetryCounts {
    /// Backoffs for any reason.
    pub(super) backoffs: u32,
    /// Rounds in a row that have ended in a queue.
    pub(super) lost_rounds: usize,
    /// Backoffs because `lost_rounds` became too high.
    pub(super) livelocks: u32,
    /// How often it has left the queue of a later node, to start again at the first one.
    pub(super) restarts: u32,
    /// Rounds in a row that were too slow for the TTL.
    pub(super) slow_rounds: u32,
    /// When the last of those ended.
    pub(super) last_slow_round: Moment,
    /// For a non-blocking acquire: rounds in which only a minority has granted.
    pub(super) split_votes: u32,
    /// For a non-blocking acquire: rounds that have timed out early, because the TTL is short.
    pub(super) short_timeouts: u32,
}

/// How a request lets the waiters go first.
#[derive(Clone, Copy, Debug)]
pub(super) struct Yielding {
    /// How many of the first nodes may have waiters.
    pub(super) nodes: usize,
    /// When the request begins to accept any majority.
    pub(super) until: Moment,
}

/// Nodes with a leftover lease that no majority has. Their queues don't move, so a request prefers any other queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct StaleNodes {
    pub(crate) nodes: Vec<usize>,
    /// When this information expires.
    pub(crate) until: Moment,
}

impl StaleNodes {
    pub(super) fn contains(&self, node: usize, now: Moment) -> bool {
        now < self.until && self.nodes.contains(&node)
    }
}
