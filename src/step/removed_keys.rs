//! Tells the arbiter about locks that were removed without a LOCK command: by DEL, SET, RENAME or an expiry, for example.

use super::inbox::{self, submit};
use crate::ffi::{QueryCtx, Str};
use crate::keyspace::removal::{Removal, Unreported};
use crate::keyspace::slots::slot_of;
use crate::server::{cluster, lease_file};
use crate::state::message::Message;
use crate::state::shared::{clock, removed_locks, timers};
use redislock_core::{BreakCause, DeferredEvent, Key};

/// Reports that a lock has left its key, so that its waiters are served and LOCK.LOG shows it. `cause` is `None` if the
/// lock lives on at another key.
pub(crate) fn report(removal: Option<Removal>, cause: Option<BreakCause>) {
    let Some(removal) = removal else { return };
    let name = &*removal.name;
    lease_file::with(|leases| leases.note_removal(removal.db, name, &removal.lock));

    let Some(db) = removal.db else {
        // Redis 6.2 does not tell the database of a lock that another value has replaced.
        return submit(Message::Deferred(DeferredEvent::Name(name.into())));
    };
    let key = Key { db, name }.to_buf();

    // MIGRATE deletes the lock that it has sent. That breaks nothing.
    if let Some(cause) = cause.filter(|cause| !removal.is_moved || *cause != BreakCause::Deletion) {
        let lock = removal.lock;

        // The server also deletes the locks of a slot that has moved, and can't be asked about that while it does.
        if cluster::is_enabled() && lock.latest() > clock().now() {
            let unreported = Unreported { key: key.clone(), lock, cause };
            removed_locks().removals().unreported.entry(slot_of(name)).or_default().push(unreported);
            timers().drain_before_sleep();
        } else {
            submit(Message::Removed { key: key.clone(), lock, cause });
        }
    }

    submit(Message::Deferred(DeferredEvent::Key(key)));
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
    if removed_locks().removals().has_open() || inbox::has_postponed() {
        report_open(ctx, slots);
    }
}

#[cold]
fn report_open(ctx: &QueryCtx, slots: Slots<'_>) {
    let unexplained = removed_locks().removals().take_unexplained();
    report(unexplained, Some(BreakCause::Replacement));

    for Unreported { key, lock, cause } in take_unreported(slots) {
        if !cluster::is_elsewhere(ctx, key.as_key()) {
            submit(Message::Removed { key, lock, cause });
        }
    }

    inbox::take_postponed().into_iter().for_each(submit);
}

fn take_unreported(slots: Slots<'_>) -> Vec<Unreported> {
    let unreported = &mut removed_locks().removals().unreported;

    match slots {
        Slots::All => std::mem::take(unreported).into_values().flatten().collect(),
        Slots::Of([key, ..]) => unreported.remove(&slot_of(key.as_bytes())).unwrap_or_default(),
        Slots::Of([]) => Vec::new(),
    }
}
