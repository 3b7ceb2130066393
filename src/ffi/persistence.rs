//! The callbacks of the data type that save and load: locks, and the module's data beside the keys.
//!
//! A file that lacks a part because of a panic must not replace the last good one. So each callback that saves
//! [fails](Io::fail) its file then.

use super::callbacks::{AuxData, callbacks};
use super::io::Io;
use super::names::REDISLOCK_ENCODING;
use super::shield::locked_shield;
use super::string::Str;
use super::{detached, events, value};
use redis_module::raw;
use redislock_core::record::DecodeError;
use redislock_core::{Db, KeyBuf, Lock};
use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The module writes a mark after the keys of a dump. Reading it is the only callback that comes after the last key, while
/// the load still runs.
pub(super) const AFTER_KEYS: c_int = raw::REDISMODULE_AUX_AFTER_RDB as c_int;

const MARK: u64 = 0;

/// The number after the token. Dumps of 0.10.0 and earlier can have the end of a quarantine there, which a load skips.
const UNUSED: u64 = 0;

/// The address of the lock that was last read from a dump. It is only compared, never followed.
static LAST_LOADED: AtomicUsize = AtomicUsize::new(0);

/// Whether this is the very lock that was last read from a dump.
pub(crate) fn is_last_loaded(lock: &Lock) -> bool {
    std::ptr::from_ref(lock).addr() == LAST_LOADED.load(Ordering::Relaxed)
}

pub(super) unsafe extern "C" fn rdb_save(io: *mut raw::RedisModuleIO, value: *mut c_void) {
    // SAFETY: the server's stream for this callback, and a value of our type.
    let (io, lock) = unsafe { (Io::from_raw(io), value::lock(value)) };

    let is_saved = locked_shield("rdb_save", false, || {
        io.save_bytes(&callbacks().save(lock));
        true
    });

    // Commands that encode a single key may abort the server if that fails. DUMP and MIGRATE get a payload without the
    // lock instead, which RESTORE refuses.
    if !is_saved && events::is_saving() {
        io.fail();
    }
}

pub(super) unsafe extern "C" fn aof_rewrite(
    io: *mut raw::RedisModuleIO,
    key: *mut raw::RedisModuleString,
    value: *mut c_void,
) {
    // SAFETY: the server's stream and key for this callback, and a value of our type.
    let (io, key, lock) = unsafe { (Io::from_raw(io), Str::from_raw(key), value::lock(value)) };

    let is_saved = locked_shield("aof_rewrite", false, || {
        for record in callbacks().rewrite(lock) {
            io.save_record(key, &record);
        }
        true
    });

    if !is_saved {
        io.fail();
    }
}

pub(super) unsafe extern "C" fn aux_save(io: *mut raw::RedisModuleIO, when: c_int) {
    // SAFETY: the server's stream for this callback.
    save_aux(unsafe { Io::from_raw(io) }, when, true);
}

/// If this writes nothing, newer servers do not mention the module in the dump, and it can be loaded without the
/// module.
pub(super) unsafe extern "C" fn aux_save2(io: *mut raw::RedisModuleIO, when: c_int) {
    // SAFETY: the server's stream for this callback.
    save_aux(unsafe { Io::from_raw(io) }, when, false);
}

/// Writes the part before or after the keys. Unless it `is_required`, a part without content is left out.
fn save_aux(io: Io<'_>, when: c_int, is_required: bool) {
    let is_saved = locked_shield("aux_save", false, || {
        if when != AFTER_KEYS {
            let aux_data = callbacks().aux_data();

            if is_required || aux_data != AuxData::default() {
                save_aux_data(io, &aux_data);
            }
        } else if is_required || value::count() > 0 {
            io.save_number(MARK);
        }
        true
    });

    // The server ignores the failure of a part to which nothing was written.
    if !is_saved {
        io.save_number(MARK);
        io.fail();
    }
}

fn save_aux_data(io: Io<'_>, aux_data: &AuxData) {
    io.save_number(aux_data.fence);
    io.save_number(UNUSED);
    io.save_number(aux_data.evicted.len() as u64);

    for (key, lock) in &aux_data.evicted {
        io.save_number(key.db.get().into());
        io.save_bytes(&key.name);
        io.save_bytes(lock);
    }
}

pub(super) unsafe extern "C" fn rdb_load(io: *mut raw::RedisModuleIO, encoding: c_int) -> *mut c_void {
    // SAFETY: the server's stream for this callback.
    let io = unsafe { Io::from_raw(io) };

    locked_shield("rdb_load", null_mut(), || {
        let Some(lock) = load_lock(io, encoding) else {
            detached::with_rights(|ctx| callbacks().unreadable(ctx, io.key()));
            return null_mut();
        };

        let value = value::of(lock, &io.key().unwrap_or_default().name);
        LAST_LOADED.store(value.addr().get(), Ordering::Relaxed);
        value.as_ptr().cast()
    })
}

fn load_lock(io: Io<'_>, encoding: c_int) -> Option<Lock> {
    if is_too_new(io, encoding) {
        return None;
    }

    let bytes = io.load_bytes()?;
    let log = |error: &DecodeError| {
        let advice = if matches!(error, DecodeError::Version(_)) { ". Load a newer module." } else { "" };
        io.log(&format!("redislock: a lock can't be read: {error}{advice}"));
    };

    detached::with_rights(|ctx| callbacks().load(ctx, io.key(), &bytes)).inspect_err(log).ok()
}

fn is_too_new(io: Io<'_>, encoding: c_int) -> bool {
    let newest = REDISLOCK_ENCODING as c_int;
    if encoding > newest {
        io.log(&format!(
            "redislock: encoding {encoding} was written by a newer build; this one reads up to {newest}. \
             Load a newer module."
        ));
    }

    encoding > newest
}

pub(super) unsafe extern "C" fn aux_load(io: *mut raw::RedisModuleIO, encoding: c_int, when: c_int) -> c_int {
    // SAFETY: the server's stream for this callback.
    let io = unsafe { Io::from_raw(io) };

    locked_shield("aux_load", raw::REDISMODULE_ERR as c_int, || {
        if is_too_new(io, encoding) {
            return raw::REDISMODULE_ERR as c_int;
        }
        if when == AFTER_KEYS {
            io.load_number();
            detached::with_rights(|ctx| callbacks().keys_read(ctx));
            return raw::REDISMODULE_OK as c_int;
        }

        match callbacks().load_aux_data(load_aux_data(io, encoding)) {
            Ok(()) => raw::REDISMODULE_OK as c_int,
            Err(error) => {
                io.log(&format!("redislock: the module's data in the dump can't be read: {error}"));
                raw::REDISMODULE_ERR as c_int
            }
        }
    })
}

fn load_aux_data(io: Io<'_>, encoding: c_int) -> AuxData {
    let fence = io.load_number();
    if encoding == 1 && io.is_at_end() {
        return AuxData { fence, ..AuxData::default() };
    }

    let _unused = io.load_number();
    let count = io.load_number();
    let evicted = (0..count).map_while(|_| {
        let db = Db(u32::try_from(io.load_number()).ok()?);
        Some((KeyBuf { db, name: io.load_bytes()?.into() }, io.load_bytes()?))
    });

    AuxData { fence, evicted: evicted.collect() }
}
