//! However a job ends, a rival never runs beside its program, and gets the lock afterwards.
//!
//! This is a table: each test has some rows of [`Ending`], and tries them with every [`Shape`] of job.

use std::thread;

use nix::sys::signal::Signal::{self, SIGALRM, SIGHUP, SIGINT, SIGKILL, SIGTERM};

use crate::support::slow_job::{Caller, PROGRAM_STATUS, SCRIPT, SCRIPT_WITH_TRAP, SlowJob};
use crate::support::*;

/// For the endings after which the lease must expire. The program ignores SIGTERM, so it gets SIGKILL after the grace.
const SHORT_LEASE: &str = "--ttl 6s --grace 1s";

#[derive(Clone, Copy, Debug)]
enum Shape {
    Program,
    Script,
    ScriptWithTrap,
    Pipeline,
}

impl Shape {
    const ALL: [Self; 4] = [Self::Program, Self::Script, Self::ScriptWithTrap, Self::Pipeline];

    fn script(self) -> &'static str {
        match self {
            Self::Program => "exec sh program",
            Self::Script => SCRIPT,
            Self::ScriptWithTrap => SCRIPT_WITH_TRAP,
            Self::Pipeline => "sh program | cat",
        }
    }

    /// The statuses with which this job can end after the signal.
    fn statuses_after(self, signal: Signal) -> Vec<i32> {
        match self {
            Self::Program => vec![PROGRAM_STATUS],
            Self::ScriptWithTrap => vec![0],
            // Where `sh` is bash, a script goes on if its program has caught SIGINT.
            Self::Script | Self::Pipeline if signal == SIGINT => vec![killed_by(signal), 0],
            Self::Script | Self::Pipeline => vec![killed_by(signal)],
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    SignalToRedislock(Signal),
    SignalToGroup(Signal),
    Timeout { signal: Signal, options: &'static str },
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
            Self::SignalToRedislock(_) | Self::SignalToGroup(_) => {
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
            Self::SignalToRedislock(SIGKILL) | Self::SignalToGroup(SIGKILL) => vec![killed_by(SIGKILL)],
            Self::SignalToRedislock(signal) | Self::SignalToGroup(signal) | Self::Timeout { signal, .. } => {
                shape.statuses_after(signal)
            }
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
    let mut job = ending.start(shape.script());

    ending.apply(&mut job);

    if ending.is_graceful() {
        wait_until("the program gets the signal", || job.is_program_signalled());

        // The program shuts down for this long. After an early release, the rival would run meanwhile.
        thread::sleep(ms(500));
        job.finish();
    }

    assert!(!job.has_rival_overlapped());

    let status = end(&mut job.leader);
    assert!(ending.statuses(shape).contains(&status), "the status is {status}");
}

/// The cells of a row mostly wait, so they run concurrently. A failure shows the cell as the name of its thread.
fn check_row(ending: Ending) {
    thread::scope(|scope| {
        for shape in Shape::ALL {
            let cell = thread::Builder::new().name(format!("{ending:?}, {shape:?}"));
            cell.spawn_scoped(scope, move || check_cell(ending, shape)).unwrap();
        }
    });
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
fn no_overlap_when_the_lock_is_lost() {
    check_row(Ending::LostLock);
}
