//! Catches panics before they reach the server, which would crash.

use super::context::log_detached;
use super::main_thread::{self, ServerLock};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

static PANICS: AtomicU64 = AtomicU64::new(0);

/// How many panics were caught since the module was loaded.
pub(crate) fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

/// Sends the place of each panic to the server's log, without a backtrace.
///
/// With RUST_BACKTRACE, Rust's own report aborts Debian's Valkey: it frees a path with the wrong allocator.
pub(super) fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        if let Some(place) = panic.location() {
            log_detached("warning", &format!("redislock panicked at {place}"));
        }
    }));
}

/// Runs a callback. If it panics, this writes a line to the log and returns `otherwise`.
///
/// The state can be used after a panic: the core decides before it changes anything, and borrows end when the stack
/// unwinds.
pub(crate) fn shield<T>(place: &str, otherwise: T, callback: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(callback)).unwrap_or_else(|panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        let what = panic
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
            .unwrap_or("no message");
        log_detached("warning", &format!("a bug in {place}, caught: {what}"));
        otherwise
    })
}

/// Runs a callback that holds the server's global lock in a [`shield`]. All callbacks hold it, except `free`.
pub(super) fn locked_shield<T>(place: &str, otherwise: T, callback: impl FnOnce() -> T) -> T {
    // SAFETY: only the functions that the server calls use this one, and `main_thread` lists their threads.
    let _lock = unsafe { ServerLock::assume_held() };

    shield(place, otherwise, || {
        main_thread::debug_assert_thread();
        callback()
    })
}
