//! Pauses that are independent of each other, as they are in separate processes.

use std::time::Duration;

/// How many pauses can run at once: more than the longest queue has waiters.
pub(crate) const THREADS: usize = 2_000;

/// Sleeps in a thread. Tokio's timers fire together once a millisecond, so a poll would follow each release at once.
pub(crate) async fn sleep_exactly(pause: Duration) {
    tokio::task::spawn_blocking(move || std::thread::sleep(pause)).await.expect("it only sleeps");
}
