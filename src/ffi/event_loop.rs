//! The server's event loop. Modules can wake and watch it from Redis 7.0 on.

use super::api::{is_ok, optional, required};
use super::callbacks::callbacks;
use super::context::Rights;
use super::detached;
use super::rights::WriteCtx;
use super::shield::locked_shield;
use redis_module::raw;
use std::ffi::c_void;
use std::ptr::null_mut;

const LOOP: raw::RedisModuleEvent =
    raw::RedisModuleEvent { id: raw::REDISMODULE_EVENT_EVENTLOOP, dataver: 1 };

/// Whether [`wake`] works on this server.
pub(crate) fn can_wake() -> bool {
    optional!(RedisModule_EventLoopAddOneShot).is_some()
}

/// Makes the event loop begin its next iteration at once. Some servers look up the next timer before the last
/// callbacks of an iteration. If such a callback sets a timer, the loop would sleep too long.
pub(crate) fn wake() {
    if let Some(add) = optional!(RedisModule_EventLoopAddOneShot) {
        // SAFETY: the callback is a function, and needs no data.
        unsafe { add(Some(woken), null_mut()) };
    }
}

unsafe extern "C" fn woken(_data: *mut c_void) {}

/// From now on the server calls [`before_sleep`](super::Callbacks::before_sleep) and
/// [`after_sleep`](super::Callbacks::after_sleep). Returns `false` if it can't.
pub(crate) fn watch_iterations() -> bool {
    subscribe(Some(iteration_event))
}

/// Ends [`watch_iterations`]. Don't call this from an event's callback.
pub(crate) fn ignore_iterations() {
    subscribe(None);
}

fn subscribe(callback: raw::RedisModuleEventCallback) -> bool {
    // SAFETY: a living context; the callback is a function, or none.
    is_ok(detached::with(|ctx| unsafe {
        required!(RedisModule_SubscribeToServerEvent)(ctx.raw(), LOOP, callback)
    }))
}

unsafe extern "C" fn iteration_event(
    ctx: *mut raw::RedisModuleCtx,
    _event: raw::RedisModuleEvent,
    sub: u64,
    _data: *mut c_void,
) {
    match sub {
        raw::REDISMODULE_SUBEVENT_EVENTLOOP_BEFORE_SLEEP => {
            locked_shield("end of an event-loop iteration", (), || {
                // SAFETY: the server's context for this callback.
                callbacks().before_sleep(&unsafe { WriteCtx::from_raw(ctx) })
            });
        }
        raw::REDISMODULE_SUBEVENT_EVENTLOOP_AFTER_SLEEP => {
            locked_shield("event-loop iteration", (), || callbacks().after_sleep());
        }
        _ => {}
    }
}
