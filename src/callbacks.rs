//! What the module does when the server calls. This is the list of all that the server can tell us.
//!
//! Most calls come in the middle of somebody else's command, where a write of ours would become part of that command.
//! So they only leave a note, and call for a drain in the same turn of the event loop.

use crate::ffi::callbacks::{Blocked, Purpose, Remembered};
use crate::ffi::info::Field;
use crate::ffi::key::Content;
use crate::ffi::string::OwnedStr;
use crate::ffi::{Callbacks, Ctx, OpenKey, Str, data_type, detached, events, shield};
use crate::keyspace::departure::{self, Departure};
use crate::keyspace::{keys, restore};
use crate::server::{clock, import, quarantine, role, settings};
use crate::step::{Step, catch_up, conclude, leave};
use crate::waiting::clients::End;
use crate::waiting::inbox::Message;
use crate::waiting::{timers, unconfirmed};
use crate::{drain, journal, reply, state};
use redis_module::raw;
use redislock_core::record::{DecodeError, decode_lock, encode_lock, encode_records};
use redislock_core::{Client, Db, Durations, Fence, Key, KeyBuf, Lock, Means, Note, Verdict};
use std::ffi::CStr;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// The module, as the server calls it.
pub(crate) struct Module;

/// The database that a key has just left by MOVE.
static MOVED_FROM: AtomicU32 = AtomicU32::new(0);

impl Callbacks for Module {
    fn timer(&self, ctx: Ctx<'_>, purpose: Purpose) {
        drain::timer(ctx, purpose);
    }

    /// The drain comes after all that can make work for it.
    fn tick(&self, ctx: Ctx<'_>) {
        restore::end_delay();
        departure::forget_encoded();
        catch_up();
        if role::is_cluster() {
            look_for_moved_slots();
        }
        drain::overdue(ctx);
        if unconfirmed::count_quiet_tick() {
            timers::drain_this_turn();
        }
    }

    fn before_sleep(&self, ctx: Ctx<'_>) {
        timers::past_answers(true);
        drain::before_sleep(ctx);
        if let Some(mut state) = state::borrow() {
            state.clients.unblock_due();
        }
    }

    fn after_sleep(&self) {
        timers::past_answers(false);
        unconfirmed::confirm();
    }

    fn before_command(&self) {
        unconfirmed::confirm();
    }

    fn key_event(&self, ctx: Ctx<'_>, event: &[u8], key: Str<'_>) {
        let departure = departure::explained(ctx, key);
        match event {
            b"expired" | b"evicted" => {
                if let Some(departure) = departure {
                    taken(ctx, departure, event == b"evicted");
                }
                return;
            }
            b"rename_from" | b"move_from" => conclude(departure, None),
            // RENAME or SET over a lock publishes no `del`. MIGRATE does.
            b"del" => conclude(departure, Some(Means::Deletion)),
            _ => conclude(departure, Some(Means::Replacement)),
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

    fn after_event(&self, ctx: Ctx<'_>) {
        drain::put_back(ctx);
    }

    /// Write nothing here: on Redis 8 and Valkey the key is still there, and a new value calls this again, without end.
    fn unlinked(&self, db: Option<Db>, name: Str<'_>, lock: &Lock) {
        // Nobody waits at a replica, and after a load all lines are looked at.
        if keys::is_deleting() || !role::is_primary() || is_loading() {
            return;
        }
        let is_alive = lock.latest() > clock::now().0.at && is_alive(db, name);
        conclude(departure::note(db, name, lock, is_alive), Some(Means::Replacement));
        // Most often an event follows. If another value replaces the lock, there is none, and the drain looks at the line.
        if state::borrow().is_some_and(|state| !state.engine.queue().is_empty() || state.engine.ties() > 0) {
            timers::drain_before_sleep();
        }
    }

    fn flushed(&self, db: Option<Db>) {
        restore::forget(db);
        leave(Message::Note(Note::Database(db)));
    }

    fn swapped(&self, one: Db, other: Db) {
        catch_up();
        restore::swap(one, other);
        leave(Message::Swapped(one, other));
    }

    fn loading(&self) {
        restore::forget(None);
    }

    fn loaded(&self, ctx: Ctx<'_>, is_aof: bool) {
        quarantine::loaded(ctx, is_aof);
        // A primary drops expired locks while it loads a dump, so some of these keys are gone.
        for key in restore::untimed() {
            let is_untimed = |open: &mut OpenKey<'_>| {
                open.native_end().is_none() && matches!(open.content(), Content::Lock(_))
            };
            if !peek(key.db, OwnedStr::new(&key.name).as_str(), is_untimed) {
                restore::watch(key.as_key(), None);
            }
        }
        leave(Message::Note(Note::Database(None)));
        if restore::has_lost() {
            timers::drain_before_sleep();
        }
    }

    fn closed(&self, client: u64) {
        for take_back in unconfirmed::closed(client) {
            leave(Message::Note(take_back));
        }
        if let Some(session) = Client::tied(client) {
            leave(Message::Note(Note::Closed(session)));
        }
    }

    fn answer(&self, ctx: Ctx<'_>, client: Blocked) {
        if let Some(mut state) = state::borrow()
            && let Some(decision) = state.clients.tell(client, ctx.connection())
        {
            reply::decision(ctx, decision);
        }
    }

    fn answered(&self, client: Blocked) {
        match state::borrow().and_then(|mut state| state.clients.done(client)) {
            Some(End::Unheard(take_back)) => leave(Message::Note(take_back)),
            Some(End::Told(connection, take_back)) => {
                let needs_timer = unconfirmed::told(connection, take_back);
                needs_timer.then(timers::drain_next_turn);
            }
            None => {}
        }
    }

    fn unblocked(&self, ctx: Ctx<'_>, client: Blocked) {
        let Some(mut state) = state::borrow() else { return ctx.reply_null() };
        if let Some(decision) = state.clients.tell(client, ctx.connection()) {
            return reply::decision(ctx, decision);
        }
        ctx.reply_null();
        drop(state);
        leave(Message::Answered(client));
    }

    fn disconnected(&self, client: Blocked) {
        leave(Message::Gone(client));
    }

    /// On REPLICAOF the server disconnects blocked clients before this event, while its flags still say primary. Newer
    /// Valkey in a cluster leaves them blocked.
    fn role_changed(&self, ctx: Ctx<'_>, is_primary: bool) {
        role::set_primary(is_primary);
        if is_primary {
            quarantine::begin(ctx, "a promotion");
        } else if let Some(mut step) = Step::begin(ctx, &[]) {
            // The new primary has the locks that are away here, and does not send them again.
            restore::end_delay();
            step.put_back();
            let now = step.now.at;
            step.engine().abdicate(&Verdict::Unblocked, now);
            step.end();
        }
        timers::drain_before_sleep();
    }

    fn replica_connected(&self, ctx: Ctx<'_>) {
        journal::replica_connected(ctx);
    }

    fn info(&self) -> Vec<(&'static CStr, Field)> {
        let Some(state) = state::borrow() else { return Vec::new() };
        let engine = &state.engine;
        let (stats, now) = (engine.stats, clock::now().0.at);
        let numbers = [
            (c"held", data_type::count() as u64),
            (c"waiters", engine.queue().len() as u64),
            (c"places", engine.queue().places() as u64),
            (
                c"longest_wait",
                engine.queue().iter().map(|(_, waiter)| now.since(waiter.since)).max().unwrap_or(0),
            ),
            (c"sessions", engine.ties() as u64),
            (c"last_fence", engine.counter.last().get()),
            (c"grants", stats.grants),
            (c"refusals", stats.refusals),
            (c"handoffs", stats.handoffs),
            (c"releases", stats.releases),
            (c"lapses", stats.lapses),
            (c"late_renewals", stats.late_renewals),
            (c"late_releases", stats.late_releases),
            (c"revocations", stats.revocations),
            (c"closures", stats.closures),
            (c"deadlocks", stats.deadlocks),
            (c"restored", stats.restored),
            (c"panics", shield::panics()),
        ];
        let numbers = numbers.into_iter().map(|(name, number)| (name, Field::Number(number)));
        let settings =
            settings::SETTINGS.map(|setting| (setting.name.to_string_lossy().into_owned(), setting.shown()));
        let parts = [
            (c"waits", parts(&engine.waits)),
            (c"holds", parts(&engine.holds)),
            (c"settings", Field::Parts(settings.into())),
        ];
        numbers.chain(parts).collect()
    }

    fn load(&self, key: Option<KeyBuf>, bytes: &[u8]) -> Result<Lock, DecodeError> {
        let lock = decode_lock(bytes, clock::now().1)?;
        let Some(fence) = lock.iter().map(|(_, lease)| lease.fence).max() else { return Ok(lock) };
        if is_from_a_client()
            && state::borrow()
                .is_some_and(|state| fence > state.engine.counter.ceiling(clock::now().0.wall_micros))
            && !arrives_with_its_slot(key.as_ref())
        {
            return Err(DecodeError::Invalid("fence: it is more than a day ahead of this server's clock"));
        }
        raise(fence);
        // Whether it has a native TTL is known when all is loaded.
        if let Some(key) = key.filter(|_| is_loading()) {
            restore::watch(key.as_key(), Some(lock.latest()));
        }
        Ok(lock)
    }

    fn too_new(&self, key: Option<KeyBuf>) {
        if is_from_a_client() && arrives_with_its_slot(key.as_ref()) {
            drain::cancel_import();
        }
    }

    fn save(&self, lock: &Lock) -> Vec<u8> {
        departure::encoded(lock);
        encode_lock(lock, clock::now().1)
    }

    fn rewrite(&self, lock: &Lock) -> Vec<Vec<u8>> {
        encode_records(lock, last_fence(), clock::now().1).collect()
    }

    fn remembered(&self) -> Remembered {
        let offset = clock::now().1;
        Remembered {
            fence: last_fence().get(),
            quarantine: quarantine::last_recorded(),
            lost: restore::copies(|lock| encode_lock(lock, offset)),
        }
    }

    fn load_remembered(&self, remembered: Remembered) -> Result<(), DecodeError> {
        let fence = Fence::new(remembered.fence).ok_or(DecodeError::Invalid("fence counter"))?;
        raise(fence);
        quarantine::recorded(remembered.quarantine);
        for (key, bytes) in remembered.lost {
            restore::taken(key, decode_lock(&bytes, clock::now().1)?, true);
        }
        Ok(())
    }
}

fn last_fence() -> Fence {
    state::borrow().map_or(Fence::default(), |state| state.engine.counter.last())
}

/// Takes note of a token that was loaded.
fn raise(fence: Fence) {
    if let Some(mut state) = state::borrow() {
        state.engine.counter.raise(fence);
    }
}

/// Whether a value that is read now comes by RESTORE, and not from this server's own files or its primary.
fn is_from_a_client() -> bool {
    role::is_primary() && !is_loading()
}

fn arrives_with_its_slot(key: Option<&KeyBuf>) -> bool {
    key.is_some_and(|key| import::is_elsewhere(key.as_key()))
}

fn is_loading() -> bool {
    detached::with(|ctx| ctx.flags().is_loading())
}

/// Counts by bounds in milliseconds, as INFO shows them.
fn parts(durations: &Durations) -> Field {
    let buckets = durations.buckets().map(|(bound, count)| (format!("le_{bound}"), count));
    let totals = [("count".to_owned(), durations.count()), ("sum".to_owned(), durations.sum())];
    Field::Parts(buckets.chain(totals).map(|(name, number)| (name, number.to_string())).collect())
}

/// The server and the module read different clocks, and round. So the server may expire a lock this much before its
/// lease ends, in milliseconds. The lock then comes back until the end, but nothing went wrong.
const SAME_END: u64 = 2;

/// The server has expired or evicted a lock. If a lease in it runs, the lock comes back. Grant nothing here: replicas
/// would get the server's DEL of this key after the grant.
///
/// Valkey also tells of an expiry when a command sets a time in the past. That was meant, and the key was alive until
/// then.
fn taken(ctx: Ctx<'_>, mut departure: Departure, is_evicted: bool) {
    let has_lapsed = departure.lock.latest() <= clock::now().0.at;
    if has_lapsed || (departure.is_alive && !is_evicted) {
        for _ in departure.lock.iter().filter(|_| has_lapsed) {
            ctx.notify(raw::REDISMODULE_NOTIFY_MODULE, c"lock.lapsed", departure.name());
        }
        // The lease has ended here, even if a dump has just read the lock. MIGRATE did not move it.
        departure.is_moved = false;
        return conclude(Some(departure), Some(Means::Deletion));
    }
    let db = departure.db.unwrap_or_else(|| ctx.db());
    let (key, lock) = (Key { db, name: departure.name().as_bytes() }.to_buf(), departure.lock);
    restore::taken(key.clone(), lock.clone(), is_evicted);
    if is_evicted || lock.latest().since(clock::now().0.at) > SAME_END {
        leave(Message::Restored { key, lock, is_evicted });
    }
    // A key can expire under a command that then blocks. Newer nodes of a cluster look for every key in the slot of
    // that command, even when they call back.
    if is_evicted || !role::is_cluster() {
        events::follow_up(ctx);
    }
    // From now on the server calls `before_sleep`.
    unconfirmed::watch();
    timers::drain_before_sleep();
}

/// Whether a key that a lock leaves is still there, and its native TTL surely still runs for the server.
fn is_alive(db: Option<Db>, name: Str<'_>) -> bool {
    let end = db.and_then(|db| peek(db, name, |key| key.native_end()));
    end.is_some_and(|end| end > clock::wall_millis()) && !clock::server_may_be_ahead()
}

/// Looks at a key of any database, outside of a command.
fn peek<T>(db: Db, name: Str<'_>, look: impl FnOnce(&mut OpenKey<'_>) -> T) -> T {
    detached::with(|ctx| {
        ctx.select(db);
        look(&mut OpenKey::for_peeking(ctx, name))
    })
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
    let key = Key { db, name: key.as_bytes() }.to_buf();
    if has_arrived {
        let ties = lock
            .iter()
            .filter_map(|(owner, lease)| {
                Some((owner.clone(), lease.client.filter(|client| client.is_tied())?))
            })
            .collect();
        leave(Message::Note(Note::Arrived { key: key.clone(), ties }));
    }
    // A payload brings its own deadline, whatever time to live was said with it. And a lock can arrive without one, when
    // it was just put back or made persistent.
    if changes_ttl || event == b"restore" || !has_ttl {
        leave(Message::Note(Note::Mirror(key)));
    }
}

/// How many keys are looked at in a tick of the server, for slots that have moved.
const KEYS_A_TICK: usize = 500;

/// How many were looked at in this round.
static LOOKED_AT: AtomicUsize = AtomicUsize::new(0);

/// The server does not tell when a slot moves. Waiters of a slot that has gone are told so when their line is looked
/// at: some lines a tick, one after the other, so that a node with many is not held up.
fn look_for_moved_slots() {
    let Some(state) = state::borrow().filter(|state| !state.engine.queue().is_empty()) else { return };
    let from = LOOKED_AT.load(Ordering::Relaxed);
    let samples = state.engine.queue().samples().skip(from).take(KEYS_A_TICK);
    let notes: Vec<Note> = samples.map(|key| Note::Key(key.to_buf())).collect();
    drop(state);
    LOOKED_AT.store(if notes.len() < KEYS_A_TICK { 0 } else { from + KEYS_A_TICK }, Ordering::Relaxed);
    notes.into_iter().map(Message::Note).for_each(leave);
}
