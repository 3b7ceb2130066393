//! The stream to which the server saves locks, or from which it loads them: a dump, an AOF, or the payload of DUMP.

use super::api::{optional, required};
use super::lookahead;
use super::names::REDISLOCK_APPLY;
use super::string::Str;
use redis_module::raw;
use redislock_core::{Db, KeyBuf};
use std::ffi::{CStr, CString, c_char};
use std::marker::PhantomData;
use std::ptr::NonNull;
use std::slice;

/// No command has this name. The server prints it when it [fails](Io::fail) a file.
const NO_COMMAND: &CStr = c"none: redislock stops this save because of the bug above";

/// The stream of the callback that runs now.
#[derive(Clone, Copy)]
pub(super) struct Io<'a> {
    raw: *mut raw::RedisModuleIO,
    _callback: PhantomData<&'a ()>,
}

impl Io<'_> {
    /// # Safety
    /// `raw` is the stream that the server passed to the callback which runs now, and the result ends with it.
    pub(super) unsafe fn from_raw(raw: *mut raw::RedisModuleIO) -> Self {
        Self { raw, _callback: PhantomData }
    }

    /// Writes a warning to the server's log.
    pub(super) fn log(self, text: &str) {
        let Ok(text) = CString::new(text) else { return };
        let log = required!(RedisModule_LogIOError);

        // SAFETY: a living stream; `%s` takes the text.
        unsafe { log(self.raw, c"warning".as_ptr(), c"%s".as_ptr(), text.as_ptr()) };
    }

    /// The key that is loaded. Redis 6.2 does not tell its database, which is most often the first one.
    pub(super) fn key(self) -> Option<KeyBuf> {
        // SAFETY: a living stream. The name lives as long, and null is checked.
        unsafe {
            let name = NonNull::new(required!(RedisModule_GetKeyNameFromIO)(self.raw).cast_mut())?;
            let db = optional!(RedisModule_GetDbIdFromIO).map_or(0, |db| db(self.raw));
            let name = Str::from_raw(name.as_ptr()).as_bytes().into();

            Some(KeyBuf { db: Db(db.unsigned_abs()), name })
        }
    }

    pub(super) fn save_number(self, number: u64) {
        // SAFETY: a living stream.
        unsafe { required!(RedisModule_SaveUnsigned)(self.raw, number) };
    }

    pub(super) fn save_bytes(self, bytes: &[u8]) {
        // SAFETY: a living stream; the bytes are copied.
        unsafe { required!(RedisModule_SaveStringBuffer)(self.raw, bytes.as_ptr().cast(), bytes.len()) };
    }

    /// Writes `LOCK.APPLY key record` to an AOF that is being rewritten.
    pub(super) fn save_record(self, key: Str<'_>, record: &[u8]) {
        let emit = required!(RedisModule_EmitAOF);
        let start = record.as_ptr().cast::<c_char>();

        // SAFETY: a living stream; `s` takes the key, `b` a pointer and a length.
        unsafe { emit(self.raw, REDISLOCK_APPLY.as_ptr(), c"sb".as_ptr(), key.raw(), start, record.len()) };
    }

    /// Makes the server treat this file as after a write error: it deletes it, keeps the old one, and reports the failure.
    /// A forked child then exits with 1.
    ///
    /// The API has no call for that. But an attempt to write an unknown command marks any stream as failed.
    pub(super) fn fail(self) {
        // SAFETY: a living stream; the format takes no arguments.
        unsafe { required!(RedisModule_EmitAOF)(self.raw, NO_COMMAND.as_ptr(), c"".as_ptr()) };
    }

    /// Reads a number. A broken stream gives 0, and the server notices that by itself.
    pub(super) fn load_number(self) -> u64 {
        // SAFETY: a living stream.
        unsafe { required!(RedisModule_LoadUnsigned)(self.raw) }
    }

    /// Reads a string; `None` if there is none.
    pub(super) fn load_bytes(self) -> Option<Vec<u8>> {
        let mut len = 0;

        // SAFETY: a living stream. The buffer is freed after it was copied.
        unsafe {
            let buffer = NonNull::new(required!(RedisModule_LoadStringBuffer)(self.raw, &raw mut len))?;
            let bytes = slice::from_raw_parts(buffer.as_ptr().cast::<u8>(), len).to_vec();

            required!(RedisModule_Free)(buffer.as_ptr().cast());
            Some(bytes)
        }
    }

    /// Whether the module's data in a dump is known to end here.
    pub(super) fn is_at_end(self) -> bool {
        // SAFETY: a living stream.
        unsafe { lookahead::is_at_end(self.raw) == Some(true) }
    }
}
