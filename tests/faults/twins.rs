//! Checks that a single fault costs no running job a lock that a plain `SET NX` would have kept.
//!
//! The history checker is content with a server that refuses everything. So here each job renews a default lease, and beside
//! it a `SET NX` lock, its *twin*. A run has one [fault], and the module has its default settings, so the run takes one
//! to three minutes. It mostly waits. Then the [verdict] compares the two locks of each job, and the history checker looks for
//! two holders.

mod cases;
mod connection;
mod fault;
mod job;
mod rival;
mod verdict;
pub(crate) mod world;

use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;

use self::fault::Injection;
use self::job::{JOBS, Job, RENEWAL_INTERVAL};
use self::verdict::{Incident, Locks, TTL};
use self::world::World;
use crate::group::{Group, is_primary, order};
use crate::history::History;
use crate::judge::judge;
use crate::promises::Promises;
use crate::run::version_for;
use crate::stage::{Servers, Stage};
use crate::violation::Violation;

/// When the fault begins at the earliest. By then each job has renewed its locks.
const WARM_UP: Duration = RENEWAL_INTERVAL.saturating_add(Duration::from_secs(3));

/// For how long a run goes on with only one primary. By then all leases from the time of the fault have ended.
const AFTERMATH: Duration = TTL.saturating_add(Duration::from_secs(1));

/// When a run ends whose servers don't agree on a primary.
const LONGEST_RUN: Duration = Duration::from_secs(240);

/// An old primary may answer beside its successor, which may lack its last writes.
const PROMISES: Promises = Promises {
    is_durable: false,
    has_current_info: false,
    one_primary: false,
    quarantine_time: TTL,
    ..Promises::ALL
};

/// Runs a world with one seed. Consecutive seeds take the world's faults in turn.
///
/// # Panics
/// If a job loses a lease without an excuse, or a guarantee is violated. The servers then print their logs.
pub(crate) fn check(world: &World, seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let fault_count = world.faults.len() as u64;
    let fault = world.faults[usize::try_from(seed % fault_count).expect("few faults")];
    let version = version_for(seed / fault_count);
    let has_aof = rng.bool();

    let (group, network) = world.start(version, has_aof);
    let stage = Stage::new(Servers::Grouped(group), Vec::new(), verdict::TTL_MILLIS, LONGEST_RUN);
    let group = stage.group().expect("it was given one");

    let mut outage = Duration::ZERO;
    let (history, jobs) = play(&stage, group, || {
        thread::sleep(WARM_UP + Duration::from_millis(rng.u64(..1_000)));

        // Without an AOF, a crash then leaves the twins a chance.
        order(&group.members[0], &["SAVE"]);

        stage.note(format!("{fault:?}: begins"));
        outage = Injection { stage: &stage, group, network: &network, rng }.inject(fault);
        stage.note(format!("{fault:?}: over"));
    });

    let was_replaced = group.primary(0) != 0;
    let incident = Incident { fault, manager: group.manager, has_aof, outage, was_replaced };
    let lost_leases = jobs.iter().filter(|job| job.lease.lost_at.is_some()).count();
    let lost_twins = jobs.iter().filter(|job| job.twin.lost_at.is_some()).count();

    let name = world.name;
    println!("{name}, seed {seed}, {version}: {incident}");
    println!("  {JOBS} jobs lost {lost_leases} leases and {lost_twins} twins; {} grants", history.grants());

    let losses = verdict::needless_losses(&jobs, &incident);
    let violations = judge(&history, PROMISES);
    print_first(&losses, "needless losses", &history);
    print_first(&violations, "violations", &history);

    assert!(
        losses.is_empty() && violations.is_empty(),
        "a promise is broken: make faults WORLD={name} SEED={seed} SERVER={version} MINUTES=0"
    );
}

/// Runs the jobs and their rivals during `inject` and its aftermath.
fn play(stage: &Stage, group: &Group, inject: impl FnOnce() + Send) -> (History, Vec<Locks>) {
    let jobs: Vec<Job<'_>> = (0..JOBS).map(|index| Job::start(stage, group, index)).collect();
    let mut history = History::default();
    let mut locks = Vec::new();

    thread::scope(|scope| {
        let jobs: Vec<_> = jobs.into_iter().map(|job| scope.spawn(|| job.run())).collect();
        let rivals: Vec<_> =
            (0..group.members.len()).map(|member| scope.spawn(move || rival::run(stage, member))).collect();

        inject();
        await_aftermath(stage, group);
        stage.end();

        for job in jobs {
            let (its_locks, events) = job.join().expect("jobs don't panic");
            locks.push(its_locks);
            history.events.extend(events);
        }
        for rival in rivals {
            history.events.extend(rival.join().expect("rivals don't panic"));
        }
    });

    history.events.sort_by_key(|event| event.sent);
    history.faults = stage.take_log();
    (history, locks)
}

/// Waits until the primary that the voters name has been the only one for [`AFTERMATH`].
fn await_aftermath(stage: &Stage, group: &Group) {
    let mut calm_since = Instant::now();

    while calm_since.elapsed() < AFTERMATH && !stage.is_over() {
        let primaries = (0..group.members.len()).filter(|member| is_primary(&group.members[*member]));
        if !primaries.eq([group.primary(0)]) {
            calm_since = Instant::now();
        }

        thread::sleep(Duration::from_millis(500));
    }
}

/// Prints the first violation, with the requests for its key during the lease that it concerns.
fn print_first(violations: &[Violation], kind: &str, history: &History) {
    let Some(Violation { key, at, what }) = violations.first() else { return };

    println!("  {} {kind}, the first of them: {key} at {at:.2?}: {what}", violations.len());
    println!("{}", history.excerpt(key, at.saturating_sub(AFTERMATH), *at));
}
