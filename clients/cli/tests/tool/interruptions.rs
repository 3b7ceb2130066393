//! What begins and ends the wait for the processes of an interrupted job. `overlaps.rs` has the table of the usual cases.

use std::thread::sleep;

use nix::sys::signal::Signal::{SIGALRM, SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGSTOP, SIGTERM, SIGUSR1};

use crate::support::slow_job::{Caller, SCRIPT, SCRIPT_WITH_TRAP, SlowJob};
use crate::support::*;

fn start_job(options: &str, script: &str) -> SlowJob {
    SlowJob::start(Caller::Group(""), options, script)
}

/// Checks that redislock is waiting for the program, and exits with this status when that has ended.
#[track_caller]
fn assert_waits_for_program(mut job: SlowJob, status: i32) {
    job.wait_for_explanation();
    job.finish();

    assert!(!job.has_rival_overlapped());
    assert_eq!(end(&mut job.leader), status);
}

#[test]
fn the_lock_is_renewed_during_a_shutdown_that_outlasts_the_ttl() {
    let job = start_job("--ttl 4s", SCRIPT);

    job.signal_leader(SIGTERM);
    sleep(ms(4500));

    assert_waits_for_program(job, 128 + 15);
}

#[test]
fn a_repeated_sigterm_or_sighup_does_not_end_the_wait() {
    for options in ["", "--wait-for-all"] {
        let job = start_job(options, SCRIPT);
        job.signal_leader(SIGTERM);
        job.wait_for_explanation();

        job.signal_leader(SIGTERM);
        job.signal_leader(SIGHUP);
        sleep(ms(500));

        assert_waits_for_program(job, 128 + 15);
    }
}

#[test]
fn sigterm_counts_even_if_the_trap_exits_before_redislock_reads_the_signal() {
    let job = start_job("", "trap 'exit 1' TERM; sh program & wait");
    job.signal_leader(SIGSTOP);

    job.signal_group(SIGTERM);
    job.wait_for_command_to_end();
    job.signal_leader(SIGCONT);

    assert_waits_for_program(job, 1);
}

/// Many programs abort their shutdown at a second SIGTERM. The group's signal does not reach a program under `setsid`.
#[test]
fn a_sigterm_that_has_ended_the_script_reaches_the_program_once() {
    for script in [SCRIPT, "setsid sh program; true"] {
        let job = start_job("", script);
        job.signal_leader(SIGSTOP);
        wait_until("redislock is stopped", || state(job.leader.id()) == Some('T'));

        job.signal_group(SIGTERM);
        job.wait_for_command_to_end();
        job.signal_leader(SIGCONT);

        job.wait_for_explanation();
        assert_eq!(job.signal_count(), 1, "{script}");

        job.signal_leader(SIGTERM);
        wait_until("a later SIGTERM is passed on", || job.signal_count() == 2);

        assert_waits_for_program(job, 128 + 15);
    }
}

#[test]
fn sigterm_after_the_command_has_exited_spares_its_daemon_even_if_redislock_is_slow() {
    let mut job = start_job("--wait-for-all", "trap 'exit 3' USR1; sh program & wait");
    job.signal_leader(SIGSTOP);
    wait_until("redislock is stopped", || state(job.leader.id()) == Some('T'));

    job.signal_command(SIGUSR1);
    job.wait_for_command_to_end();

    job.signal_leader(SIGTERM);
    job.signal_leader(SIGCONT);

    assert_eq!(end(&mut job.leader), 3);
    assert!(job.has_rival_overlapped());
    assert!(!job.is_program_signalled());
}

#[test]
fn the_program_keeps_the_lock_if_its_script_alone_is_killed() {
    for signal in [SIGTERM, SIGKILL, SIGUSR1] {
        let job = start_job("", SCRIPT);

        job.signal_command(signal);

        assert_waits_for_program(job, 128 + signal as i32);
    }
}

#[test]
fn a_second_ctrl_c_ends_the_wait() {
    let mut job = SlowJob::start(Caller::Terminal(""), "", SCRIPT_WITH_TRAP);
    job.press_ctrl_c();
    job.wait_for_explanation();

    job.press_ctrl_c();

    assert_eq!(end(&mut job.leader), 0);
    assert!(job.has_rival_overlapped());
}

#[test]
fn sigint_ends_the_wait_without_a_terminal() {
    let mut job = start_job("", SCRIPT);
    job.signal_leader(SIGTERM);
    job.wait_for_explanation();

    job.signal_leader(SIGINT);

    assert_eq!(end(&mut job.leader), 128 + 15);
    assert!(job.has_rival_overlapped());
}

#[test]
fn max_hold_kills_a_program_that_ignores_sigterm() {
    let mut job = start_job("--max-hold 5s --grace 100ms", SCRIPT);

    job.signal_leader(SIGTERM);

    assert_eq!(end(&mut job.leader), 76);
    assert!(!job.has_rival_overlapped());
}

#[test]
fn close_releases_as_soon_as_the_command_has_ended() {
    let mut job = start_job("--close", SCRIPT);

    job.signal_leader(SIGTERM);

    assert_eq!(end(&mut job.leader), 128 + 15);
    assert!(job.has_rival_overlapped());
}

#[test]
fn a_job_under_nohup_survives_its_terminal() {
    // The program would notice a SIGHUP, although `nohup` ignores it.
    let mut job = SlowJob::start(Caller::Terminal("nohup"), "", "env --default-signal sh program; true");

    job.close_terminal();
    sleep(ms(500));

    assert!(!job.is_program_signalled());
    assert!(!is_over(job.program()));

    job.finish();
    assert!(!job.has_rival_overlapped());
    assert_eq!(end(&mut job.leader), 0);
}

/// With `--foreground`, `timeout` signals redislock alone.
#[test]
fn timeout_in_the_foreground_causes_a_single_sigterm() {
    concurrently(["exec sh program", SCRIPT], |script| {
        let mut job = SlowJob::start(Caller::Group("timeout --foreground 1h"), "", script);

        // To `timeout`, this signal means that the time is up.
        job.signal_leader(SIGALRM);
        wait_until("the program gets the signal", || job.is_program_signalled());
        sleep(ms(500));
        job.finish();

        assert!(!job.has_rival_overlapped());
        assert_eq!(job.signal_count(), 1);
    });
}
