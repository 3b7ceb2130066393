//! A command as the [command filter](super::command_filter) sees it.

use super::api::required;
use super::string::Str;
use redis_module::raw;
use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::ptr::null_mut;

/// A command that the server is about to look up. Any client may have sent it: rights are checked later.
pub(crate) struct Filtered<'a> {
    raw: *mut raw::RedisModuleCommandFilterCtx,
    _callback: PhantomData<&'a ()>,
}

impl Filtered<'_> {
    /// # Safety
    /// `raw` is the context of the filter callback that runs now.
    pub(super) unsafe fn from_raw(raw: *mut raw::RedisModuleCommandFilterCtx) -> Self {
        Self { raw, _callback: PhantomData }
    }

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
