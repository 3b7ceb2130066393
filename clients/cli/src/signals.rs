//! Signals that this process reads instead of being ended or stopped by them.

use std::io;

use nix::libc;
use nix::sys::signal::{SigSet, Signal, Signal::*};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// What would end or stop `redislock exec`, and means its command.
const CAUGHT: [Signal; 9] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGTSTP, SIGTTIN, SIGTTOU];

/// A signal, and where it came from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    from_kernel: bool,
    pub(crate) sender: Pid,
}

impl Received {
    /// Whether a terminal sent it, to all processes of the group. Signals that stop are for groups in any case: who
    /// stops one process uses SIGSTOP.
    pub(crate) fn is_for_group(&self) -> bool {
        self.from_kernel || self.is_stop()
    }

    pub(crate) fn is_stop(&self) -> bool {
        matches!(self.signal, SIGTSTP | SIGTTIN | SIGTTOU)
    }
}

/// Blocks what is to be read. Comes before any other thread starts, since each takes over what is blocked.
///
/// What the caller had set to be ignored, as `nohup` does, stays ignored, for the command as well.
pub(crate) fn block() -> io::Result<SigSet> {
    let ignored = ignored();
    let set: SigSet = CAUGHT.into_iter().filter(|signal| !is_in_mask(*signal, ignored)).collect();
    set.thread_block()?;

    // `exec` reads this one apart from the others. Blocking it does not keep the process from going on.
    SigSet::from(SIGCONT).thread_block()?;
    Ok(set)
}

/// Whether a signal mask of `/proc` has this signal.
pub(crate) fn is_in_mask(signal: Signal, mask: u64) -> bool {
    mask & (1 << (signal as u32 - 1)) != 0
}

/// The signals that this process ignores, a bit each.
fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

pub(crate) fn open(set: &SigSet) -> io::Result<SignalFd> {
    Ok(SignalFd::with_flags(set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}

/// The next signal that has arrived, if there is one.
pub(crate) fn read(signals: &SignalFd) -> Option<Received> {
    let info = signals.read_signal().ok().flatten()?;
    Some(Received {
        signal: Signal::try_from(i32::try_from(info.ssi_signo).ok()?).ok()?,
        from_kernel: info.ssi_code == libc::SI_KERNEL,
        sender: Pid::from_raw(i32::try_from(info.ssi_pid).ok()?),
    })
}

/// The signals as they come, for a program that waits for other things, too.
pub(crate) struct Signals(AsyncFd<SignalFd>);

impl Signals {
    pub(crate) fn new(set: &SigSet) -> io::Result<Self> {
        // SAFETY: the descriptor belongs to the `SignalFd`, which keeps it open and never changes it.
        Ok(Self(unsafe { AsyncFd::register_with_interest(open(set)?, Interest::READABLE) }?))
    }

    pub(crate) async fn next(&self) -> Received {
        loop {
            // It fails only when the runtime ends, and everything with it.
            let Ok(mut ready) = self.0.readable().await else { return std::future::pending().await };
            match read(self.0.get_ref()) {
                Some(received) => return received,
                None => ready.clear_ready(),
            }
        }
    }
}
