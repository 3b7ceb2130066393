//! The module's state: all that changes and is not in a key, except for the few parts in `shared.rs`.

pub(crate) mod message;
pub(crate) mod shared;

use crate::ffi::Ctx;
use crate::ffi::main_thread::MainThread;
use crate::keyspace::loading::Load;
use crate::logging::{Condition, Logger};
use crate::server::addresses::Addresses;
use crate::server::files::Files;
use crate::server::replay_rights::ReplayRights;
use crate::server::replication::planned_failover::PlannedFailover;
use crate::server::replication::resync::Resync;
use crate::server::replication::sentinels::SentinelConnections;
use crate::server::replication::skipped_writes::SkippedWrites;
use crate::server::replication::snapshot::Snapshot;
use crate::server::replication::uplink::UplinkWatch;
use crate::server::settings;
use crate::server::{cluster, lease_file};
use crate::waiting::clients::{Clients, PendingReply};
use once_cell::sync::OnceCell;
use redislock_core::quorum::{Contact, Notice, Quorum, Screening};
use redislock_core::{Arbiter, Millis, Provisional};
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
    pub(crate) majority: Majority,
    /// Whether a primary without the setting `replicas` may have been replaced.
    pub(crate) contact: Contact,
    pub(crate) sentinels: SentinelConnections,
    pub(crate) uplink: UplinkWatch,
    pub(crate) restart: Restart,
    pub(crate) resync: Resync,
    pub(crate) planned_failover: PlannedFailover,
    /// What must still be logged about the last promotion.
    pub(crate) promotion_notice: Option<Notice>,
    pub(crate) replay_rights: ReplayRights,
    pub(crate) load: Load,
    /// Whether the files of a retired server are plain.
    pub(crate) files: Files,
    pub(crate) logger: Logger,
    pub(crate) addresses: Addresses,
    /// Whether a lock that arrived with its slot could not be read, so that the migration must be cancelled.
    pub(crate) has_import_failed: bool,
    /// Where the search for moved slots goes on.
    pub(crate) queue_cursor: u64,
    /// Records are encoded into this buffer, so that none is allocated for each.
    pub(crate) record_buffer: Vec<u8>,
}

/// A reply that waits for the replicas, and what must be done when they confirm it or fail to.
#[derive(Debug)]
pub(crate) struct Unconfirmed {
    pub(crate) reply: PendingReply,
    pub(crate) provisional: Provisional,
}

/// What `callbacks/restarts.rs` remembers between two calls.
#[derive(Default)]
pub(crate) struct Restart {
    /// Whether the server has had no tick yet, so that a load is that of its start.
    pub(crate) is_starting: bool,
    /// Whether it keeps a lease file; `None` while the module is being loaded.
    pub(crate) keeps_file: Option<bool>,
    /// Whether the lease file shows that the previous process had leases.
    pub(crate) has_had_leases: bool,
    /// How many locks had been created at the last tick.
    pub(crate) created: usize,
    /// When the last snapshot began, in seconds of the wall clock.
    pub(crate) snapshot_began: u64,
    /// The second of the last save before that snapshot.
    pub(crate) saved_before_snapshot: u64,
    /// When to read the settings of a server that does not report their changes.
    pub(crate) next_poll: Millis,
    /// How many leases were recovered, and are not logged yet.
    pub(crate) recovered: u64,
}

/// What `majority.rs` remembers between two calls, and the counters of INFO for failovers.
#[derive(Default)]
pub(crate) struct Majority {
    /// Whether the replicas must still be asked to acknowledge. That is not possible while the server is paused.
    pub(crate) is_ask_due: bool,
    pub(crate) next_survey: Millis,
    /// When a primary of a cluster next reads its slots.
    pub(crate) next_slot_check: Millis,
    /// Whether a full sync may be running: the last survey has found one, or the next one must look.
    pub(crate) may_be_syncing: bool,
    /// Which replicas are known to run the module.
    pub(crate) screening: Screening,
    /// The server's count of full syncs at the last survey.
    pub(crate) full_syncs: u64,
    pub(crate) snapshot: Snapshot,
    pub(crate) skipped_writes: SkippedWrites,
    /// The condition that was last written to the log.
    pub(crate) logged: Option<Condition>,
    /// How many replies have become errors because the replicas did not confirm them.
    pub(crate) unconfirmed: u64,
    /// How many replies have confirmed a lease above `quarantine-time`.
    pub(crate) long_leases: u64,
    /// How many requests with RECLAIM have renewed their leases.
    pub(crate) reclaims: u64,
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
        majority: Majority::default(),
        contact: Contact::default(),
        sentinels: SentinelConnections::default(),
        uplink: UplinkWatch::default(),
        restart: Restart::default(),
        resync: Resync::default(),
        planned_failover: PlannedFailover::default(),
        promotion_notice: None,
        replay_rights: ReplayRights::default(),
        load: Load::default(),
        files: Files::default(),
        logger: Logger::default(),
        addresses: Addresses::default(),
        has_import_failed: false,
        queue_cursor: 0,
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
    pub(crate) fn deliver(&mut self, reply: PendingReply, now: Millis) {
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
        keyspace_state().evicted().has_work() || self.load.has_work()
    }

    /// When the drain next has something to do for locks, waiters or mailboxes.
    pub(crate) fn next_due(&self, now: Millis) -> Option<Millis> {
        if self.arbiter.has_work(now) || self.has_locks_to_restore() || has_leases_to_recover() {
            return Some(now);
        }

        self.arbiter.next_due().into_iter().chain(next_expiry_without_ttl()).min()
    }

    /// Sets the timers: for the clients that must be answered now, and for the next drain.
    #[inline]
    pub(crate) fn set_timers(&self, now: Millis) {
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
pub(crate) fn next_expiry_without_ttl() -> Option<Millis> {
    keyspace_state().expiries().next_due().filter(|_| is_primary())
}
