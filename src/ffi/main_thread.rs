//! State that only the holder of the server's global lock touches.
//!
//! The server calls the module on its main thread, or in a child that this thread has forked. The exceptions:
//!
//! - `free` runs on a background thread after a lazy deletion, without the lock. It uses no such state.
//! - INFO for a crash report runs on the thread that crashed. The module adds nothing to it.
//! - `getkeys-api` runs on I/O threads. The module registers it only where that can't happen.
//! - Another module's thread may take the server's global lock and cause a callback. The main thread waits meanwhile.
//!
//! So the id of a thread does not show whether it holds the lock. Each callback marks its own thread while it runs, and
//! every build refuses the state to a thread without that mark. Debug builds also assert that no callback runs on one of
//! the server's other threads, so the tests find a server or a setting that adds an exception.

use std::cell::{Cell, RefCell, RefMut};

/// How the names of the server's I/O threads and background threads begin.
const THREADS_WITHOUT_LOCK: [&[u8]; 2] = [b"io_thd_", b"bio_"];

thread_local! {
    /// Whether a callback runs on this thread. A forked child inherits the value of the thread that forked it.
    static HOLDS_SERVER_LOCK: Cell<bool> = const { Cell::new(false) };

    static IS_THREAD_WITHOUT_LOCK: bool = {
        let name = thread_name();
        THREADS_WITHOUT_LOCK.iter().any(|start| name.starts_with(start))
    };
}

/// Marks this thread as the holder of the server's global lock, until it is dropped.
pub(super) struct ServerLock {
    /// Whether this callback runs inside another one.
    was_held: bool,
}

impl ServerLock {
    /// # Safety
    /// This thread holds the server's global lock, and drops the result before it releases that.
    pub(super) unsafe fn assume_held() -> Self {
        Self { was_held: HOLDS_SERVER_LOCK.replace(true) }
    }
}

impl Drop for ServerLock {
    fn drop(&mut self) {
        HOLDS_SERVER_LOCK.set(self.was_held);
    }
}

/// Panics unless this thread runs a callback of the server.
///
/// In a shared library, each function that reads a thread-local value first makes a call for its address. That is why
/// some small functions on the path of every command are inlined.
#[inline]
pub(super) fn assert_server_lock() {
    assert!(HOLDS_SERVER_LOCK.get(), "this thread does not hold the server's lock");
}

/// Panics on the server's I/O threads and background threads, in debug builds.
pub(super) fn debug_assert_thread() {
    debug_assert!(!IS_THREAD_WITHOUT_LOCK.with(|is| *is), "the server called the module off its main thread");
}

/// The name of this thread, and zeros after it.
fn thread_name() -> [u8; 64] {
    let mut name = [0; 64];

    // SAFETY: the call writes at most so many bytes.
    unsafe { libc::pthread_getname_np(libc::pthread_self(), name.as_mut_ptr().cast(), name.len()) };
    name
}

/// State that the server's callbacks share. They hold the server's global lock, so two never run at the same time. But
/// one may run inside another, and then the state may be borrowed already.
pub(crate) struct MainThread<T> {
    cell: RefCell<T>,
}

// SAFETY: this is a mutex whose lock is the server's: each borrow checks that its thread holds that. The holder can change,
// so the value must be `Send`.
unsafe impl<T: Send> Sync for MainThread<T> {}

impl<T> MainThread<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self { cell: RefCell::new(value) }
    }

    /// Borrows the value. This panics outside a callback, and if an outer callback has borrowed it.
    pub(crate) fn borrow(&self) -> RefMut<'_, T> {
        assert_server_lock();
        self.cell.borrow_mut()
    }

    /// Borrows the value; `None` if an outer callback has borrowed it. This panics outside a callback.
    pub(crate) fn try_borrow(&self) -> Option<RefMut<'_, T>> {
        assert_server_lock();
        self.cell.try_borrow_mut().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    fn in_callback<T>(callback: impl FnOnce() -> T) -> T {
        // SAFETY: each test has its own state, and runs one callback at a time.
        let _lock = unsafe { ServerLock::assume_held() };
        callback()
    }

    #[test]
    fn a_thread_that_a_callback_starts_cannot_borrow() {
        static STATE: MainThread<u32> = MainThread::new(0);

        in_callback(|| {
            assert!(thread::spawn(|| *STATE.borrow()).join().is_err());
            assert!(thread::spawn(|| STATE.try_borrow().is_some()).join().is_err());
            assert_eq!(*STATE.borrow(), 0);
        });
    }

    #[test]
    fn any_thread_can_borrow_until_its_outermost_callback_ends() {
        static STATE: MainThread<u32> = MainThread::new(0);

        let other = thread::spawn(|| {
            in_callback(|| {
                in_callback(|| *STATE.borrow() += 1);
                *STATE.borrow() += 1;
            });

            *STATE.borrow() += 1;
        });

        assert!(other.join().is_err());
        assert_eq!(in_callback(|| *STATE.borrow()), 2);
    }
}
