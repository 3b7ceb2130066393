//! Takes reports to the program's logger and metrics recorder, which may block or panic.
//!
//! A caller's thread tells its reports itself. The locker's thread must go on renewing, so it leaves them to a further
//! thread, which runs only while there is something to tell.

use std::cell::Cell;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use crate::report::Report;

/// How many reports are kept for a logger that blocks. Further ones are dropped.
const BACKLOG: usize = 100_000;

/// How long reports are collected. To wake a thread for each would slow every lock.
const BATCH: Duration = Duration::from_millis(10);

thread_local! {
    static IS_PROTECTED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default)]
pub(crate) struct Reporter {
    backlog: Arc<Mutex<Backlog>>,
}

#[derive(Default)]
struct Backlog {
    reports: Vec<Report>,
    has_thread: bool,
}

/// From here on, the calling thread runs no logger.
pub(crate) fn protect_this_thread() {
    IS_PROTECTED.set(true);
}

/// Runs a logger or a recorder. If it panics, the panic hook has told of it, and the lock goes on.
pub(crate) fn contained(tell: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(tell));
}

impl Reporter {
    pub(crate) fn tell(&self, reports: Vec<Report>) {
        if reports.is_empty() {
            return;
        } else if !IS_PROTECTED.get() {
            return tell_all(reports);
        }

        let mut backlog = locked(&self.backlog);
        if backlog.reports.len() < BACKLOG {
            backlog.reports.extend(reports);
        }
        if !backlog.has_thread {
            let shared = self.backlog.clone();
            let thread = thread::Builder::new().name("redislock-log".into());
            backlog.has_thread = thread.spawn(move || work_off(&shared)).is_ok();
        }
    }
}

fn work_off(backlog: &Mutex<Backlog>) {
    loop {
        let mut open = locked(backlog);
        let reports = take(&mut open.reports);
        if reports.is_empty() {
            open.has_thread = false;
            return;
        }
        drop(open);

        tell_all(reports);
        thread::sleep(BATCH);
    }
}

fn tell_all(reports: Vec<Report>) {
    for report in reports {
        contained(|| report.tell());
    }
}

fn locked(backlog: &Mutex<Backlog>) -> MutexGuard<'_, Backlog> {
    backlog.lock().unwrap_or_else(PoisonError::into_inner)
}
