//! Keeps an evicted lock, and in a cluster makes sure that it migrates with its slot.
//!
//! While a slot migrates key by key, the old node redirects each request for an empty key to the new node, which would
//! grant the lock again. Nor would the migration find that lock. So the locks of such a slot never stay out of their keys:
//! each is put back within the event that reports its eviction, before the server runs another command.
//!
//! No event says that a migration begins. While locks may stay out of their keys, the command filter looks for that. Any
//! client can send the same words, which only restores some locks early.

use crate::ffi::filtered::Filtered;
use crate::ffi::string::{OwnedStr, decimal};
use crate::ffi::{Ctx, Str, command_filter, detached, inner_call};
use crate::keyspace::restore::put_back;
use crate::keyspace::slots::slot_of;
use crate::server::cluster;
use crate::shared::{clock, is_primary, timers, tracker};
use crate::state;
use redislock_core::{KeyBuf, Lock};

/// The server has evicted a lock in which a lease runs. `name` is the name of `key`.
pub(super) fn evicted(ctx: Ctx<'_>, key: &KeyBuf, name: Str<'_>, lock: Lock) {
    let is_due = tracker().missing().add(key.clone(), lock, true);
    if !cluster::is_enabled() {
        return;
    }

    if !tracker().missing().is_policy_volatile(ctx) {
        tracker().migrations().is_watching = true;
        command_filter::set_enabled(true);
    }

    // The filter may have missed the command that runs next. So a lock that is due anyway does not wait for the drain.
    if is_due || (is_migrating(ctx, name) && tracker().migrations().may_prolong_round()) {
        put_back(ctx, key.as_key(), clock().read().offset, tracker());
    }
}

/// Whether the slot of a key that was here a moment ago is leaving this node, or arriving.
fn is_migrating(ctx: Ctx<'_>, name: Str<'_>) -> bool {
    let is_announced = tracker().migrations().is_announced(slot_of(name.as_bytes()));

    is_announced || inner_call::redirects(ctx, name)
}

/// Puts the missing locks of a slot back if this command begins to migrate it.
pub(super) fn before_command(command: &Filtered<'_>) {
    if !tracker().migrations().is_watching {
        return;
    }

    end_round();
    let Some(slot) = slot_to_migrate(command) else { return };

    detached::with(|ctx| {
        // A script can open only the keys of its own slot.
        let may_write = is_primary() && !ctx.flags().is_script() && !ctx.flags().is_loading();

        if may_write && tracker().migrations().announce(slot, clock().now()) {
            put_back_slot(ctx, slot);
        }
    });
}

fn slot_to_migrate(command: &Filtered<'_>) -> Option<u16> {
    if !(command.is(0, "CLUSTER") && command.is(1, "SETSLOT") && command.is(3, "MIGRATING")) {
        return None;
    }

    u16::try_from(decimal(command.word(2))?).ok()
}

fn put_back_slot(ctx: Ctx<'_>, slot: u16) {
    let keys = tracker().missing().keys_in_slot(slot);

    for key in keys {
        ctx.select(key.db);

        if !inner_call::redirects(ctx, OwnedStr::new(&key.name).as_str()) {
            put_back(ctx, key.as_key(), clock().read().offset, tracker());
        }
    }

    timers().drain_before_sleep();
}

/// The server has done something other than evict.
pub(super) fn end_round() {
    tracker().migrations().end_round();
}

/// Removes the command filter once the evictions have ended.
pub(super) fn tick() {
    end_round();
    tracker().migrations().forget_old_announcements(clock().now());

    if tracker().migrations().is_watching && !tracker().missing().is_evicting() {
        tracker().migrations().is_watching = false;
        state::with(|state| state.update_command_filter());
    }
}
