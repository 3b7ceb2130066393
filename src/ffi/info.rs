//! The module's section of INFO.

use super::api::{is_ok, required};
use super::callbacks::{Field, callbacks};
use super::context::Ctx;
use super::detached;
use super::shield::locked_shield;
use redis_module::raw;
use std::ffi::{CStr, CString, c_int};

/// Registers the section. Returns whether the server accepted it.
pub(crate) fn register(ctx: &Ctx) -> bool {
    // SAFETY: a living context; the callback is a function.
    is_ok(unsafe { required!(RedisModule_RegisterInfoFunc)(ctx.raw(), Some(info)) })
}

unsafe extern "C" fn info(ctx: *mut raw::RedisModuleInfoCtx, for_crash_report: c_int) {
    // After a crash the module's state may be damaged or borrowed.
    if for_crash_report != 0 {
        return;
    }

    locked_shield("INFO", (), || {
        // SAFETY: the server's context for this callback; the section has the module's own name.
        if is_ok(unsafe { required!(RedisModule_InfoAddSection)(ctx, std::ptr::null()) }) {
            for (name, field) in detached::with_rights(|ctx| callbacks().info(ctx)) {
                match field {
                    Field::Number(number) => {
                        // SAFETY: the server's context for this callback; the name is copied.
                        unsafe { required!(RedisModule_InfoAddFieldULongLong)(ctx, name.as_ptr(), number) };
                    }
                    Field::Text(text) => {
                        // SAFETY: the server's context for this callback; name and text are copied.
                        unsafe {
                            required!(RedisModule_InfoAddFieldCString)(ctx, name.as_ptr(), text.as_ptr())
                        };
                    }
                    // SAFETY: the server's context for this callback.
                    Field::Parts(parts) => unsafe { add_parts(ctx, name, parts) },
                }
            }
        }
    });
}

/// # Safety
/// `ctx` is the context of the INFO callback that runs now.
unsafe fn add_parts(ctx: *mut raw::RedisModuleInfoCtx, name: &CStr, parts: Vec<(String, String)>) {
    let text = |text: String| CString::new(text).unwrap_or_default();

    // SAFETY: the caller's promise; names and values are copied.
    unsafe {
        required!(RedisModule_InfoBeginDictField)(ctx, name.as_ptr());

        for (part, value) in parts {
            required!(RedisModule_InfoAddFieldCString)(ctx, text(part).as_ptr(), text(value).as_ptr());
        }

        required!(RedisModule_InfoEndDictField)(ctx);
    }
}
