//! Blocked clients. Each is unblocked exactly once, even if its connection has closed.

use super::api::required;
use super::callbacks::{BlockedId, callbacks};
use super::context::{Ctx, Rights};
use super::rights::{ReadCtx, WriteCtx};
use super::shield::locked_shield;
use redis_module::raw;
use std::ffi::{c_int, c_void};
use std::ptr::null_mut;

/// A blocked client. Unblocking it uses this up, so that can't happen twice.
#[derive(Debug)]
pub(crate) struct Blocked {
    handle: *mut raw::RedisModuleBlockedClient,
}

// SAFETY: the server lets any thread unblock a client.
unsafe impl Send for Blocked {}

impl Blocked {
    /// Blocks the caller. The server gets no timeout: if it ran out in the tick in which the client is unblocked,
    /// some servers would never reply. It gets a timeout callback, but only for CLIENT UNBLOCK, if `may_unblock` allows that.
    pub(crate) fn block(ctx: &WriteCtx, may_unblock: bool) -> Option<Self> {
        let timeout: raw::RedisModuleCmdFunc = if may_unblock { Some(unblocked) } else { None };

        // SAFETY: a living context of a command whose caller may be blocked.
        let handle = unsafe {
            required!(RedisModule_BlockClient)(ctx.raw(), Some(answer), timeout, Some(answered), 0)
        };

        if handle.is_null() {
            return None;
        }

        // SAFETY: the handle was just made.
        unsafe { required!(RedisModule_SetDisconnectCallback)(handle, Some(disconnected)) };
        Some(Self { handle })
    }

    pub(crate) fn id(&self) -> BlockedId {
        BlockedId { address: self.handle.addr() }
    }

    /// Unblocks the client. In the same event-loop iteration the server calls `answer`, and then `answered`.
    pub(crate) fn unblock(self) {
        // SAFETY: a handle is unblocked once. The private data is the handle itself, which is only compared.
        unsafe { required!(RedisModule_UnblockClient)(self.handle, self.handle.cast::<c_void>()) };
    }

    /// Unblocks a client that is gone or has its answer. The server calls neither `answer` nor `answered`.
    pub(crate) fn unblock_silently(self) {
        // SAFETY: as in `unblock`; without private data `answered` is not called.
        unsafe { required!(RedisModule_UnblockClient)(self.handle, null_mut()) };
    }
}

unsafe extern "C" fn answer(
    ctx: *mut raw::RedisModuleCtx,
    _argv: *mut *mut raw::RedisModuleString,
    _argc: c_int,
) -> c_int {
    locked_shield("reply of a waiter", (), || {
        // SAFETY: the server's context for this callback; the private data is what `unblock` gave.
        let (ctx, data) =
            unsafe { (ReadCtx::from_raw(ctx), required!(RedisModule_GetBlockedClientPrivateData)(ctx)) };
        if !data.is_null() {
            callbacks().answer(&ctx, BlockedId { address: data.addr() });
        }
    });

    raw::REDISMODULE_OK as c_int
}

unsafe extern "C" fn answered(_ctx: *mut raw::RedisModuleCtx, data: *mut c_void) {
    locked_shield("end of a waiter", (), || callbacks().answered(BlockedId { address: data.addr() }));
}

unsafe extern "C" fn unblocked(
    ctx: *mut raw::RedisModuleCtx,
    _argv: *mut *mut raw::RedisModuleString,
    _argc: c_int,
) -> c_int {
    locked_shield("CLIENT UNBLOCK", (), || {
        // SAFETY: the server's context for this callback.
        let (ctx, handle) =
            unsafe { (ReadCtx::from_raw(ctx), required!(RedisModule_GetBlockedClientHandle)(ctx)) };
        callbacks().unblocked(&ctx, BlockedId { address: handle.addr() });
    });

    raw::REDISMODULE_OK as c_int
}

unsafe extern "C" fn disconnected(ctx: *mut raw::RedisModuleCtx, handle: *mut raw::RedisModuleBlockedClient) {
    // SAFETY: the server's context for this callback.
    let ctx = unsafe { Ctx::from_raw(ctx) };

    locked_shield("disconnect", (), || callbacks().disconnected(&ctx, BlockedId { address: handle.addr() }));
}
