//! Shows the module each command before the server runs it.

use super::api::required;
use super::callbacks::callbacks;
use super::detached;
use super::main_thread::MainThread;
use super::shield::shield;
use super::string::Str;
use redis_module::raw;
use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::ptr::null_mut;

static FILTER: MainThread<*mut raw::RedisModuleCommandFilter> = MainThread::new(null_mut());

/// Whether the server calls [`before_command`](super::Callbacks::before_command) from now on. That costs every command
/// a little. Don't call this from that callback.
pub(crate) fn set_enabled(is_wanted: bool) {
    let mut filter = FILTER.borrow();

    // SAFETY: a living context; the callback is a function; a filter is removed once.
    detached::with(|ctx| unsafe {
        if is_wanted && filter.is_null() {
            let flags = raw::REDISMODULE_CMDFILTER_NOSELF as c_int;
            *filter = required!(RedisModule_RegisterCommandFilter)(ctx.raw(), Some(before), flags);
        } else if !is_wanted && !filter.is_null() {
            required!(RedisModule_UnregisterCommandFilter)(ctx.raw(), *filter);
            *filter = null_mut();
        }
    });
}

/// A command that the server is about to look up. Any client may have sent it: rights are checked later.
pub(crate) struct Filtered<'a> {
    raw: *mut raw::RedisModuleCommandFilterCtx,
    _callback: PhantomData<&'a ()>,
}

impl Filtered<'_> {
    /// A word of the command, beginning with its name; empty beyond the last one.
    pub(crate) fn word(&self, index: c_int) -> &[u8] {
        // SAFETY: the server's context for this callback. The word lives until the command is replaced.
        unsafe {
            let word = required!(RedisModule_CommandFilterArgGet)(self.raw, index);
            if word.is_null() { &[] } else { Str::from_raw(word.cast()).as_bytes() }
        }
    }

    /// Whether a word is this one, in any letter case.
    pub(crate) fn is(&self, index: c_int, word: &str) -> bool {
        self.word(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Has the server run another command with the same arguments.
    pub(crate) fn rename(self, name: &CStr) {
        // SAFETY: the server's context for this callback. The server owns the new string from here on.
        unsafe {
            let name = required!(RedisModule_CreateString)(null_mut(), name.as_ptr(), name.count_bytes());
            required!(RedisModule_CommandFilterArgReplace)(self.raw, 0, name);
        }
    }
}

unsafe extern "C" fn before(raw: *mut raw::RedisModuleCommandFilterCtx) {
    shield("command filter", (), || callbacks().before_command(Filtered { raw, _callback: PhantomData }));
}
