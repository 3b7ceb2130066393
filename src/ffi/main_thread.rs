//! State that only the main thread touches.
//!
//! The server calls the module on its main thread, or in a child that this thread has forked. The exceptions:
//!
//! - `free` runs on a background thread after a lazy deletion. It uses no such state.
//! - INFO for a crash report runs on the thread that crashed. The module adds nothing to it.
//! - `getkeys-api` runs on I/O threads. The module registers it only where that can't happen.
//! - Another module's thread may take the server's global lock and cause a callback. The main thread waits meanwhile.
//!
//! Debug builds assert the thread, so the tests find a server or a setting that adds an exception. Release builds
//! don't, because the last exception is safe.

use std::cell::{Cell, RefCell, RefMut};

thread_local! {
    /// A forked child inherits the value of the thread that forked it.
    static IS_MAIN: Cell<bool> = const { Cell::new(false) };
}

/// Marks this thread, which loads the module, as the main thread.
pub(super) fn mark() {
    IS_MAIN.set(true);
}

/// Panics on any other thread, in debug builds. Unit tests have no server, and run on many threads.
#[track_caller]
pub(super) fn debug_assert_current() {
    debug_assert!(cfg!(test) || IS_MAIN.get(), "the server called the module off its main thread");
}

/// State that the server's callbacks share. They hold the server's global lock, so two never run at the same time. But
/// one may run inside another, and then the state may be borrowed already.
pub(crate) struct MainThread<T> {
    cell: RefCell<T>,
}

// SAFETY: only callbacks that hold the server's global lock use the value, as the list above shows.
unsafe impl<T> Sync for MainThread<T> {}
// SAFETY: as above.
unsafe impl<T> Send for MainThread<T> {}

impl<T> MainThread<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self { cell: RefCell::new(value) }
    }

    /// Borrows the value. This panics if an outer callback has borrowed it.
    pub(crate) fn borrow(&self) -> RefMut<'_, T> {
        debug_assert_current();
        self.cell.borrow_mut()
    }

    /// Borrows the value; `None` if an outer callback has borrowed it.
    pub(crate) fn try_borrow(&self) -> Option<RefMut<'_, T>> {
        debug_assert_current();
        self.cell.try_borrow_mut().ok()
    }
}
