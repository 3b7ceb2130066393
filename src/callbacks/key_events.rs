//! What the module does when other commands, expiry or eviction change its keys.

use crate::ffi::key::Content;
use crate::ffi::{Ctx, OpenKey, Str, data_type, detached, events};
use crate::keyspace::removal::{self, Removal};
use crate::keyspace::{keys, restore};
use crate::server::{clock, role};
use crate::state;
use crate::step::{catch_up, report_removal, submit};
use crate::waiting::inbox::Message;
use crate::waiting::{iterations, timers};
use redis_module::raw;
use redislock_core::{BreakCause, Db, DeferredEvent, Fault, Key, Lease, Lock, Outcome, Owner};
use std::sync::atomic::{AtomicU32, Ordering};

/// The database that a key has just left by MOVE.
static MOVED_FROM: AtomicU32 = AtomicU32::new(0);

pub(super) fn key_event(ctx: Ctx<'_>, event: &[u8], key: Str<'_>) {
    let removal = removal::explained(ctx, key);
    if let Some(Removal { db: Some(db), lock, .. }) = &removal {
        restore::unwatch(Key { db: *db, name: key.as_bytes() }, lock.latest());
    }

    match event {
        b"expired" | b"evicted" => {
            if let Some(removal) = removal {
                taken(ctx, removal, event == b"evicted");
            }
            return;
        }
        b"rename_from" | b"move_from" => report_removal(removal, None),
        // RENAME or SET over a lock publishes no `del`. MIGRATE does.
        b"del" => report_removal(removal, Some(BreakCause::Deletion)),
        _ => report_removal(removal, Some(BreakCause::Replacement)),
    }
    look_at_event(ctx, event, key);
    // Valkey 8.1 tells of the arrival on the caller's own connection, and leaves it in the other database then
    // (valkey-io/valkey#4024). After COPY too, where nothing tells which one it came from.
    match event {
        b"move_from" => MOVED_FROM.store(ctx.db().0, Ordering::Relaxed),
        b"move_to" => ctx.select(Db(MOVED_FROM.load(Ordering::Relaxed))),
        _ => {}
    }
}

/// Write nothing here: on Redis 8 and Valkey the key is still there, and a new value calls this again, without end.
pub(super) fn unlinked(db: Option<Db>, name: Str<'_>, lock: &Lock) {
    // Nobody waits at a replica, and after a load all queues are looked at.
    if keys::is_deleting() || !role::is_primary() || is_loading() {
        return;
    }
    let is_alive = lock.latest() > clock::now().0.at && is_alive(db, name);
    report_removal(removal::record(db, name, lock, is_alive), Some(BreakCause::Replacement));
    // Most often an event follows. If another value replaces the lock, there is none, and the drain looks at the queue.
    if state::borrow().is_some_and(|state| !state.engine.queues().is_empty() || state.engine.bindings() > 0) {
        timers::drain_before_sleep();
    }
}

pub(super) fn flushed(db: Option<Db>) {
    if db.is_none()
        && role::is_cluster()
        && let Some(mut state) = state::borrow()
    {
        let failed = state.quorum.emptied();
        state.fail(failed, &Outcome::Fault(Fault::NoMajority), clock::now().0.at);
    }

    restore::forget(db);
    submit(Message::DeferredEvent(DeferredEvent::Database(db)));
}

pub(super) fn swapped(one: Db, other: Db) {
    catch_up();
    restore::swap(one, other);
    submit(Message::Swapped(one, other));
}

/// The server and the module read different clocks, and round. So the server may expire a lock this much before its
/// lease ends, in milliseconds. The lock then comes back until the end, but nothing went wrong.
const SAME_END: u64 = 2;

/// The server has expired or evicted a lock. If a lease in it runs, the lock comes back. Grant nothing here: replicas
/// would get the server's DEL of this key after the grant.
///
/// Valkey also tells of an expiry when a command sets a time in the past. That was meant, and the key was alive until
/// then.
fn taken(ctx: Ctx<'_>, mut removal: Removal, is_evicted: bool) {
    let has_expired = removal.lock.latest() <= clock::now().0.at;
    if has_expired || (removal.is_alive && !is_evicted) {
        for _ in removal.lock.iter().filter(|_| has_expired) {
            ctx.notify(raw::REDISMODULE_NOTIFY_MODULE, c"lock.lapsed", removal.name());
        }
        // The lease has ended here, even if a dump has just read the lock. MIGRATE did not move it.
        removal.is_moved = false;
        return report_removal(Some(removal), Some(BreakCause::Deletion));
    }
    let db = removal.db.unwrap_or_else(|| ctx.db());
    let (key, lock) = (Key { db, name: removal.name().as_bytes() }.to_buf(), removal.lock);
    restore::taken(key.clone(), lock.clone(), is_evicted);
    if is_evicted || lock.latest().since(clock::now().0.at) > SAME_END {
        submit(Message::Restored { key, lock, is_evicted });
    }
    // A key can expire under a command that then blocks. Newer nodes of a cluster look for every key in the slot of
    // that command, even when they call back.
    if is_evicted || !role::is_cluster() {
        events::follow_up(ctx);
    }
    // From now on the server calls `before_sleep`.
    iterations::watch();
    timers::drain_before_sleep();
}

/// Whether a key that a lock leaves is still there, and its native TTL surely still runs for the server.
fn is_alive(db: Option<Db>, name: Str<'_>) -> bool {
    let end = db.and_then(|db| peek(db, name, |key| key.native_end()));
    end.is_some_and(|end| end > clock::wall_millis()) && !clock::server_may_be_ahead()
}

/// Looks at a key of any database, outside of a command.
pub(super) fn peek<T>(db: Db, name: Str<'_>, look: impl FnOnce(&mut OpenKey<'_>) -> T) -> T {
    detached::with(|ctx| {
        ctx.select(db);
        look(&mut OpenKey::for_peeking(ctx, name))
    })
}

pub(super) fn is_loading() -> bool {
    detached::with(|ctx| ctx.flags().is_loading())
}

/// A lock may have come to a key by RENAME, MOVE or RESTORE, or its native TTL may have been changed.
fn look_at_event(ctx: Ctx<'_>, event: &[u8], key: Str<'_>) {
    let has_arrived = matches!(event, b"rename_to" | b"move_to" | b"restore");
    let changes_ttl = matches!(event, b"expire" | b"persist");
    if !(has_arrived || changes_ttl) || data_type::count() == 0 {
        return;
    }
    let flags = ctx.flags();
    if flags.is_loading() || !flags.is_primary() {
        return;
    }
    let mut open = OpenKey::for_peeking(ctx, key);
    let has_ttl = open.native_end().is_some();
    // Inside MULTI, Valkey 9.1 gives the context the database of the transaction, and not that of the event.
    let db = open.db().unwrap_or_else(|| ctx.db());
    let Content::Lock(lock) = open.content() else { return };
    let bound = |(owner, lease): (&Owner, &Lease)| {
        Some((owner.clone(), lease.client.filter(|client| client.is_bound())?))
    };
    let bindings = has_arrived.then(|| lock.iter().filter_map(bound).collect());
    drop(open);

    // An atomic slot migration brings the native TTL by the other node's clock. By this node's clock it may be over, and
    // the key would be gone before the drain.
    if has_ttl && flags.is_cluster() {
        OpenKey::for_ttl(ctx, key).mirror(clock::now().1);
    }
    let key = Key { db, name: key.as_bytes() }.to_buf();
    if let Some(bindings) = bindings {
        submit(Message::DeferredEvent(DeferredEvent::Arrived { key: key.clone(), bindings }));
    }
    // A payload brings its own deadline, whatever time to live was said with it. And a lock can arrive without one, when
    // it was just put back or made persistent.
    if changes_ttl || event == b"restore" || !has_ttl {
        submit(Message::DeferredEvent(DeferredEvent::Mirror(key)));
    }
}
