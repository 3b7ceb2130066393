//! How the supervisor passes on a signal that redislock has got. The job should get each signal once, as it would without
//! redislock.
//!
//! *The group* is the process group of redislock, in which the command starts. The first row that fits applies:
//!
//! | signal | condition | who gets it | why |
//! |---|---|---|---|
//! | any | It is from a terminal or job control, and the job has a process in the group. | nobody | The job has got it. |
//! | USR1, USR2 | | the command | It would kill the command's children, which have no handler for it. |
//! | INT, QUIT | The command has ended. | nobody | What it has left running may be a daemon. |
//! | INT, TERM | The witness has died of it, and the supervisor has got it, too. | nobody | The whole service has got it. |
//! | INT, TERM | The witness has died of it. | those outside the group, once | The group has got it. |
//! | TERM, HUP | The command has ended less than a second ago. | those outside the group | The group has probably got it. |
//! | any | | all descendants | |
//!
//! The two rows with the witness (`witness.rs`) apply only if the sender could reach all descendants. A plugin gets its
//! SIGTERM only when its parent has ended (`plugins.rs`).

use std::process::ExitStatus;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::Signal::{
    self, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2,
};
use nix::sys::signal::kill;
use nix::unistd::{Pid, getpgid};

use super::messages::{ForwardedSignal, now};
use super::plugins::SparedPlugins;
use super::process::Process;
use super::tree;
use super::witness::{WITNESSED_SIGNALS, Witness};
use crate::signals::{self, DUPLICATE_WINDOW};

/// `timeout` and systemd signal redislock first, and the other processes within this time.
const SENDER_DELAY: Duration = Duration::from_millis(100);

/// Whether the command runs. Times are by the clock of [`now`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandState {
    Running(Pid),
    EndedAt(Duration),
}

/// Who gets a signal from the supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recipients {
    /// The supervisor leaves the job alone.
    Nobody,
    Command(Pid),
    /// All descendants have got it already.
    NobodyElse,
    OutsideGroup,
    All,
}

/// The signal of which the witness has died.
struct Witnessed {
    signal: Signal,
    at: Duration,
    /// From then on, the same signal is a new request to stop.
    expires_at: Duration,
    /// Whether the processes outside the group have got it. `timeout` sends it to redislock twice.
    is_passed_on: bool,
}

/// What the supervisor knows about the signals that the job has got.
pub(crate) struct Delivery {
    redislock: Pid,
    group: Pid,
    /// `None` once it has ended, which it does with the command at the latest.
    witness: Option<Witness>,
    witnessed: Option<Witnessed>,
    /// The last SIGTERM or SIGINT that the supervisor itself has got, and when.
    own_signal: Option<(Signal, Duration)>,
    plugins: SparedPlugins,
}

impl Delivery {
    pub(crate) fn new(redislock: Pid, group: Pid, witness: Option<Witness>) -> Self {
        Self {
            redislock,
            group,
            witness,
            witnessed: None,
            own_signal: None,
            plugins: SparedPlugins::default(),
        }
    }

    /// Gives the sender of this signal a moment to reach the other processes, but at most `limit`.
    pub(crate) fn wait_for_sender(&mut self, signal: Signal, limit: Duration) {
        let dies = |witness: &Witness| witness.dies_within(SENDER_DELAY.min(limit));

        if WITNESSED_SIGNALS.contains(&signal) && self.witness.as_ref().is_some_and(dies) {
            self.end_witness();
        }
    }

    /// Passes a signal on. Returns whether all descendants have got it now.
    pub(crate) fn forward(&mut self, forwarded: ForwardedSignal, command: CommandState) -> bool {
        let signal = forwarded.signal;
        let mut job = tree::descendants_of(Pid::this(), |pid| self.is_witness(pid));

        self.begin_duplicate_window(signal);

        match self.recipients(forwarded, command, &job) {
            Recipients::Nobody => return false,
            Recipients::Command(command) => {
                let _ = kill(command, signal);
                return false;
            }
            Recipients::NobodyElse => job.clear(),
            Recipients::OutsideGroup => job.retain(|process| process.group != self.group),
            Recipients::All => {}
        }

        self.send(signal, &job);
        true
    }

    /// The table at the top of this file.
    fn recipients(
        &mut self,
        forwarded: ForwardedSignal,
        command: CommandState,
        job: &[Process],
    ) -> Recipients {
        use CommandState::{EndedAt, Running};

        let ForwardedSignal { signal, is_for_group } = forwarded;
        let is_witnessed = !is_for_group && self.is_witnessed(signal) && is_within_reach(job);

        match (signal, command) {
            _ if is_for_group && self.shares_group(command, job) => Recipients::Nobody,

            (SIGUSR1 | SIGUSR2, Running(command)) => Recipients::Command(command),
            (SIGUSR1 | SIGUSR2 | SIGINT | SIGQUIT, EndedAt(_)) => Recipients::Nobody,

            _ if is_witnessed && self.has_service_got(signal) => Recipients::NobodyElse,
            _ if is_witnessed => self.outside_group_once(),

            (SIGTERM | SIGHUP, EndedAt(time)) if now() < time + DUPLICATE_WINDOW => Recipients::OutsideGroup,
            _ => Recipients::All,
        }
    }

    fn send(&mut self, signal: Signal, processes: &[Process]) {
        match signal {
            SIGTERM => self.plugins.terminate_others(processes),
            SIGTSTP | SIGTTIN | SIGTTOU => processes.iter().for_each(|process| suspend(process, signal)),
            _ => processes.iter().for_each(|process| _ = kill(process.pid, signal)),
        }

        // A stopped process must be continued to handle these.
        if matches!(signal, SIGTERM | SIGHUP) {
            tree::signal_all(SIGCONT);
        }
    }

    /// Tells all descendants to stop, including plugins, because the job is about to lose its lock.
    pub(crate) fn terminate_all(&mut self) {
        self.end_witness();
        self.plugins = SparedPlugins::default();

        // A stopped process must be continued to handle SIGTERM. In this order, it does no further work before that.
        tree::signal_all(SIGTERM);
        tree::signal_all(SIGCONT);
    }

    /// Call it whenever a process of the job may have ended.
    pub(crate) fn terminate_abandoned_plugins(&mut self) {
        self.plugins.terminate_abandoned();
    }

    /// Records a signal that somebody has sent to the supervisor itself.
    pub(crate) fn on_own_signal(&mut self, signal: Signal) {
        if WITNESSED_SIGNALS.contains(&signal) {
            self.own_signal = Some((signal, now()));
        }
    }

    /// Records the end of a child other than the command.
    pub(crate) fn on_child_reaped(&mut self, child: Pid, status: ExitStatus) {
        if self.is_witness(child) {
            self.witness = None;
            self.record_witnessed(Witness::signal_of(status.into()));
        }
    }

    /// The witness must not outlive the command, or the job would seem to have a process left.
    pub(crate) fn end_witness(&mut self) {
        if let Some(witness) = self.witness.take() {
            self.record_witnessed(witness.end());
        }
    }

    fn record_witnessed(&mut self, signal: Option<Signal>) {
        let Some(signal) = signal else { return };
        let at = now();

        // If redislock is stopped or slow, it passes its own copy of the signal on at any later time.
        let is_unread = signals::is_pending(self.redislock, signal);
        let expires_at = if is_unread { Duration::MAX } else { at + DUPLICATE_WINDOW };

        self.witnessed = Some(Witnessed { signal, at, expires_at, is_passed_on: false });
    }

    fn begin_duplicate_window(&mut self, signal: Signal) {
        if let Some(witnessed) = self.witnessed.as_mut().filter(|witnessed| witnessed.signal == signal) {
            witnessed.expires_at = witnessed.expires_at.min(now() + DUPLICATE_WINDOW);
        }
    }

    fn outside_group_once(&mut self) -> Recipients {
        match &mut self.witnessed {
            Some(witnessed) if !witnessed.is_passed_on => {
                witnessed.is_passed_on = true;
                Recipients::OutsideGroup
            }
            _ => Recipients::NobodyElse,
        }
    }

    fn is_witness(&self, pid: Pid) -> bool {
        self.witness.as_ref().is_some_and(|witness| witness.pid() == pid)
    }

    fn is_witnessed(&self, signal: Signal) -> bool {
        self.witnessed
            .as_ref()
            .is_some_and(|witnessed| witnessed.signal == signal && now() < witnessed.expires_at)
    }

    /// The supervisor is outside the group. So a sender that has reached both it and the witness ignores groups.
    fn has_service_got(&self, signal: Signal) -> bool {
        let (Some(witnessed), Some((own_signal, at))) = (&self.witnessed, self.own_signal) else {
            return false;
        };

        own_signal == signal && at.abs_diff(witnessed.at) < DUPLICATE_WINDOW
    }

    /// Whether the job has a process in the group. That includes a command which this very signal has just ended.
    fn shares_group(&self, command: CommandState, job: &[Process]) -> bool {
        matches!(command, CommandState::Running(command) if getpgid(Some(command)) == Ok(self.group))
            || job.iter().any(|process| process.group == self.group)
    }
}

/// Whether a sender that has reached the witness could reach all these processes, too.
///
/// systemd misses those in another cgroup, such as a snap. A user can't signal what `sudo` has started.
fn is_within_reach(job: &[Process]) -> bool {
    let cgroup_of = |pid: Pid| std::fs::read(format!("/proc/{pid}/cgroup")).ok();
    let own_cgroup = cgroup_of(Pid::this());

    let is_out_of_reach = |pid: Pid| cgroup_of(pid) != own_cgroup || kill(pid, None) == Err(Errno::EPERM);

    // This very signal may be ending a process, and cgroup v1 then shows it in the root. So this check comes second.
    let still_runs = |pid: Pid| Process::read(pid).is_some_and(|process| !process.is_exiting());

    !job.iter().any(|process| is_out_of_reach(process.pid) && still_runs(process.pid))
}

/// Sends SIGTSTP, SIGTTIN or SIGTTOU.
///
/// A process group that the command has created is orphaned, since the supervisor is in another session. There the kernel
/// skips the default action of these signals, so a process that does not handle the signal gets SIGSTOP.
fn suspend(process: &Process, signal: Signal) {
    let _ = kill(process.pid, if process.handles(signal) { signal } else { Signal::SIGSTOP });
}
