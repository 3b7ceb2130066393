//! The kernel's clocks.

use std::io;

/// A clock of the kernel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The time since 1970, which can be stepped.
    Wall,
    /// The time since the boot, including suspend.
    Uptime,
}

#[cfg(not(target_vendor = "apple"))]
const UPTIME: libc::clockid_t = libc::CLOCK_BOOTTIME;

/// On macOS, this clock runs on while the machine sleeps.
#[cfg(target_vendor = "apple")]
const UPTIME: libc::clockid_t = libc::CLOCK_MONOTONIC;

/// Reads a clock, in microseconds.
pub(crate) fn micros(source: Source) -> io::Result<i64> {
    let clock = match source {
        Source::Wall => libc::CLOCK_REALTIME,
        Source::Uptime => UPTIME,
    };

    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };

    // SAFETY: the call writes to the struct, and to nothing else.
    match unsafe { libc::clock_gettime(clock, &raw mut time) } {
        0 => Ok(time.tv_sec * 1_000_000 + time.tv_nsec / 1_000),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Wall time in milliseconds since 1970, by which the server expires keys.
pub(crate) fn wall_millis() -> u64 {
    u64::try_from(micros(Source::Wall).unwrap_or(0) / 1_000).unwrap_or(0)
}
