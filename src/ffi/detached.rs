//! A context that is always valid, for callbacks that get none from the server. It has its own selected database.

use super::api::optional;
use super::context::{Ctx, Rights};
use super::main_thread::assert_server_lock;
use redis_module::raw;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

static CONTEXT: AtomicPtr<raw::RedisModuleCtx> = AtomicPtr::new(null_mut());

/// Creates the context. Returns whether the server gave one.
pub(crate) fn start(ctx: &Ctx) -> bool {
    let Some(make) = optional!(RedisModule_GetDetachedThreadSafeContext) else { return false };

    // SAFETY: a living context. The new one is never freed, since the module is never unloaded.
    let context = unsafe { make(ctx.raw()) };
    CONTEXT.store(context, Ordering::Relaxed);
    !context.is_null()
}

/// Runs something with the context, and with no more rights than every callback has.
pub(crate) fn with<T>(f: impl FnOnce(&Ctx) -> T) -> T {
    with_rights(f)
}

/// Runs something with the context, and with the rights that the caller has. The caller's database stays selected.
pub(crate) fn like<C: Rights, T>(_caller: &C, f: impl FnOnce(&C) -> T) -> T {
    with_rights(f)
}

/// Runs a callback with the context, and with the rights that [`Callbacks`](super::Callbacks) gives it.
pub(super) fn with_rights<C: Rights, T>(f: impl FnOnce(&C) -> T) -> T {
    assert_server_lock();

    let context = CONTEXT.load(Ordering::Relaxed);
    assert!(!context.is_null(), "created before anything is registered with the server");

    // SAFETY: the context is never freed, and this thread holds the server's global lock.
    f(&unsafe { C::from_raw(context) })
}
