//! With the default options, a job survives a stall of its server that is within the promised time. In a longer one, it
//! ends before its lease does.
//!
//! This is a table: each test tries the stall at every phase of the renewal period.

mod long_cells {
    use std::time::{Duration, Instant};

    use crate::support::slow_job::{Caller, PROGRAM_STATUS, SlowJob};
    use crate::support::*;

    const TTL: Duration = Duration::from_secs(30);

    /// When the stall begins, in milliseconds after the grant. The renewal is due after 10 seconds.
    const PHASES: [u64; 5] = [500, 2500, 5000, 7500, 9700];

    /// The manual promises about 15 seconds. The rest is left for the delays of a busy machine.
    const SURVIVABLE_STALL: Duration = Duration::from_secs(13);

    /// Without a renewal, the job would have got SIGTERM by then.
    const AFTER_FIRST_DEADLINE: Duration = Duration::from_secs(26);

    /// Returns the job, and the time when its lease began.
    fn start_job() -> (SlowJob, Instant) {
        let job = SlowJob::start_with_exact_options(Caller::Group(""), "", "exec sh program");
        let granted_at = lease_end(&job.server, "k") - TTL;

        (job, granted_at)
    }

    #[test]
    fn a_job_survives_a_stall_within_the_promised_time() {
        concurrently(PHASES, |phase| {
            let (mut job, granted_at) = start_job();
            let stall_begins = granted_at + ms(phase);

            sleep_until(stall_begins);
            job.server.stop_signal();
            sleep_until(stall_begins + SURVIVABLE_STALL);
            job.server.resume();

            sleep_until(granted_at + AFTER_FIRST_DEADLINE);
            assert!(!job.is_program_signalled(), "{}", job.stderr());

            job.finish();
            assert!(!job.has_rival_overlapped());
            assert_eq!(end(&mut job.leader), PROGRAM_STATUS);
        });
    }

    /// Only the job's connections stall, so that the rival gets the lock as early as it can.
    #[test]
    fn a_job_ends_before_its_lease_in_a_longer_stall() {
        concurrently(PHASES, |phase| {
            let (mut job, granted_at) = start_job();

            sleep_until(granted_at + ms(phase));
            job.link.freeze(true);

            // On a busy machine, the renewal may have come before the stall.
            sleep_until(lease_end(&job.server, "k"));

            assert!(!job.has_rival_overlapped());
            assert!(job.is_program_signalled(), "SIGTERM comes before SIGKILL");
            assert_eq!(end(&mut job.leader), 76);
        });
    }
}
