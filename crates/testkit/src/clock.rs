//! A wall clock that a test can step, for servers started with [`Builder::clock`](crate::Builder::clock).

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};

use tempfile::TempDir;

/// The preload library that offsets the wall clock. `build.rs` builds it.
pub(crate) const LIBRARY: &str = env!("REDISLOCK_CLOCK_LIBRARY");

/// A wall clock for one or more servers: the real time plus an offset. Their monotonic clocks are not affected.
#[derive(Debug)]
pub struct Clock {
    dir: TempDir,
    file: File,
    offset_ms: AtomicI64,
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock {
    /// Creates a clock with an offset of zero.
    ///
    /// # Panics
    /// If the offset file can't be written.
    pub fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("redislock-clock-").tempdir().expect("a temporary folder");
        let file = File::create(dir.path().join("offset")).expect("a file for the clock");
        let clock = Clock { dir, file, offset_ms: AtomicI64::new(0) };
        clock.set(0);
        clock
    }

    /// The file that holds the offset. Servers map it into memory.
    pub fn file(&self) -> PathBuf {
        self.dir.path().join("offset")
    }

    /// The offset from the real time, in milliseconds.
    pub fn offset_ms(&self) -> i64 {
        self.offset_ms.load(Ordering::SeqCst)
    }

    /// Sets the offset from the real time. Running servers see it immediately.
    ///
    /// # Panics
    /// If the offset exceeds 292 years, or the file can't be written.
    pub fn set(&self, offset_ms: i64) {
        let nanos = offset_ms.checked_mul(1_000_000).expect("an offset below 292 years");
        self.offset_ms.store(offset_ms, Ordering::SeqCst);
        self.file.write_all_at(&nanos.to_ne_bytes(), 0).expect("the clock can be set");
        // Valkey 9.1 reads the wall clock only once a millisecond.
        std::thread::sleep(std::time::Duration::from_millis(2));
    }

    /// Steps the clock forward by `step_ms`, or back if that is negative.
    ///
    /// # Panics
    /// As [`set`](Clock::set).
    pub fn step(&self, step_ms: i64) {
        self.set(self.offset_ms() + step_ms);
    }
}
