//! Takes reports to the program's logger and metrics recorder, which may block or panic.
//!
//! A caller's thread tells its reports itself. The locker's thread must go on renewing, so it leaves them to a further
//! thread, which starts with the first of them.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;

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
    worker: Option<Worker>,
}

/// The further thread. It ends when this is dropped.
struct Worker {
    jobs: Sender<Job>,
    backlog: Arc<AtomicUsize>,
    thread: Thread,
}

enum Job {
    Tell(Report),
    Confirm(oneshot::Sender<()>),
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
    /// Takes the reports away if the calling thread must not tell them.
    pub(crate) fn relieve(&mut self, reports: &mut Vec<Report>) {
        if reports.is_empty() || !IS_PROTECTED.get() {
            return;
        }
        if self.worker.is_none() {
            self.worker = Worker::start();
        }

        match &self.worker {
            Some(worker) if worker.backlog.load(Ordering::Relaxed) < BACKLOG => {
                worker.backlog.fetch_add(reports.len(), Ordering::Relaxed);
                for report in reports.drain(..) {
                    let _ = worker.jobs.send(Job::Tell(report));
                }
            }
            _ => reports.clear(),
        }
    }

    /// Ends when all reports that were taken so far are told.
    pub(crate) fn caught_up(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if let Some(worker) = &self.worker {
            let _ = worker.jobs.send(Job::Confirm(sender));
            worker.thread.unpark();
        }
        receiver
    }
}

impl Worker {
    fn start() -> Option<Self> {
        let (jobs, receiver) = channel();
        let backlog = Arc::new(AtomicUsize::new(0));

        let shared = backlog.clone();
        let builder = thread::Builder::new().name("redislock-log".into());
        let handle = builder.spawn(move || work_off(&receiver, &shared)).ok()?;
        Some(Self { jobs, backlog, thread: handle.thread().clone() })
    }
}

fn work_off(jobs: &Receiver<Job>, backlog: &AtomicUsize) {
    for first in jobs {
        for job in [first].into_iter().chain(jobs.try_iter()) {
            match job {
                Job::Tell(report) => {
                    contained(|| report.tell());
                    backlog.fetch_sub(1, Ordering::Relaxed);
                }
                Job::Confirm(sender) => _ = sender.send(()),
            }
        }
        thread::park_timeout(BATCH);
    }
}
