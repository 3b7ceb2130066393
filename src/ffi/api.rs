//! The functions of the server's API. The server fills in their pointers when it loads the module. Functions that it
//! does not know stay empty. Without all required ones, the module is not loaded.

use redis_module::raw;

/// The pointer of a function that every supported server has.
macro_rules! required {
    ($name:ident) => {{
        // SAFETY: the pointers are written while the module loads, on the main thread, and only read afterwards.
        #[allow(unused_unsafe, reason = "some callers are unsafe already")]
        let pointer = unsafe { redis_module::raw::$name };
        pointer.expect(concat!(stringify!($name), " was there when the module was loaded"))
    }};
}

/// The pointer of a function that only newer servers have.
macro_rules! optional {
    ($name:ident) => {{
        // SAFETY: the pointers are written while the module loads, on the main thread, and only read afterwards.
        #[allow(unused_unsafe, reason = "some callers are unsafe already")]
        let pointer = unsafe { redis_module::raw::$name };
        pointer
    }};
}

pub(crate) use {optional, required};

/// Whether this server has all required functions. This one came last, with Redis 6.2.2.
pub(crate) fn is_complete() -> bool {
    optional!(RedisModule_GetClientUserNameById).is_some()
}

/// Whether this is Redis 7.0 or later, or Valkey. That release changed how a module's calls are checked and replicated,
/// and no function of the API shows those changes. This one came with them.
pub(crate) fn is_redis_7_or_later() -> bool {
    optional!(RedisModule_GetCommand).is_some()
}

pub(crate) fn is_ok(status: std::ffi::c_int) -> bool {
    status as isize == raw::REDISMODULE_OK
}
