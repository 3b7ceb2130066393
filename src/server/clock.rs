//! The steady clock: wall time when the module was loaded, plus all time since, suspend included.
//!
//! Leases run on it, so that a stepped wall clock neither ends nor stretches one. Wall time is made of it only at the
//! border: in records, in dumps and in the native TTL.

pub(crate) use crate::ffi::clock::wall_millis;

use once_cell::sync::OnceCell;
use redislock_core::record::Timing;
use redislock_core::{Millis, Now, Offset};
use std::io;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

static CLOCK: OnceCell<Clock> = OnceCell::new();

/// How far wall time may drift from the offset in use before a new one is taken, in microseconds. Below it, a point
/// in time always becomes the same wall time again, however often it is written and read.
const DRIFT: i64 = 2_000;

/// How long the server may go by the time from before a step, in milliseconds. It keeps one time for a whole transaction
/// or script, and Valkey 9.1 reads the wall clock only once a millisecond.
const SERVER_LAG: u64 = 1_000;

struct Clock {
    /// Wall time minus boot time when the module was loaded, in microseconds.
    start: i64,
    /// Milliseconds from steady to wall time.
    offset: AtomicI64,
    /// When the wall clock was last found to be set back, in steady time.
    set_back: AtomicU64,
}

pub(crate) fn start() -> io::Result<()> {
    CLOCK.get_or_try_init(|| {
        let start = difference(micros)?;
        Ok::<_, io::Error>(Clock { start, offset: AtomicI64::new(0), set_back: AtomicU64::new(0) })
    })?;
    Ok(())
}

fn micros(clock: libc::clockid_t) -> io::Result<i64> {
    crate::ffi::clock::read(clock).map(|(seconds, nanos)| seconds * 1_000_000 + nanos / 1_000)
}

/// How often the clocks are read to know their difference.
const LOOKS: usize = 5;

/// Wall time minus boot time, in microseconds. Where the server is held up between reading one clock and the other, the
/// difference is wrong by that, and after a restart so are the ends of all leases. So the quickest of several looks
/// counts.
fn difference(mut read: impl FnMut(libc::clockid_t) -> io::Result<i64>) -> io::Result<i64> {
    let mut quickest = (i64::MAX, 0);
    for _ in 0..LOOKS {
        let before = read(libc::CLOCK_BOOTTIME)?;
        let wall = read(libc::CLOCK_REALTIME)?;
        let after = read(libc::CLOCK_BOOTTIME)?;
        quickest = quickest.min((after - before, wall - after));
    }
    Ok(quickest.1)
}

/// The moment, and what makes wall time of it.
pub(crate) fn now() -> (Now, Offset) {
    let clock = CLOCK.get().expect("the clock starts when the module is loaded");
    // Both clocks could be read when the module was loaded, and the kernel does not forget a clock.
    let steady = micros(libc::CLOCK_BOOTTIME).unwrap_or(0) + clock.start;
    let wall = micros(libc::CLOCK_REALTIME).unwrap_or(steady);
    let at = Millis(u64::try_from(steady / 1_000).unwrap_or(0));
    let mut offset = clock.offset.load(Ordering::Relaxed);
    if (wall - steady - offset * 1_000).abs() > DRIFT {
        let difference = difference(micros).unwrap_or(clock.start);
        offset = (difference - clock.start + 500).div_euclid(1_000);
        if clock.offset.swap(offset, Ordering::Relaxed) > offset {
            clock.set_back.store(at.0, Ordering::Relaxed);
        }
    }
    (Now { at, wall_micros: u64::try_from(wall).unwrap_or(0) }, Offset(offset))
}

/// The timing of bytes that are written or read now: for a transfer between two servers, or for storage.
pub(crate) fn timing(is_transfer: bool) -> Timing {
    let (now, offset) = now();
    if is_transfer { Timing::transfer(offset, now.at) } else { offset.into() }
}

/// Whether the wall clock was set back a moment ago. The server may then expire a key whose TTL still runs.
pub(crate) fn server_may_be_ahead() -> bool {
    let now = now().0.at;
    CLOCK.get().is_some_and(|clock| now.since(Millis(clock.set_back.load(Ordering::Relaxed))) < SERVER_LAG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_of_the_clocks_is_right_though_the_server_is_held_up() {
        for held_up in 0..3 * LOOKS {
            let (mut reads, mut now) = (0, 0);
            let read = |clock| {
                now += if reads == held_up || reads == held_up + 4 { 5_000 } else { 0 };
                reads += 1;
                Ok(if clock == libc::CLOCK_REALTIME { now + 70 } else { now })
            };
            assert_eq!(difference(read).unwrap(), 70, "before read {held_up}");
        }
    }
}
