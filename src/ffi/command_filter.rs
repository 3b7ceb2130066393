//! Shows the module each command before the server runs it.

use super::api::required;
use super::callbacks::callbacks;
use super::detached;
use super::filtered::Filtered;
use super::shield::locked_shield;
use redis_module::raw;
use std::ffi::c_int;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

static FILTER: AtomicPtr<raw::RedisModuleCommandFilter> = AtomicPtr::new(null_mut());

/// Whether the server calls [`before_command`](super::Callbacks::before_command) from now on. That costs every command
/// a little. Don't turn it off from that callback.
pub(crate) fn set_enabled(is_wanted: bool) {
    // SAFETY: a living context; the callback is a function; a filter is removed once.
    detached::with(|ctx| unsafe {
        let filter = FILTER.load(Ordering::Relaxed);

        if is_wanted && filter.is_null() {
            let flags = raw::REDISMODULE_CMDFILTER_NOSELF as c_int;
            let filter = required!(RedisModule_RegisterCommandFilter)(ctx.raw(), Some(before), flags);
            FILTER.store(filter, Ordering::Relaxed);
        } else if !is_wanted && !filter.is_null() {
            required!(RedisModule_UnregisterCommandFilter)(ctx.raw(), filter);
            FILTER.store(null_mut(), Ordering::Relaxed);
        }
    });
}

unsafe extern "C" fn before(raw: *mut raw::RedisModuleCommandFilterCtx) {
    // SAFETY: the server's context for this callback.
    let command = unsafe { Filtered::from_raw(raw) };

    locked_shield("command filter", (), || {
        detached::with_rights(|ctx| callbacks().before_command(ctx, command))
    });
}
