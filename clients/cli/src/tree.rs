//! The processes that descend from this one.

use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::thread::sleep;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{self, WCONTINUED, WNOHANG, WUNTRACED};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, getpgid, getpgrp};

use crate::signals;

/// The fields `blocked`, `sigignore` and `sigcatch` of `/proc/PID/stat`, counted from the state.
const SIGNAL_MASKS: Range<usize> = 29..32;

/// A process that has not ended.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) name: String,
    parent: Pid,
    /// The signals that it blocks, ignores or catches, a bit each.
    handled_signals: u64,
}

/// All that descends from this process: its children, theirs, and so on.
pub(crate) fn descendants() -> Vec<Process> {
    // Without a child there is no need to read all of /proc.
    let look = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    if waitid(Id::All, look) == Err(Errno::ECHILD) {
        return Vec::new();
    }
    let all = processes();
    let mut parents = vec![Pid::this()];
    let mut found = Vec::new();
    while let Some(parent) = parents.pop() {
        for process in all.iter().filter(|process| process.parent == parent) {
            parents.push(process.pid);
            found.push(process.clone());
        }
    }
    found
}

/// Whether a descendant is in the process group of this process, and gets what a terminal sends to that.
pub(crate) fn shares_group() -> bool {
    let group = getpgrp();
    descendants().iter().any(|process| getpgid(Some(process.pid)) == Ok(group))
}

/// Sends a signal to all descendants. False when there is none that this process may signal.
pub(crate) fn signal(signal: Signal) -> bool {
    let signalled = descendants().into_iter().filter(|process| kill(process.pid, signal).is_ok());
    signalled.count() > 0
}

/// Sends SIGTSTP, SIGTTIN or SIGTTOU to all descendants.
///
/// A process group that the command has created is orphaned, since the supervisor is in another session. There the kernel
/// skips the default action of these signals, so a process that does not handle the signal gets SIGSTOP.
pub(crate) fn suspend(signal: Signal) {
    for process in descendants() {
        let is_handled = signals::is_in_mask(signal, process.handled_signals);
        let _ = kill(process.pid, if is_handled { signal } else { Signal::SIGSTOP });
    }
}

/// Kills all descendants. What they start meanwhile becomes a child of this process when its parent dies, if this is a
/// subreaper, and is found by the next look. Only processes that this user may not signal are left.
pub(crate) fn wipe_out() {
    let mut pause = Duration::from_millis(1);
    while signal(Signal::SIGKILL) {
        sleep(pause);
        // A process that hangs in the kernel may take long to die.
        pause = (pause * 2).min(Duration::from_secs(1));
        while !matches!(next_change(), Change::NoneYet | Change::NoChildren) {}
    }
}

/// What has become of a child.
pub(crate) enum Change {
    Ended(Pid, ExitStatus),
    Stopped(Pid),
    Continued(Pid),
    NoneYet,
    NoChildren,
}

/// The next child that has ended, stopped or gone on.
pub(crate) fn next_change() -> Change {
    let mut status = 0;
    // SAFETY: `status` is there to be written to. The wrapper of nix fails for a child that a real-time signal ended.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, WNOHANG | WUNTRACED | WCONTINUED) };
    let (pid, status) = match pid {
        0 => return Change::NoneYet,
        ..0 => return Change::NoChildren,
        pid => (Pid::from_raw(pid), ExitStatus::from_raw(status)),
    };
    match status {
        status if status.continued() => Change::Continued(pid),
        status if status.stopped_signal().is_some() => Change::Stopped(pid),
        status => Change::Ended(pid, status),
    }
}

fn processes() -> Vec<Process> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| process(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// Reads a line such as `4711 (name) S 42 ...`, where the name may hold anything, and 42 is the parent.
fn process(pid: i32) -> Option<Process> {
    let line = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let line = String::from_utf8_lossy(&line);
    let (start, rest) = line.rsplit_once(") ")?;
    let fields: Vec<_> = rest.split(' ').collect();
    // A zombie may be a first thread that ended before the others.
    if matches!(*fields.first()?, "Z" | "X") && matches!(*fields.get(17)?, "0" | "1") {
        return None;
    }
    let parent = Pid::from_raw(fields.get(1)?.parse().ok()?);
    let name = start.split_once('(')?.1.to_owned();

    let masks = fields.get(SIGNAL_MASKS)?.iter().flat_map(|mask| mask.parse::<u64>());
    let handled_signals = masks.fold(0, |all, mask| all | mask);

    Some(Process { pid: Pid::from_raw(pid), name, parent, handled_signals })
}
