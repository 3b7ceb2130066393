//! The identity of one of the server's strings.

use super::api::required;
use super::main_thread::assert_server_lock;
use super::string::Str;
use redis_module::raw;
use std::ptr::null_mut;

/// Recognizes a string of the server in a later callback. It keeps the string alive, so that no other one gets its address.
///
/// It gives no bytes: when a command ends, the server may move those of each argument that a module holds.
pub(crate) struct StrIdentity {
    raw: *mut raw::RedisModuleString,
}

// SAFETY: only `drop` touches the string, and it checks that its thread holds the server's lock.
unsafe impl Send for StrIdentity {}

impl StrIdentity {
    pub(crate) fn of(string: Str<'_>) -> Self {
        // SAFETY: a living string. Without a context, only `drop` releases it.
        Self { raw: unsafe { required!(RedisModule_HoldString)(null_mut(), string.raw()) } }
    }

    /// Whether this is the same string in memory, not only one with the same bytes.
    pub(crate) fn is(&self, string: Str<'_>) -> bool {
        self.raw == string.raw()
    }
}

impl Drop for StrIdentity {
    fn drop(&mut self) {
        assert_server_lock();

        // SAFETY: held by this module, and released once.
        unsafe { required!(RedisModule_FreeString)(null_mut(), self.raw) };
    }
}
