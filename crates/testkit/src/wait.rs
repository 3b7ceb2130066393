//! Polling with a timeout.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The pause between two polls grows with the wait, within these bounds. Most polls open a connection, and hundreds of them a
/// second would starve the other tests of CPU time.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(25);

/// The result of a poll: `true` or `Some` ends the wait.
pub trait Outcome {
    /// The value of a successful poll.
    type Value;

    /// Returns the value, or `None` to keep polling.
    fn done(self) -> Option<Self::Value>;
}

impl Outcome for bool {
    type Value = ();

    fn done(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn done(self) -> Option<T> {
        self
    }
}

/// Calls `poll` until it returns `true` or `Some`, and returns the value.
///
/// # Panics
/// On timeout.
#[track_caller]
pub fn eventually<O: Outcome>(within: Duration, poll: impl FnMut() -> O) -> O::Value {
    match poll_until(Instant::now() + within, poll) {
        Some(value) => value,
        None => panic!("did not happen within {within:?}"),
    }
}

pub(crate) fn poll_until<O: Outcome>(end: Instant, mut poll: impl FnMut() -> O) -> Option<O::Value> {
    let start = Instant::now();

    loop {
        // Read the clock first, so that a thread that stalls past the deadline still polls once more.
        let is_last = Instant::now() >= end;
        if let Some(value) = poll().done() {
            return Some(value);
        }
        if is_last {
            return None;
        }

        std::thread::sleep((start.elapsed() / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}

/// The current Unix time in milliseconds.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is past 1970");
    u64::try_from(since.as_millis()).expect("the clock is before the year 500 million")
}
