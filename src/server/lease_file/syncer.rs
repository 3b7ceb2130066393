//! The thread that syncs the lease file. A sync can take seconds, and must not hold up the writes.

use super::copies::Unsynced;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// The pause after a sync. It is short enough for each change to be on the disk within a second.
const SYNC_INTERVAL: Duration = Duration::from_millis(900);

/// The files that the thread syncs next.
static UNSYNCED: Mutex<Vec<Unsynced>> = Mutex::new(Vec::new());

/// Wakes the thread.
static HAS_UNSYNCED: Condvar = Condvar::new();

static FAILURE: Mutex<Option<String>> = Mutex::new(None);

/// A panic in a command must not keep the file from being written.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Why the last sync has failed.
pub(super) fn failure() -> Option<String> {
    lock(&FAILURE).clone()
}

/// Has the thread sync these files, in place of those that it has not taken yet.
pub(super) fn request(files: Vec<Unsynced>) {
    // Closing a file can block, so the replaced ones are dropped without the mutex.
    let replaced = std::mem::replace(&mut *lock(&UNSYNCED), files);

    if replaced.is_empty() {
        HAS_UNSYNCED.notify_one();
    }
}

pub(super) fn sync_forever() {
    loop {
        let waiting = HAS_UNSYNCED.wait_while(lock(&UNSYNCED), |files| files.is_empty());
        let files = std::mem::take(&mut *waiting.unwrap_or_else(PoisonError::into_inner));

        sync(files);
        thread::sleep(SYNC_INTERVAL);
    }
}

/// Syncs these files on the calling thread.
pub(super) fn sync(files: Vec<Unsynced>) {
    let failures: Vec<String> = files.iter().filter_map(|file| file.sync().err()).collect();

    *lock(&FAILURE) = failures.into_iter().next();
}
