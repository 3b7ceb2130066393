//! What `redislock exec` and the supervisor of its command tell each other.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// What redislock is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// The command could not be run, with the number of the error.
    NotStarted(i32),
    /// The command has ended. What it started may still run.
    Ended(ExitStatus),
    /// That time is over, and the command is being ended.
    TimeOver,
}

impl News {
    pub(crate) const SIZE: usize = 5;

    pub(crate) fn to_bytes(self) -> [u8; Self::SIZE] {
        let (kind, number) = match self {
            Self::NotStarted(error) => (0, error),
            Self::Ended(status) => (1, status.into_raw()),
            Self::TimeOver => (2, 0),
        };
        let [a, b, c, d] = number.to_ne_bytes();
        [kind, a, b, c, d]
    }

    pub(crate) fn from_bytes([kind, a, b, c, d]: [u8; Self::SIZE]) -> Option<Self> {
        let number = i32::from_ne_bytes([a, b, c, d]);
        match kind {
            0 => Some(Self::NotStarted(number)),
            1 => Some(Self::Ended(ExitStatus::from_raw(number))),
            2 => Some(Self::TimeOver),
            _ => None,
        }
    }
}

/// What the supervisor is told: until when the command may run, by the clock of [`now`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunUntil(pub(crate) Duration);

impl RunUntil {
    /// The lock is lost.
    pub(crate) const OVER: Self = Self(Duration::ZERO);
    /// The command has ended, and what it left running needs no lock.
    pub(crate) const LET_GO: Self = Self(Duration::from_nanos(1));
    pub(crate) const SIZE: usize = 8;

    pub(crate) fn to_bytes(self) -> [u8; Self::SIZE] {
        u64::try_from(self.0.as_nanos()).unwrap_or(u64::MAX).to_ne_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; Self::SIZE]) -> Self {
        Self(Duration::from_nanos(u64::from_ne_bytes(bytes)))
    }
}

/// Time on the clock that goes on while the machine sleeps.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}
