//! Locks as values that the server owns, and how many of them exist.

use super::{events, lock_names};
use redislock_core::Lock;
use std::ffi::c_void;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many locks were created. Only the holder of the server's lock writes this, so it needs no atomic addition.
static CREATED: AtomicUsize = AtomicUsize::new(0);

static FREED: AtomicUsize = AtomicUsize::new(0);

/// How many locks are in memory.
pub(crate) fn count() -> usize {
    created() - FREED.load(Ordering::Relaxed)
}

/// How many locks were created or loaded since the start.
pub(crate) fn created() -> usize {
    CREATED.load(Ordering::Relaxed)
}

/// Makes a value for a key of this name. The server will own it, and have it [freed](free).
pub(super) fn of(lock: Lock, name: &[u8]) -> NonNull<Lock> {
    events::subscribe_to_keys();

    let mut names = lock_names::get();
    if count() == 0 {
        names.clear();
    }
    names.add(name);
    CREATED.store(created() + 1, Ordering::Relaxed);

    NonNull::from(Box::leak(Box::new(lock)))
}

/// # Safety
/// `value` is what [`of`] made of a lock, and nobody changes it now.
pub(super) unsafe fn lock<'a>(value: *const c_void) -> &'a Lock {
    // SAFETY: the caller's promise.
    unsafe { &*value.cast::<Lock>() }
}

/// Frees a value. This needs only the value and an atomic, so any thread may do it.
///
/// # Safety
/// `value` is what [`of`] made of a lock, and nobody uses it afterwards.
pub(super) unsafe fn free(value: *mut c_void) {
    // SAFETY: the caller's promise.
    drop(unsafe { Box::from_raw(value.cast::<Lock>()) });

    FREED.fetch_add(1, Ordering::Relaxed);
}

/// A background thread may free a lock, so it must share nothing with the module's state.
const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<Lock>();
};
