//! Lets the caller wait for the reply to an inner command that another module has blocked.
//!
//! The server calls `arrived` once, then `answer` unless the caller is gone, and at last `free`.

use super::api::{optional, required};
use super::inner_call::CallReply;
use super::rights::WriteCtx;
use super::shield::locked_shield;
use redis_module::raw;
use std::ffi::{c_int, c_void};

const CANNOT_WAIT: &str =
    "ERR the server can't block this client until the reply is ready. The guarded command has run";

/// Blocks the caller until the promised reply arrives. A caller that can't be blocked gets an error.
pub(super) fn wait_for(ctx: &WriteCtx, promise: &CallReply) {
    assert!(promise.is_promise());

    let set_handler = optional!(RedisModule_CallReplyPromiseSetUnblockHandler);
    let Some(set_handler) = set_handler.filter(|_| !ctx.denies_blocking()) else {
        return ctx.reply_error(CANNOT_WAIT);
    };

    // SAFETY: a living context of a command whose caller may be blocked.
    let caller = unsafe { required!(RedisModule_BlockClient)(ctx.raw(), Some(answer), None, Some(free), 0) };
    if caller.is_null() {
        return ctx.reply_error(CANNOT_WAIT);
    }

    // SAFETY: a living promise. The handler stays set when that is freed.
    unsafe { set_handler(promise.raw(), Some(arrived), caller.cast()) };
}

unsafe extern "C" fn arrived(
    _ctx: *mut raw::RedisModuleCtx,
    reply: *mut raw::RedisModuleCallReply,
    caller: *mut c_void,
) {
    locked_shield("late reply", (), || {
        // SAFETY: the handle lives until it is unblocked, even if its connection has closed. The module owns the reply.
        unsafe { required!(RedisModule_UnblockClient)(caller.cast(), reply.cast()) };
    });
}

unsafe extern "C" fn answer(
    ctx: *mut raw::RedisModuleCtx,
    _argv: *mut *mut raw::RedisModuleString,
    _argc: c_int,
) -> c_int {
    locked_shield("late reply", (), || {
        // SAFETY: the server's context for this callback. The private data is the reply, which lives until `free`.
        unsafe {
            let reply = required!(RedisModule_GetBlockedClientPrivateData)(ctx);
            required!(RedisModule_ReplyWithCallReply)(ctx, reply.cast());
        }
    });

    raw::REDISMODULE_OK as c_int
}

unsafe extern "C" fn free(_ctx: *mut raw::RedisModuleCtx, reply: *mut c_void) {
    locked_shield("late reply", (), || {
        // SAFETY: the reply that `arrived` has passed on, freed once.
        unsafe { required!(RedisModule_FreeCallReply)(reply.cast()) };
    });
}
