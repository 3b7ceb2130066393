//! Tells the arbiter about locks that were removed without a LOCK command: by DEL, SET, RENAME or an expiry, for example.

use super::dispatch::{self, submit};
use crate::ffi::main_thread::MainThread;
use crate::ffi::{QueryCtx, Str};
use crate::keyspace::slots::slot_of;
use crate::keyspace::unlinked::UnlinkedLock;
use crate::server::{cluster, lease_file};
use crate::state::message::Message;
use crate::state::shared::{clock, keyspace_state, timers};
use redislock_core::{BreakCause, DeferredEvent, Key, KeyBuf, Lock};
use std::collections::BTreeMap;

/// In a cluster, the removals that are not reported yet, by their slot.
static UNREPORTED: MainThread<BTreeMap<u16, Vec<Unreported>>> = MainThread::new(BTreeMap::new());

/// A lock that a node of a cluster has removed while a lease ran. It counts as broken unless its slot has moved.
struct Unreported {
    key: KeyBuf,
    lock: Lock,
    cause: BreakCause,
}

/// Why a lock has left its key.
#[derive(Clone, Copy)]
pub(crate) enum Reason {
    /// RENAME or MOVE has taken the lock to another key.
    Moved,
    /// A command such as DEL or MIGRATE has deleted the key.
    Deleted,
    /// The server has expired or evicted the lock, and it won't be restored. Valkey also reports a client's EXPIRE into the
    /// past like this, so a lease may still run.
    Expired,
    /// Another value has replaced the lock.
    Replaced,
}

/// Reports that a lock has left its key, so that its waiters are served and LOCK.LOG shows it.
pub(crate) fn report(unlinked: UnlinkedLock, reason: Reason) {
    let name = &*unlinked.name;
    lease_file::with(|leases| leases.note_removal(unlinked.db, name, &unlinked.lock));

    let Some(db) = unlinked.db else {
        // Redis 6.2 does not tell the database of a lock that another value has replaced.
        return submit(Message::Deferred(DeferredEvent::Name(name.into())));
    };
    let key = Key { db, name }.to_buf();

    if let Some(cause) = break_cause(&unlinked, reason) {
        let lock = unlinked.lock;

        // The server also deletes the locks of a slot that has moved, and can't be asked about that while it does.
        if cluster::is_enabled() && lock.latest() > clock().now() {
            let unreported = Unreported { key: key.clone(), lock, cause };
            UNREPORTED.borrow().entry(slot_of(name)).or_default().push(unreported);
            timers().drain_before_sleep();
        } else {
            submit(Message::Removed { key: key.clone(), lock, cause });
        }
    }

    submit(Message::Deferred(DeferredEvent::Key(key)));
}

/// What has ended a lock; `None` if it lives on elsewhere. The arbiter logs a lease as broken only if it still runs.
fn break_cause(unlinked: &UnlinkedLock, reason: Reason) -> Option<BreakCause> {
    match reason {
        Reason::Moved => None,
        // MIGRATE deletes the lock that it has sent.
        Reason::Deleted if unlinked.was_encoded => None,
        // An expired lock has ended here, even if a dump has just encoded it.
        Reason::Deleted | Reason::Expired => Some(BreakCause::Deletion),
        Reason::Replaced => Some(BreakCause::Replacement),
    }
}

/// The slots of a cluster that the server can be asked about. During a command, it looks for every key in that command's slot.
#[derive(Clone, Copy)]
pub(crate) enum Slots<'a> {
    /// No command with a key is running.
    All,
    /// Only the slot of these keys, or none if there is no key.
    Of(&'a [Str<'a>]),
}

/// Reports all that is still open: a removal that no keyspace event has explained, which means that another value has
/// replaced the lock, the removals in these slots, and the postponed messages. Call this before the arbiter is used.
#[inline]
pub(crate) fn catch_up(ctx: &QueryCtx, slots: Slots<'_>) {
    if !keyspace_state().unexplained().is_empty()
        || !UNREPORTED.borrow().is_empty()
        || dispatch::has_postponed()
    {
        report_open(ctx, slots);
    }
}

#[cold]
fn report_open(ctx: &QueryCtx, slots: Slots<'_>) {
    let unexplained = keyspace_state().unexplained().take();
    if let Some(unlinked) = unexplained {
        report(unlinked, Reason::Replaced);
    }

    for Unreported { key, lock, cause } in take_unreported(slots) {
        if !cluster::is_elsewhere(ctx, key.as_key()) {
            submit(Message::Removed { key, lock, cause });
        }
    }

    dispatch::take_postponed().into_iter().for_each(submit);
}

fn take_unreported(slots: Slots<'_>) -> Vec<Unreported> {
    let unreported = &mut *UNREPORTED.borrow();

    match slots {
        Slots::All => std::mem::take(unreported).into_values().flatten().collect(),
        Slots::Of([key, ..]) => unreported.remove(&slot_of(key.as_bytes())).unwrap_or_default(),
        Slots::Of([]) => Vec::new(),
    }
}
