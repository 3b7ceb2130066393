//! Gives each lock of a dump the native TTL that its leases call for.
//!
//! The dump's own may be wrong: a primary wrote it by another wall clock, and a lock that was evicted has none. The
//! server adds a key only after the module has decoded its value. So each lock is corrected when the next one is
//! decoded, which needs no memory and adds no pause at the end of the load.
//!
//! Valkey 9.1 also makes the primary's dump the base of a replica's AOF. After a restart, its deadlines would be
//! compared with the wrong wall clock. So each lock of such a dump is appended once more, with this server's times.

use crate::ffi::key::{self, Content};
use crate::ffi::main_thread::MainThread;
use crate::ffi::string::OwnedStr;
use crate::ffi::{Ctx, OpenKey, data_type, detached, events};
use crate::server::clock;
use redislock_core::record::encode_records;
use redislock_core::{Db, Fence, KeyBuf};

/// How many locks are appended to the AOF in one event-loop iteration.
const BATCH: usize = 1_000;

static LOAD: MainThread<Load> = MainThread::new(Load::NONE);

struct Load {
    /// The key of the lock that was decoded last.
    last: Option<KeyBuf>,
    /// With `repl-diskless-load swapdb`, the keys of a full sync are out of reach until all are loaded.
    out_of_reach: Vec<KeyBuf>,
    /// The other keys of a full sync.
    synced: Vec<KeyBuf>,
    append: Append,
}

/// Whether the synced locks are to be appended to the AOF.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Append {
    No,
    /// The load is over, and the server has yet to decide how its AOF begins.
    Perhaps,
    Yes,
}

impl Load {
    const NONE: Self = Self { last: None, out_of_reach: Vec::new(), synced: Vec::new(), append: Append::No };
}

/// A load begins, and replaces all keys.
pub(crate) fn begin() {
    *LOAD.borrow() = Load::NONE;
}

/// A lock was decoded for this key.
pub(crate) fn decoded(key: KeyBuf) {
    correct_last();
    LOAD.borrow().last = Some(key);
}

/// The server has added the lock that was decoded last.
pub(crate) fn correct_last() {
    let Some(key) = LOAD.borrow().last.take() else { return };
    let is_reached =
        correct(&key, &[Db(0)]) || (!key::server_tells_db() && correct(&key, &databases_in_use()));

    if events::is_full_sync() {
        let load = &mut *LOAD.borrow();
        let keys = if is_reached { &mut load.synced } else { &mut load.out_of_reach };
        keys.push(key);
    }
}

/// All keys of the dump are in their databases.
pub(crate) fn finish() {
    correct_last();

    let keys = std::mem::take(&mut LOAD.borrow().out_of_reach);
    let databases = databases_in_use();
    for key in &keys {
        correct(key, &databases);
    }

    let load = &mut *LOAD.borrow();
    load.synced.extend(keys);
    if !load.synced.is_empty() {
        load.append = Append::Perhaps;
    }
}

/// Whether [`append_to_aof`] has something to do.
pub(super) fn has_work() -> bool {
    LOAD.borrow().append != Append::No
}

/// Appends the next locks of a full sync to the AOF, if it begins with the primary's dump. This changes the database
/// that is selected.
pub(super) fn append_to_aof(ctx: Ctx<'_>) {
    if Ctx::must_not_replicate() {
        return;
    }

    let timing = clock::timing(true);
    for key in next_batch(ctx) {
        let name = OwnedStr::new(&key.name);
        ctx.select(key.db);

        if let Content::Lock(lock) = OpenKey::for_peeking(ctx, name.as_str()).content() {
            for record in encode_records(lock, Fence::default(), timing) {
                ctx.replicate_record(name.as_str(), &record);
            }
        }
    }
}

fn next_batch(ctx: Ctx<'_>) -> Vec<KeyBuf> {
    let load = &mut *LOAD.borrow();

    // A server that does not reuse the dump has forked by now, to write a base of its own.
    let flags = ctx.flags();
    if load.append == Append::Perhaps && flags.has_aof() && !flags.has_child() {
        load.append = Append::Yes;
    }

    let batch = match load.append {
        Append::Yes => load.synced.split_off(load.synced.len().saturating_sub(BATCH)),
        Append::No | Append::Perhaps => Vec::new(),
    };
    if batch.is_empty() {
        *load = Load::NONE;
    }
    batch
}

/// Corrects the lock at a key, or if that is in database 0, in each of these: Redis 6.2 names that database for every
/// key, and so do later servers with `swapdb`. For other locks of the name, the correction is right as well.
///
/// Returns whether the lock that was loaded last is among them.
fn correct(key: &KeyBuf, instead_of_0: &[Db]) -> bool {
    let name = OwnedStr::new(&key.name);
    let offset = clock::now().1;
    let databases = if key.db == Db(0) { instead_of_0 } else { &[key.db] };

    detached::with(|ctx| {
        let mut is_reached = false;
        for db in databases {
            ctx.select(*db);
            let mut open = OpenKey::for_ttl(ctx, name.as_str());
            open.mirror(offset);
            is_reached |= matches!(open.content(), Content::Lock(lock) if data_type::is_last_loaded(lock));
        }
        is_reached
    })
}

/// The databases that have keys.
fn databases_in_use() -> Vec<Db> {
    detached::with(|ctx| {
        let select = |db: &Db| {
            ctx.select(*db);
            ctx.db() == *db
        };
        (0..).map(Db).take_while(select).filter(|_| ctx.has_keys()).collect()
    })
}
