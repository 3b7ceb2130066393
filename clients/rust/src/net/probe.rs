//! Finds out whether the caller's tokio runtime has an I/O driver.
//!
//! tokio tells that only by a panic, and the program's panic hook may end the process. So the first attempt in each
//! runtime runs behind a hook that hides this one panic, and passes on all others.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::runtime::{Handle, Id};

type Hook = Box<dyn Fn(&PanicHookInfo<'_>) + Send + Sync>;

/// False where a panic can't be caught, and after the first runtime without I/O.
static IS_POSSIBLE: AtomicBool = AtomicBool::new(cfg!(panic = "unwind"));

/// The last runtime that was found to have I/O. Its mutex also lets only one thread change the hook.
static LAST_WITH_IO: Mutex<Option<Id>> = Mutex::new(None);

thread_local! {
    static IS_PROBING: Cell<bool> = const { Cell::new(false) };
}

/// Whether it is worth trying to use a caller's runtime.
pub(super) fn is_possible() -> bool {
    IS_POSSIBLE.load(Ordering::SeqCst)
}

/// Runs `register`, which needs the I/O driver of the current runtime. Returns `None` if there is none.
pub(super) fn if_runtime_has_io<T>(register: impl FnOnce() -> T) -> Option<T> {
    let runtime = Handle::current().id();
    let mut last_with_io = LAST_WITH_IO.lock().unwrap_or_else(PoisonError::into_inner);
    if *last_with_io == Some(runtime) {
        return Some(register());
    }
    // A thread that panics must not touch the hook.
    if !is_possible() || std::thread::panicking() {
        return None;
    }

    let outcome = hiding_its_panic(register);
    match outcome {
        Some(_) => *last_with_io = Some(runtime),
        None => IS_POSSIBLE.store(false, Ordering::SeqCst),
    }
    outcome
}

fn hiding_its_panic<T>(attempt: impl FnOnce() -> T) -> Option<T> {
    let original = Arc::new(panic::take_hook());
    let next = original.clone();
    let filter: Hook = Box::new(move |info| {
        if !IS_PROBING.get() {
            next(info);
        }
    });
    let filter_address = std::ptr::from_ref(&*filter);
    panic::set_hook(filter);

    IS_PROBING.set(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(attempt)).ok();
    IS_PROBING.set(false);

    // If another thread has set a hook in the meantime, that one stays.
    let present = panic::take_hook();
    if std::ptr::addr_eq(&*present, filter_address) && Arc::strong_count(&original) > 1 {
        drop(present);
        panic::set_hook(Arc::into_inner(original).expect("the filter had the only other handle"));
    } else {
        panic::set_hook(present);
    }
    outcome
}
