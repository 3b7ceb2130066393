//! A context that is always valid, for callbacks that get none from the server.

use super::api::optional;
use super::context::Ctx;
use super::main_thread::MainThread;
use redis_module::raw;
use std::ptr::null_mut;

static CONTEXT: MainThread<*mut raw::RedisModuleCtx> = MainThread::new(null_mut());

/// Creates the context. Returns whether the server gave one.
pub(crate) fn start(ctx: Ctx<'_>) -> bool {
    let Some(make) = optional!(RedisModule_GetDetachedThreadSafeContext) else { return false };

    // SAFETY: a living context. The new one is never freed, since the module is never unloaded.
    let context = unsafe { make(ctx.raw()) };
    *CONTEXT.borrow() = context;
    !context.is_null()
}

/// Runs something with the context. It is there from the moment when the module is loaded.
pub(crate) fn with<T>(f: impl FnOnce(Ctx<'_>) -> T) -> T {
    let context = *CONTEXT.borrow();
    assert!(!context.is_null(), "created before anything is registered with the server");

    // SAFETY: the context is never freed, and all callbacks hold the server's global lock.
    f(unsafe { Ctx::from_raw(context) })
}
