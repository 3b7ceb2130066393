//! Shows the module each command before the server runs it.

use super::api::required;
use super::callbacks::callbacks;
use super::detached;
use super::filtered::Filtered;
use super::main_thread::MainThread;
use super::shield::shield;
use redis_module::raw;
use std::ffi::c_int;
use std::ptr::null_mut;

static FILTER: MainThread<*mut raw::RedisModuleCommandFilter> = MainThread::new(null_mut());

/// Whether the server calls [`before_command`](super::Callbacks::before_command) from now on. That costs every command
/// a little. Don't turn it off from that callback.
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

unsafe extern "C" fn before(raw: *mut raw::RedisModuleCommandFilterCtx) {
    // SAFETY: the server's context for this callback.
    shield("command filter", (), || callbacks().before_command(unsafe { Filtered::from_raw(raw) }));
}
