//! However a job ends, a rival never runs beside its program, and gets the lock afterwards without further help.
//!
//! This is a table: each test has some rows of [`Ending`], and tries them with every [`Shape`] of job.

use std::thread;

use nix::sys::signal::Signal::{self, SIGALRM, SIGHUP, SIGINT, SIGKILL, SIGTERM};

use crate::support::slow_job::{Caller, PROGRAM_STATUS, SCRIPT, SCRIPT_WITH_TRAP, START_DAEMON, SlowJob};
use crate::support::*;

/// For the endings after which the lease must expire. The program ignores SIGTERM, so it gets SIGKILL after the grace.
const SHORT_LEASE: &str = "--ttl 6s --grace 1s";

#[derive(Clone, Copy, Debug)]
enum Shape {
    Program,
    Script,
    ScriptWithTrap,
    Pipeline,
    /// The script has started a daemon, as `gpg` starts its agent.
    ScriptWithDaemon,
    /// A helper runs in the background, where it ignores SIGINT.
    ProgramWithHelper,
}

impl Shape {
    const ALL: [Self; 6] = [
        Self::Program,
        Self::Script,
        Self::ScriptWithTrap,
        Self::Pipeline,
        Self::ScriptWithDaemon,
        Self::ProgramWithHelper,
    ];

    fn script(self) -> String {
        match self {
            Self::Program => "exec sh program".to_owned(),
            Self::Script => SCRIPT.to_owned(),
            Self::ScriptWithTrap => SCRIPT_WITH_TRAP.to_owned(),
            Self::Pipeline => "sh program | cat".to_owned(),
            Self::ScriptWithDaemon => format!("{START_DAEMON}; {SCRIPT}"),
            Self::ProgramWithHelper => "sh helper & exec sh program".to_owned(),
        }
    }

    /// Waits for the processes other than the program.
    fn wait_until_complete(self, job: &SlowJob) {
        match self {
            Self::ScriptWithDaemon => _ = job.wait_for_daemon(),
            Self::ProgramWithHelper => _ = job.wait_for_helper(),
            Self::Program | Self::Script | Self::ScriptWithTrap | Self::Pipeline => {}
        }
    }

    /// The statuses with which this job can end after the signal.
    fn statuses_after(self, signal: Signal) -> Vec<i32> {
        match self {
            _ if signal == SIGKILL => vec![killed_by(signal)],
            Self::Program | Self::ProgramWithHelper => vec![PROGRAM_STATUS],
            Self::ScriptWithTrap => vec![0],
            // Where `sh` is bash, a script goes on if its program has caught SIGINT.
            _ if signal == SIGINT => vec![killed_by(signal), 0],
            Self::Script | Self::Pipeline | Self::ScriptWithDaemon => vec![killed_by(signal)],
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    SignalToRedislock(Signal),
    SignalToGroup(Signal),
    /// As from the OOM killer.
    SigkillToCommand,
    Timeout {
        signal: Signal,
        options: &'static str,
    },
    CtrlC,
    HangupWithoutShell,
    HangupWithShell,
    LostLock,
}

impl Ending {
    fn start(self, script: &str) -> SlowJob {
        match self {
            Self::SignalToRedislock(SIGKILL) | Self::SignalToGroup(SIGKILL) | Self::LostLock => {
                SlowJob::start(Caller::Group(""), SHORT_LEASE, script)
            }
            Self::SignalToRedislock(_) | Self::SignalToGroup(_) | Self::SigkillToCommand => {
                SlowJob::start(Caller::Group(""), "", script)
            }
            Self::Timeout { signal, options } => {
                let timeout = format!("timeout --preserve-status --signal {signal} 1h");
                SlowJob::start(Caller::Group(&timeout), options, script)
            }
            Self::CtrlC | Self::HangupWithoutShell => SlowJob::start(Caller::Terminal(""), "", script),
            Self::HangupWithShell => SlowJob::start(Caller::Shell, "", script),
        }
    }

    fn apply(self, job: &mut SlowJob) {
        match self {
            Self::SignalToRedislock(signal) => job.signal_leader(signal),
            Self::SignalToGroup(signal) => job.signal_group(signal),
            Self::SigkillToCommand => job.signal_command(SIGKILL),
            // To `timeout`, this signal means that the time is up.
            Self::Timeout { .. } => job.signal_leader(SIGALRM),
            Self::CtrlC => job.press_ctrl_c(),
            Self::HangupWithoutShell | Self::HangupWithShell => job.close_terminal(),
            Self::LostLock => job.link.freeze(true),
        }
    }

    /// Whether redislock can go on renewing, so that the program may take its time.
    fn is_graceful(self) -> bool {
        !matches!(self, Self::SignalToRedislock(SIGKILL) | Self::SignalToGroup(SIGKILL) | Self::LostLock)
    }

    /// The statuses with which the process that the test has started can end.
    fn statuses(self, shape: Shape) -> Vec<i32> {
        match self {
            Self::SignalToRedislock(signal) | Self::SignalToGroup(signal) | Self::Timeout { signal, .. } => {
                shape.statuses_after(signal)
            }
            Self::SigkillToCommand => shape.statuses_after(SIGKILL),
            Self::CtrlC => shape.statuses_after(SIGINT),
            Self::HangupWithoutShell => shape.statuses_after(SIGHUP),
            Self::HangupWithShell => vec![killed_by(SIGHUP)],
            Self::LostLock => vec![76],
        }
    }
}

fn killed_by(signal: Signal) -> i32 {
    128 + signal as i32
}

fn check_cell(ending: Ending, shape: Shape) {
    let mut job = ending.start(&shape.script());
    shape.wait_until_complete(&job);

    ending.apply(&mut job);

    if ending.is_graceful() {
        // `orphans.rs` checks who gets a signal after the command is killed.
        if !matches!(ending, Ending::SigkillToCommand) {
            wait_until("the program gets the signal", || job.is_program_signalled());
        }

        // The program shuts down for this long. After an early release, the rival would run meanwhile.
        thread::sleep(ms(500));
        job.finish();
    }

    assert!(!job.has_rival_overlapped());

    let status = end(&mut job.leader);
    assert!(ending.statuses(shape).contains(&status), "the status is {status}");
}

fn check_row(ending: Ending) {
    concurrently(Shape::ALL.map(|shape| (ending, shape)), |(ending, shape)| check_cell(ending, shape));
}

#[test]
fn no_overlap_after_a_signal_to_redislock() {
    for signal in [SIGTERM, SIGINT, SIGHUP] {
        check_row(Ending::SignalToRedislock(signal));
    }
}

#[test]
fn no_overlap_after_a_signal_to_the_process_group() {
    for signal in [SIGTERM, SIGINT, SIGHUP] {
        check_row(Ending::SignalToGroup(signal));
    }
}

#[test]
fn no_overlap_under_timeout() {
    check_row(Ending::Timeout { signal: SIGTERM, options: "" });
    check_row(Ending::Timeout { signal: SIGTERM, options: "--wait-for-all" });
    check_row(Ending::Timeout { signal: SIGINT, options: "" });
}

#[test]
fn no_overlap_after_ctrl_c() {
    check_row(Ending::CtrlC);
}

#[test]
fn no_overlap_when_the_terminal_closes() {
    check_row(Ending::HangupWithoutShell);
    check_row(Ending::HangupWithShell);
}

#[test]
fn no_overlap_after_sigkill_to_redislock() {
    check_row(Ending::SignalToRedislock(SIGKILL));
}

#[test]
fn no_overlap_after_sigkill_to_the_process_group() {
    check_row(Ending::SignalToGroup(SIGKILL));
}

#[test]
fn no_overlap_after_sigkill_to_the_command() {
    check_row(Ending::SigkillToCommand);
}

#[test]
fn no_overlap_when_the_lock_is_lost() {
    check_row(Ending::LostLock);
}
