//! What `redislock exec` and the supervisor of its command send each other over their socket.
//!
//! Both are the same program on the same machine, so each message is a fixed number of bytes in native order.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

/// A message from the supervisor to redislock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The command runs, with this process id.
    Started(Pid),
    /// The command could not be run, with the `errno`.
    NotStarted(i32),
    /// All descendants have got this signal, SIGINT or SIGQUIT.
    SentToAll(Signal),
    /// The command has ended. What it started may still run.
    Ended {
        status: ExitStatus,
        /// Whether redislock had a signal that it had not read yet. That signal may have ended the command.
        was_signal_pending: bool,
    },
    /// The deadline has passed, and the supervisor is terminating the command.
    DeadlinePassed,
}

impl Report {
    pub(crate) const SIZE: usize = 5;

    pub(crate) fn to_bytes(self) -> [u8; Self::SIZE] {
        let (kind, number) = match self {
            Self::NotStarted(error) => (0, error),
            Self::Ended { status, was_signal_pending: false } => (1, status.into_raw()),
            Self::Ended { status, was_signal_pending: true } => (2, status.into_raw()),
            Self::DeadlinePassed => (3, 0),
            Self::Started(command) => (4, command.as_raw()),
            Self::SentToAll(signal) => (5, signal as i32),
        };

        let [a, b, c, d] = number.to_ne_bytes();
        [kind, a, b, c, d]
    }

    pub(crate) fn from_bytes([kind, number @ ..]: [u8; Self::SIZE]) -> Option<Self> {
        let number = i32::from_ne_bytes(number);

        match kind {
            0 => Some(Self::NotStarted(number)),
            1 | 2 => {
                Some(Self::Ended { status: ExitStatus::from_raw(number), was_signal_pending: kind == 2 })
            }
            3 => Some(Self::DeadlinePassed),
            4 => Some(Self::Started(Pid::from_raw(number))),
            5 => Signal::try_from(number).ok().map(Self::SentToAll),
            _ => None,
        }
    }
}

/// When the command gets SIGTERM if no further renewal succeeds, by the clock of [`now`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deadlines {
    /// The earlier one of [`Self::lease`] and the end of `--max-hold`.
    pub(crate) command: Duration,
    /// From then on, the lock counts as lost. This deadline still moves during the grace period after `--max-hold`.
    pub(crate) lease: Duration,
}

impl Deadlines {
    /// Terminates the command at once.
    pub(crate) const PASSED: Self = Self { command: Duration::ZERO, lease: Duration::ZERO };
}

/// A message from redislock to the supervisor. Each one replaces all earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Instruction {
    /// The command may run until these deadlines.
    RunUntil(Deadlines),
    /// The command has ended, and the processes that it left running need no lock.
    StopSupervising,
}

impl Instruction {
    pub(crate) const SIZE: usize = 16;

    /// The deadlines are the two halves of one number, in nanoseconds since the boot. No real ones give this value.
    const STOP_SUPERVISING: u128 = 1;

    pub(crate) fn to_bytes(self) -> [u8; Self::SIZE] {
        let half = |deadline: Duration| deadline.as_nanos().min(u64::MAX.into());

        let number = match self {
            Self::RunUntil(Deadlines { command, lease }) => (half(command) << u64::BITS) | half(lease),
            Self::StopSupervising => Self::STOP_SUPERVISING,
        };

        number.to_ne_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; Self::SIZE]) -> Self {
        match u128::from_ne_bytes(bytes) {
            Self::STOP_SUPERVISING => Self::StopSupervising,
            number => Self::RunUntil(Deadlines {
                command: Duration::from_nanos((number >> u64::BITS) as u64),
                lease: Duration::from_nanos(number as u64),
            }),
        }
    }
}

/// The time since the boot. This clock keeps running while the machine is suspended, as the lease on the server does.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}
