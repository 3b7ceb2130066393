//! An interrupted job keeps its lock for its programs, but not forever for its daemons and background helpers.
//! `overlaps.rs` has the table of the usual cases.

use std::process::Command;

use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGKILL, SIGTERM, SIGUSR1};
use tempfile::{TempDir, tempdir};

use crate::support::slow_job::{Caller, SCRIPT, START_DAEMON, SlowJob};
use crate::support::*;

/// Compiles `support/forking.c`, and returns the program's path, quoted for a shell. Rust needs that compiler to link.
fn compile_forking_program(dir: &TempDir) -> String {
    let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tool/support/forking.c");
    let program = dir.path().join("forking");

    let output = Command::new(compiler).arg(source).arg("-o").arg(&program).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    format!("'{}'", program.display())
}

/// The interruptions that don't tell a daemon to stop.
#[derive(Clone, Copy, Debug)]
enum Interruption {
    CtrlC,
    Hangup,
    SigkillToCommand,
}

impl Interruption {
    const ALL: [Self; 3] = [Self::CtrlC, Self::Hangup, Self::SigkillToCommand];

    fn apply(self, job: &mut SlowJob) {
        match self {
            Self::CtrlC => job.press_ctrl_c(),
            Self::Hangup => job.close_terminal(),
            Self::SigkillToCommand => job.signal_command(SIGKILL),
        }
    }
}

fn start_job(options: &str, script: &str) -> SlowJob {
    SlowJob::start(Caller::Terminal(""), options, script)
}

/// Checks that the rival gets the lock when the program has ended, and not before.
#[track_caller]
fn assert_waits_only_for_program(job: &mut SlowJob) {
    job.wait_for_explanation();
    job.finish();

    assert!(!job.has_rival_overlapped());
    end(&mut job.leader);
}

/// Checks that redislock holds the lock for a process that it has not ended, and releases it after that process.
#[track_caller]
fn assert_waits_for_process(job: &mut SlowJob, process: u32) {
    let name = std::fs::read_to_string(format!("/proc/{process}/comm")).unwrap();
    let entry = format!(" {process} ({})", name.trim_end());

    wait_until("redislock explains its wait", || job.stderr().contains(&entry));
    wait_for_polls();

    assert!(!is_over(process));
    assert!(!is_over(job.leader.id()));
    assert!(is_locked(&job.server, "k"));

    signal(process, "TERM");
    assert!(!job.has_rival_overlapped());
}

#[test]
fn a_program_under_setsid_keeps_the_lock_but_a_daemon_does_not() {
    concurrently(Interruption::ALL, |interruption| {
        let mut job = start_job("", &format!("{START_DAEMON}; setsid sh program & wait"));
        let daemon = job.wait_for_daemon();

        interruption.apply(&mut job);

        assert_waits_only_for_program(&mut job);
        assert!(!is_over(daemon));

        let stderr = job.stderr();
        let explanation = stderr.lines().find(|line| line.contains("is held until")).unwrap();
        assert!(!explanation.contains(&format!(" {daemon} (")), "{explanation}");
    });
}

/// The outer script survives, so the program becomes an orphan while the command still runs.
#[test]
fn a_program_that_the_interruption_has_orphaned_is_no_daemon() {
    let mut job = start_job("", "trap 'sleep 1; exit' INT; sh -c 'setsid sh program & wait'");

    job.press_ctrl_c();

    assert_waits_only_for_program(&mut job);
}

/// `timeout` leaves the process group, but not the session.
#[test]
fn an_orphan_in_the_session_is_no_daemon() {
    concurrently(["sh program", "timeout 1h sh program"], |program| {
        let mut job = start_job("", &format!("({program} &); exec sleep 1000"));
        wait_for_polls();

        job.signal_command(SIGKILL);

        assert_waits_only_for_program(&mut job);
    });
}

#[test]
fn a_daemon_that_a_start_script_has_left_under_nohup_does_not_keep_the_lock() {
    concurrently(Interruption::ALL, |interruption| {
        let mut job = start_job("", &format!("(nohup sh daemon >/dev/null 2>&1 &); {SCRIPT}"));
        let daemon = job.wait_for_daemon();

        interruption.apply(&mut job);
        wait_until("the program gets a signal", || job.is_program_signalled());
        job.finish();

        assert!(!job.has_rival_overlapped());
        assert!(!is_over(daemon));
    });
}

#[test]
fn a_daemon_that_the_cleanup_starts_does_not_keep_the_lock() {
    let dir = tempdir().unwrap();
    let forking = compile_forking_program(&dir);

    concurrently([SIGTERM, SIGINT, SIGHUP], |signal| {
        // The pause lets redislock finish passing the signal on.
        let cleanup = format!("cleanup() {{ sleep 1; {forking} daemon; exit 1; }}");
        let script = format!("{cleanup}; trap cleanup TERM INT HUP; env --default-signal sh program & wait");
        let mut job = start_job("", &script);

        job.signal_leader(signal);
        let daemon = job.wait_for_daemon();

        assert_waits_only_for_program(&mut job);
        assert!(!is_over(daemon));
    });
}

/// Unlike Ctrl-C, a SIGINT from `kill` is passed on to all descendants.
#[test]
fn a_daemon_that_redislock_has_told_to_stop_keeps_the_lock_until_it_has_ended() {
    concurrently([SIGTERM, SIGINT], |signal| {
        let mut job = start_job("", "setsid --fork sh program; exec sleep 1000");
        wait_for_polls();

        job.signal_leader(signal);

        assert_waits_only_for_program(&mut job);
    });
}

/// The program's own output goes nowhere, so a shell around it keeps the pipe open.
#[test]
fn a_detached_program_whose_output_the_script_reads_is_no_daemon() {
    concurrently(Interruption::ALL, |interruption| {
        let mut job = start_job("", &format!("setsid --fork sh -c 'trap : HUP; {SCRIPT}' | cat"));
        wait_for_polls();

        interruption.apply(&mut job);

        assert_waits_only_for_program(&mut job);
    });
}

/// Under cron or in a container, the output of the whole job is a pipe.
#[test]
fn a_daemon_that_has_inherited_the_output_of_redislock_does_not_keep_the_lock() {
    let server = server();
    let dir = tempdir().unwrap();
    let script = "setsid --fork sh -c 'echo $$ >daemon; exec sleep 60'; echo $$ >command; exec sleep 60";

    let mut job = exec(&[&server], &[], script).current_dir(&dir).spawn().unwrap();
    let daemon = number_in(dir.path(), "daemon");
    wait_for_polls();

    signal(number_in(dir.path(), "command"), "KILL");

    assert_eq!(end(&mut job), 128 + 9);
    assert!(!is_over(daemon));
    signal(daemon, "KILL");
}

#[test]
fn wait_for_all_waits_for_a_daemon_after_each_interruption() {
    concurrently(Interruption::ALL, |interruption| {
        let mut job = start_job("--wait-for-all", "setsid --fork sh program; exec sleep 1000");
        wait_for_polls();

        interruption.apply(&mut job);

        assert_waits_only_for_program(&mut job);
    });
}

#[test]
fn wait_for_all_waits_for_a_worker_that_a_launcher_has_left_under_nohup() {
    concurrently(Interruption::ALL, |interruption| {
        let mut job = start_job("--wait-for-all", &format!("(nohup sh daemon >/dev/null 2>&1 &); {SCRIPT}"));
        let worker = job.wait_for_daemon();

        interruption.apply(&mut job);
        wait_for_polls();
        job.finish();

        assert_waits_for_process(&mut job, worker);
    });
}

/// In the third script, the command leads a process group of its own, as it does in a new PID namespace.
#[test]
fn the_rest_of_the_group_gets_one_sigterm_after_sigkill_to_the_command_and_keeps_the_lock() {
    let scripts =
        ["sh program & exec sleep 1000", SCRIPT, "exec setsid sh -c 'sh program & exec sleep 1000'"];

    concurrently(scripts, |script| {
        let mut job = start_job("", script);

        job.signal_command(SIGKILL);
        wait_until("the program gets the signal", || job.is_program_signalled());

        assert_waits_only_for_program(&mut job);
        assert_eq!(job.signal_count(), 1);
    });
}

#[test]
fn close_and_wait_for_all_send_no_sigterm_after_sigkill_to_the_command() {
    let script = "sh program & exec sleep 1000";

    // A terminal would send SIGHUP when redislock exits.
    let mut closing = SlowJob::start(Caller::Group(""), "--close", script);
    let mut waiting = SlowJob::start(Caller::Group(""), "--wait-for-all", script);

    closing.signal_command(SIGKILL);
    waiting.signal_command(SIGKILL);

    assert_waits_only_for_program(&mut waiting);
    assert!(closing.has_rival_overlapped());
    assert!(!waiting.is_program_signalled());
    assert!(!closing.is_program_signalled());
}

#[test]
fn a_helper_ends_if_another_signal_kills_the_command_alone() {
    let mut job = start_job("", "sh helper & exec sh program");
    let helper = job.wait_for_helper();

    job.signal_command(SIGUSR1);

    assert_eq!(end(&mut job.leader), 128 + SIGUSR1 as i32);
    assert!(!job.has_rival_overlapped());
    assert!(is_over(helper));
}

/// The whole job inherits that if a script starts `redislock exec ... &`. Or the job's own script arranges it.
#[test]
fn a_program_in_the_foreground_is_no_helper_just_because_it_ignores_sigint() {
    let cases = [
        (Caller::Group("env --ignore-signal=INT"), "sh program; sh helper; true"),
        (Caller::Group("env --ignore-signal=INT,QUIT"), "sh program; sh helper; true"),
        (Caller::Terminal(""), "sh program; trap '' INT; sh helper; true"),
    ];

    concurrently(cases, |(caller, script)| {
        let mut job = SlowJob::start(caller, "", script);

        // From now on, the program in the foreground is one without handlers.
        job.finish();
        let program = job.wait_for_helper();

        job.signal_command(SIGTERM);

        assert_waits_for_process(&mut job, program);
    });
}

#[test]
fn a_program_in_the_foreground_finishes_its_work_with_its_helper_if_its_script_alone_gets_sigterm() {
    let mut job = start_job("", &format!("sh helper & {SCRIPT}"));
    let helper = job.wait_for_helper();

    job.signal_command(SIGTERM);
    job.wait_for_explanation();

    assert!(!job.is_program_signalled());
    assert!(!is_over(helper));

    assert_waits_only_for_program(&mut job);
    assert!(is_over(helper));
}

#[test]
fn a_background_program_that_a_trap_has_stopped_gets_no_second_sigterm() {
    let mut job = start_job("", "trap 'kill $!; exit' INT; sh program & wait");
    wait_for_polls();

    job.press_ctrl_c();
    wait_until("the program gets the signal", || job.is_program_signalled());

    assert_waits_only_for_program(&mut job);
    assert_eq!(job.signal_count(), 1);
}

/// The trap can start the cleanup before redislock has read its own signal.
#[test]
fn a_cleanup_that_a_trap_starts_in_the_background_keeps_the_lock() {
    concurrently(0..4, |_| {
        let script = "trap 'sh helper & exit' INT; env --default-signal sh program & wait";
        let mut job = start_job("", script);

        job.press_ctrl_c();
        let cleanup = job.helper();
        job.finish();

        assert_waits_for_process(&mut job, cleanup);
    });
}

/// time(1) and system(3) ignore both signals while they wait for their child.
#[test]
fn a_program_in_the_foreground_is_no_helper_just_because_its_parent_ignores_sigint_and_sigquit() {
    let mut job = start_job("", r#"sh -c 'trap "" INT QUIT; env --default-signal sh program; true'; true"#);
    wait_for_polls();

    job.signal_command(SIGTERM);
    job.wait_for_explanation();

    assert!(!job.is_program_signalled());
    assert_waits_only_for_program(&mut job);
}

/// The worker looks like a daemon that a cleanup has started, but the job was not shutting down.
#[test]
fn a_worker_keeps_the_lock_if_its_parent_is_killed_long_after_a_reload() {
    let dir = tempdir().unwrap();
    let parent = format!("exec {} reload", compile_forking_program(&dir));
    let mut job = SlowJob::start(Caller::Group(""), "", &parent);

    job.signal_leader(SIGHUP);
    let worker = job.wait_for_helper();

    job.signal_command(SIGTERM);

    assert_waits_for_process(&mut job, worker);
}

#[test]
fn a_helper_under_nohup_survives_ctrl_c_and_keeps_the_lock() {
    let mut job = start_job("", "nohup sh helper >/dev/null 2>&1 & exec sh program");
    let helper = job.wait_for_helper();

    job.press_ctrl_c();
    wait_until("the program gets the signal", || job.is_program_signalled());
    job.finish();

    assert_waits_for_process(&mut job, helper);
}
