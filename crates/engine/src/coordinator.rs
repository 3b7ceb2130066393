//! Manages all locks of one client, so that a driver needs only one state machine and one timer.
//!
//! Each [`Lock`] decides for itself what to ask the nodes. The coordinator passes inputs to it, and handles what concerns
//! several locks, or outlives one. Its methods are in these files:
//!
//! | file | job |
//! |---|---|
//! | [`calls`] | the application's operations, such as acquire and release |
//! | [`driving`] | the driver's event loop: what to send, what was received, and timers |
//! | [`connections`] | connections that open or close, and failovers |
//! | [`requests`] | chooses the lock that a new request belongs to, and how it starts |
//! | [`dispatch`] | gives a lock an input, and turns its questions into transmits |
//! | [`answers`] | turns replies into votes for a lock |
//! | [`cleanup`] | releases leases that failed commands may have left behind |
//! | [`probing`] | frees waiters that are stuck behind such a lease |
//!
//! The other files have the data structures that these use.

mod answers;
mod calls;
mod cleanup;
mod cleanup_schedule;
mod connections;
mod contention;
mod dispatch;
mod driving;
mod node;
mod owners;
mod probe_schedule;
mod probing;
mod requests;
mod stale_leases;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use rustc_hash::FxHashMap;

use self::cleanup_schedule::CleanupSchedule;
use self::contention::Contention;
use self::node::Node;
use self::owners::Owners;
use self::probe_schedule::ProbeSchedule;
use crate::config::Config;
use crate::context::Context;
use crate::events::{Call, LockId};
use crate::lock::Lock;
use crate::lock::context::LockContext;
use crate::question::Id;
use crate::terms::Terms;
use crate::time::Moment;
use crate::transmit::{OwnerSharing, Transmit};

/// The state machine for all locks of one client. It performs no I/O, and reads no clock.
///
/// After each input, call [`poll_transmit`](Self::poll_transmit), [`poll_event`](Self::poll_event) and
/// [`poll_timeout`](Self::poll_timeout) to learn what to do next. [The front page](crate) has an example.
pub struct Coordinator {
    cx: LockContext,
    nodes: Vec<Node>,
    locks: FxHashMap<LockId, Box<Entry>>,
    /// When each lock has to be woken, the earliest first.
    timers: BTreeSet<(Moment, LockId)>,
    /// The locks that are bound to connections.
    sessions: BTreeSet<LockId>,
    owners: Owners,
    cleanups: CleanupSchedule,
    probes: ProbeSchedule,
    contention: Contention,
    /// What the driver has yet to send.
    transmits: VecDeque<Transmit>,
}

/// A lock, and the coordinator's records about it.
#[derive(Default)]
struct Entry {
    lock: Lock,
    /// Its key in [`Coordinator::timers`].
    wake_at: Option<Moment>,
    /// The serials of its questions. A driver may report a result twice. The first report removes the serial here, so that
    /// it counts only once.
    unanswered: Vec<Id>,
    owner_sharing: OwnerSharing,
}

impl Coordinator {
    /// Creates a coordinator that has no locks yet.
    pub fn new(config: Config) -> Self {
        let mut cx = Context::new(config.nodes.into(), config.node_timeout, config.origin, config.seed);
        cx.retry_for = config.retry_for;

        Self {
            nodes: vec![Node::default(); cx.names.len()],
            cx: LockContext::new(cx),
            locks: FxHashMap::default(),
            timers: BTreeSet::new(),
            sessions: BTreeSet::new(),
            owners: Owners::default(),
            cleanups: CleanupSchedule::default(),
            probes: ProbeSchedule::default(),
            contention: Contention::new(),
            transmits: VecDeque::new(),
        }
    }

    /// The time never goes back, so an input with an old timestamp can't revive a lease.
    fn set_time(&mut self, now: Moment) {
        self.cx.now = self.cx.now.max(now);
    }

    fn new_call(&mut self, lock: LockId) -> Call {
        Call { lock, id: self.cx.next_id() }
    }

    /// Returns the matching locks, the oldest first.
    fn locks_where(&self, is_wanted: impl Fn(&Lock) -> bool) -> Vec<LockId> {
        let wanted = self.locks.iter().filter(|(_, entry)| is_wanted(&entry.lock));
        let mut locks: Vec<LockId> = wanted.map(|(id, _)| *id).collect();
        locks.sort_unstable();
        locks
    }
}

/// Queries for `redislock-client`.
#[doc(hidden)]
impl Coordinator {
    /// Returns the current terms of a lock, with its owner.
    pub fn terms(&self, lock: LockId) -> Option<&Arc<Terms>> {
        self.locks.get(&lock).map(|entry| &entry.lock.terms)
    }

    /// Returns the last fencing token of a lock, even if it is lost.
    pub fn fence(&self, lock: LockId) -> Option<u64> {
        self.locks.get(&lock).map(|entry| entry.lock.fence)
    }

    /// Returns the terms of any one request that has not been granted yet.
    pub fn any_request(&self) -> Option<&Terms> {
        let mut locks = self.locks.values().map(|entry| &entry.lock);
        locks.find(|lock| lock.is_in_use() && !lock.is_held()).map(|lock| &*lock.terms)
    }

    pub fn has_sessions(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Returns whether no lock and no timer is left.
    pub fn is_idle(&self) -> bool {
        let has_locks = !self.locks.is_empty() || !self.owners.is_empty() || self.has_sessions();
        !has_locks && self.poll_timeout() == Moment::NEVER
    }
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator")
            .field("nodes", &self.cx.names)
            .field("locks", &self.locks.len())
            .finish_non_exhaustive()
    }
}
