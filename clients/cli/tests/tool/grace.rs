//! How long a job has between SIGTERM and SIGKILL. It must end with its lease, whatever `--grace` says.
//!
//! The program of these jobs outlives SIGTERM until the test lets it finish.

use std::thread;

use nix::sys::signal::Signal::SIGKILL;

use crate::support::slow_job::{Caller, SCRIPT_WITH_TRAP, SlowJob};
use crate::support::*;

/// A sixth of this TTL is well below the usual grace of 5 seconds. So is all of it, for a loss after `--max-hold`.
const SHORT_TTL: &str = "--ttl 4s";

/// Leaves a busy machine the time to start the program and the rival first.
const MAX_HOLD: &str = "--max-hold 5s";

fn start_job(options: &str) -> SlowJob {
    SlowJob::start(Caller::Group(""), options, SCRIPT_WITH_TRAP)
}

fn wait_for_sigterm(job: &SlowJob) {
    wait_until("the program gets SIGTERM", || job.is_program_signalled());
}

#[test]
fn the_default_grace_ends_with_a_short_lease() {
    concurrently(["--ttl 6s", "--ttl 6s --session", "--ttl 6s --max-hold 1h"], |options| {
        let mut job = start_job(options);

        job.link.freeze(true);

        assert!(!job.has_rival_overlapped());
        assert!(job.is_program_signalled(), "SIGTERM comes before SIGKILL");
        assert_eq!(end(&mut job.leader), 76);
    });
}

#[test]
fn a_given_grace_ends_with_the_lease() {
    let mut job = start_job("--ttl 6s --grace 1h");

    job.link.freeze(true);

    assert!(!job.has_rival_overlapped());
    assert!(job.is_program_signalled(), "SIGTERM comes before SIGKILL");
    assert_eq!(end(&mut job.leader), 76);
}

#[test]
fn a_given_grace_is_kept_after_max_hold() {
    let mut job = start_job(&format!("{SHORT_TTL} {MAX_HOLD} --grace 1h"));
    wait_for_sigterm(&job);

    // That is longer than the default grace, and than the TTL.
    thread::sleep(ms(5500));
    assert!(!is_over(job.program()));

    job.finish();
    assert!(!job.has_rival_overlapped());
    assert_eq!(end(&mut job.leader), 76);
}

#[test]
fn killing_redislock_leaves_more_than_a_sixth_of_the_ttl_if_the_lease_allows_it() {
    let mut job = start_job("--ttl 9s");

    job.signal_leader(SIGKILL);
    wait_for_sigterm(&job);

    thread::sleep(ms(2000));
    assert!(!is_over(job.program()));

    assert!(!job.has_rival_overlapped());
}

#[test]
fn max_hold_keeps_its_default_grace_with_a_short_lease() {
    let mut job = start_job(&format!("--ttl 3s {MAX_HOLD}"));
    wait_for_sigterm(&job);

    // The script has exited, so only the grace period needs the renewals.
    sleep_until(lease_end(&job.server, "k") + ms(100));
    assert!(!is_over(job.program()));

    assert!(!job.has_rival_overlapped());
    assert_eq!(end(&mut job.leader), 76);
    assert!(job.stderr().contains("the maximum hold was reached"), "{}", job.stderr());
}

#[test]
fn the_grace_after_max_hold_ends_with_a_lease_that_is_not_renewed() {
    concurrently(["", "--grace 1h"], |grace| {
        let mut job = start_job(&format!("{SHORT_TTL} {MAX_HOLD} {grace}"));
        wait_for_sigterm(&job);

        job.link.freeze(true);

        assert!(!job.has_rival_overlapped());
        assert_eq!(job.signal_count(), 1);
        assert_eq!(end(&mut job.leader), 76);
    });
}

#[test]
fn killing_redislock_after_max_hold_ends_the_grace_with_the_lease() {
    concurrently(["", "--grace 1h"], |grace| {
        let mut job = start_job(&format!("{SHORT_TTL} {MAX_HOLD} {grace}"));
        wait_for_sigterm(&job);

        job.signal_leader(SIGKILL);

        assert!(!job.has_rival_overlapped());
    });
}

/// The lock is free at once, so the rival may run before the supervisor has sent SIGKILL.
#[test]
fn killing_redislock_after_max_hold_ends_the_grace_of_a_session() {
    let job = start_job(&format!("--session --ttl 1h {MAX_HOLD} --grace 1h"));
    wait_for_sigterm(&job);

    job.signal_leader(SIGKILL);

    wait_until("the program is killed", || is_over(job.program()));
}
