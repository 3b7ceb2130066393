//! The module's state: what changes and is not in a key.
//!
//! A step borrows [`State`] as a whole. `failover.rs` and `persistence.rs` define its larger parts. `shared.rs` has the few
//! parts that callbacks need in the middle of a step.

pub(crate) mod failover;
pub(crate) mod message;
mod persistence;
pub(crate) mod shared;

use crate::ffi::Ctx;
use crate::ffi::main_thread::MainThread;
use crate::logging::Logger;
use crate::server::{cluster, lease_file, settings};
use crate::waiting::clients::{Clients, PendingReply};
use failover::{Failover, Unconfirmed};
use once_cell::sync::OnceCell;
use persistence::{Persistence, Restart};
use redislock_core::quorum::Quorum;
use redislock_core::{Arbiter, Moment};
use shared::{is_primary, keyspace_state, timers};
use std::cell::RefMut;

/// How many holders of a key LOCK.BUSY shows.
pub(crate) const BUSY_HOLDERS: usize = 10;

static STATE: OnceCell<MainThread<State>> = OnceCell::new();

pub(crate) struct State {
    /// Queues, mailboxes, sessions and the token counter.
    pub(crate) arbiter: Arbiter,
    pub(crate) clients: Clients,
    /// The quarantine, and the replies that wait for the replicas.
    pub(crate) quorum: Quorum<Unconfirmed>,
    pub(crate) failover: Failover,
    pub(crate) persistence: Persistence,
    pub(crate) restart: Restart,
    pub(crate) slot_moves: SlotMoves,
    pub(crate) logger: Logger,
    /// Records are encoded into this buffer, so that none is allocated for each.
    pub(crate) record_buffer: Vec<u8>,
}

/// What a node of a cluster remembers about slots that arrive or leave.
#[derive(Default)]
pub(crate) struct SlotMoves {
    /// Whether a lock that arrived with its slot could not be read, so that the migration must be cancelled.
    pub(crate) has_import_failed: bool,
    /// Where the search for waiters whose slot has left goes on.
    pub(crate) queue_cursor: u64,
}

/// Creates the state when the module is loaded.
pub(crate) fn start(ctx: &Ctx) {
    // In such a transaction, LOCK.BUSY can't read the holders from the keys.
    let mut arbiter = Arbiter::default();
    if cluster::confines_transactions(ctx) {
        arbiter.copy_holders(BUSY_HOLDERS);
    }

    let state = State {
        arbiter,
        clients: Clients::new(ctx),
        quorum: Quorum::new(settings::of_quorum(), is_primary()),
        failover: Failover::default(),
        persistence: Persistence::default(),
        restart: Restart::default(),
        slot_moves: SlotMoves::default(),
        logger: Logger::default(),
        record_buffer: Vec::new(),
    };

    STATE.get_or_init(|| MainThread::new(state));
}

/// Borrows the state until the guard is dropped. `None` if it is borrowed already: the server or another module has
/// called in the middle of a command.
pub(crate) fn borrow() -> Option<RefMut<'static, State>> {
    STATE.get().and_then(MainThread::try_borrow)
}

/// [Borrows](borrow) the state for one call.
pub(crate) fn with<T>(call: impl FnOnce(&mut State) -> T) -> Option<T> {
    borrow().map(|mut state| call(&mut state))
}

impl State {
    /// Gives a reply to its mailbox or to its blocked client. A grant for a client that is gone is undone.
    pub(crate) fn deliver(&mut self, reply: PendingReply, now: Moment) {
        let for_client = match reply {
            PendingReply::Completion(completion) => {
                self.arbiter.post(completion, now).map(PendingReply::Completion)
            }
            other => Some(other),
        };

        let undelivered = for_client.and_then(|reply| self.clients.decide(reply));
        if let Some(PendingReply::Completion(completion)) = undelivered {
            self.arbiter.undo_unless_shown(completion);
        }
    }

    /// Answers the reads whose mailboxes have outcomes, or that have timed out.
    pub(crate) fn wake_readers(&mut self) {
        for read in self.arbiter.mailboxes_mut().take_woken() {
            self.clients.decide(PendingReply::Read(read));
        }
    }

    /// Whether locks must be written again: after an eviction, or to the AOF after a full sync.
    pub(crate) fn has_locks_to_restore(&self) -> bool {
        keyspace_state().evicted().has_work() || self.persistence.load.has_work()
    }

    /// When the drain next has something to do for locks, waiters or mailboxes.
    pub(crate) fn next_due(&self, now: Moment) -> Option<Moment> {
        if self.arbiter.has_work(now) || self.has_locks_to_restore() || has_leases_to_recover() {
            return Some(now);
        }

        self.arbiter.next_due().into_iter().chain(next_expiry_without_ttl()).min()
    }

    /// Sets the timers: for the clients that must be answered now, and for the next drain.
    #[inline]
    pub(crate) fn set_timers(&self, now: Moment) {
        let due = self.next_due(now);
        let mut timers = timers();

        if self.clients.has_due() {
            timers.answer_this_iteration();
        }
        timers.schedule(due, self.arbiter.bindings() > 0, now);
    }
}

/// Whether leases of the lease file are still missing from their keys. A replica leaves that to its primary.
#[inline]
pub(crate) fn has_leases_to_recover() -> bool {
    lease_file::has_unrecovered() && is_primary()
}

/// When the first lock expires that has no native TTL, so that the server won't delete it. A replica deletes none.
#[inline]
pub(crate) fn next_expiry_without_ttl() -> Option<Moment> {
    keyspace_state().expiries().next_due().filter(|_| is_primary())
}
