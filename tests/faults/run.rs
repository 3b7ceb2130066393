//! Runs a world with a schedule of faults, and checks the resulting history.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use redislock_testkit::{Client, Reply, Version, cmd};

use crate::guardian::Guardian;
use crate::history::History;
use crate::inject_group;
use crate::judge::{allowed_overlaps, judge};
use crate::losses;
use crate::plan::{self, Fault};
use crate::stage::Stage;
use crate::user::keeper::Keeper;
use crate::user::redlock::RedlockUser;
use crate::user::{KEYS, User};
use crate::violation::Violation;
use crate::world::{Shape, World};

const USERS: usize = 48;
const WATCHERS: usize = 2;

/// The users with long leases. A group has keepers, a world that relies on the lease file has tenants, and both have
/// schedulers.
const KEEPERS: usize = 12;
const SCHEDULERS: usize = 2;
const TENANTS: usize = 6;

/// Where the lease file keeps short leases, too, there are also users with jobs that take seconds.
const JOBS: usize = 24;

/// A run on three machines is long, and most requests in it fail. So it has few users, and as many keepers.
const MACHINE_USERS: usize = 10;

/// With independent nodes, more users would only cause split votes.
const GUARDIANS: usize = 10;
const REDLOCK_USERS: usize = 4;

/// A crowd is many tasks that share a coordinator. Crowds use separate keys, and one connects through the proxies.
const CROWDS: usize = 2;

/// How long after the run the last lock may be held.
const SETTLED: Duration = Duration::from_secs(20);

/// The maximum number of reruns for shrinking a failed schedule.
const REPEATS: usize = 8;

/// The time limit for detecting a seeded bug. The search is random, and usually takes less than a minute.
const PATIENCE: Duration = Duration::from_secs(600);

/// Runs a world that has a seeded bug with one seed after another, until the history checker finds a violation.
///
/// # Panics
/// If that takes more than ten minutes.
pub(crate) fn find(world: &World, length: Duration) {
    let length = world.stretch(length);
    let began = Instant::now();
    for seed in 1.. {
        let (history, violations) = play(world, seed, length, &plan::draw(seed, world.kinds, length));
        if let Some(violation) = violations.first() {
            let (name, took) = (world.name, began.elapsed());
            println!("{name}, seed {seed}: found after {took:.1?}\n{}", violation.report(&history));
            return;
        }
        assert!(began.elapsed() < PATIENCE, "the fault planted in {} is not found", world.name);
    }
}

/// Runs a world with one seed. On failure, prints the history, the command to reproduce it, and a shrunk schedule.
///
/// # Panics
/// If a guarantee is violated.
pub(crate) fn check(world: &World, seed: u64, length: Duration) {
    let length = world.stretch(length);
    let plan = plan::draw(seed, world.kinds, length);
    if let Err(report) = run(world, seed, length, &plan) {
        println!("{}, seed {seed}: BROKEN\n{report}", world.name);
        let plan = shrink(world, seed, length, plan);
        let faults: Vec<_> = plan.iter().map(|fault| format!("  {fault}\n")).collect();
        panic!(
            "a promise is broken: make faults WORLD={} SEED={seed} SERVER={}. Faults that suffice:\n{}",
            world.name,
            version_for(seed),
            faults.concat()
        );
    }
}

/// Runs a world once. The error describes the first violations.
fn run(world: &World, seed: u64, length: Duration, plan: &[Fault]) -> Result<(), String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| play(world, seed, length, plan)));
    let Ok((history, violations)) = outcome else {
        return Err("a server or the tester itself failed: see above".to_owned());
    };
    let (requests, grants) = (history.events.len(), history.grants());
    let (name, version) = (world.name, version_for(seed));
    println!("{name}, seed {seed}, {version}: {requests} requests, {grants} grants, {} faults", plan.len());
    if matches!(world.shape, Shape::Group { .. }) {
        let reclaims = history.reclaims();
        let overlaps = allowed_overlaps(&history, world.promises);
        let newcomers = history.faults.iter().filter(|(_, note)| note == "Newcomer: over").count();
        println!(
            "  {reclaims} reclaims, {newcomers} newcomers, {} grants beside a long lease that was lost",
            overlaps.len()
        );

        if world.syncs_long_leases {
            losses::print_causes(&history, &overlaps, world.promises);
        }
    }

    let reports: Vec<_> = violations.iter().take(2).map(|violation| violation.report(&history)).collect();
    if reports.is_empty() {
        return Ok(());
    }
    Err(format!("{} violations, the first of them:\n\n{}", violations.len(), reports.join("\n\n")))
}

/// Halves the schedule for as long as the run still fails.
fn shrink(world: &World, seed: u64, length: Duration, mut plan: Vec<Fault>) -> Vec<Fault> {
    let mut repeats = 0;
    while !plan.is_empty() {
        let (first, second) = plan.split_at(plan.len() / 2);
        let halves = [first.to_vec(), second.to_vec()];
        let fails = |half: &Vec<Fault>| {
            repeats += 1;
            half.len() < plan.len() && repeats <= REPEATS && run(world, seed, length, half).is_err()
        };
        match halves.into_iter().find(fails) {
            Some(half) => plan = half,
            None => break,
        }
    }
    plan
}

/// Consecutive seeds rotate through the selected servers.
pub(crate) fn version_for(seed: u64) -> Version {
    let versions = Version::selected();

    versions[usize::try_from(seed % versions.len() as u64).expect("few versions")]
}

fn play(world: &World, seed: u64, length: Duration, plan: &[Fault]) -> (History, Vec<Violation>) {
    let (servers, clocks) = world.start(version_for(seed), seed);
    let stage = Stage::new(servers, clocks, world.max_ttl(seed), length);
    let (small, others): (Vec<_>, Vec<_>) = plan.iter().partition(|fault| fault.kind.is_small());
    let mut events = Vec::new();
    let mut samples = Vec::new();
    thread::scope(|scope| {
        let stage = &stage;
        let count = match world.shape {
            Shape::Voting(_) => GUARDIANS + REDLOCK_USERS + CROWDS,
            Shape::Group { .. } => USERS + WATCHERS + KEEPERS + SCHEDULERS,
            Shape::Machines => 2 * MACHINE_USERS,
            _ if world.promises.recovers_leases => USERS + WATCHERS + JOBS,
            _ if world.relies_on_lease_file() => USERS + WATCHERS + TENANTS + SCHEDULERS,
            _ => USERS + WATCHERS,
        };
        let begin = |index| {
            scope.spawn(move || match world.shape {
                Shape::Voting(_) if index >= count - CROWDS => {
                    RedlockUser::new(stage, index, seed).live_as_crowd()
                }
                Shape::Voting(_) if index >= GUARDIANS => RedlockUser::new(stage, index, seed).live(),
                Shape::Voting(_) => Guardian::new(stage, index, seed).live(),
                Shape::Machines if index >= MACHINE_USERS => {
                    Keeper::new(User::new(stage, index, seed), false).live()
                }
                _ if index < USERS => User::new(stage, index, seed).live(),
                _ if index < USERS + WATCHERS => User::new(stage, index, seed).watch(),
                _ if world.promises.recovers_leases => User::new(stage, index, seed).run_jobs(),
                _ if index >= count - SCHEDULERS => User::new(stage, index, seed).schedule_jobs(),
                _ if world.relies_on_lease_file() => User::new(stage, index, seed).hold_long_leases(),
                _ => Keeper::new(User::new(stage, index, seed), world.reclaims_too_late).live(),
            })
        };
        let users: Vec<_> = (0..count).map(begin).collect();
        scope.spawn(|| stage.inject_all(&small, Duration::ZERO));
        scope.spawn(|| stage.inject_all(&others, world.calm()));

        let observed = if world.syncs_long_leases { stage.servers() } else { &[] };
        let observers: Vec<_> =
            observed.iter().map(|server| scope.spawn(|| losses::observe(stage, server))).collect();

        for user in users {
            events.extend(user.join().expect("users don't panic"));
        }
        for observer in observers {
            samples.push(observer.join().expect("observers don't panic"));
        }
    });
    events.sort_by_key(|event| event.sent);
    if let Some(group) = stage.group() {
        inject_group::settle(&stage, group);
    }
    let left = left_over(&stage);
    let history = History { events, faults: stage.take_log(), samples };
    let mut violations = judge(&history, world.promises);
    violations.extend(left);
    (history, violations)
}

/// Finds a lock that still has holders or waiters [`SETTLED`] after all clients have finished.
fn left_over(stage: &Stage) -> Option<Violation> {
    let end = Instant::now() + SETTLED;
    loop {
        let held = KEYS.into_iter().find_map(|key| {
            let info = cmd!(Client::connect(stage.port(key, false)), "LOCK.INFO", key);
            if let Reply::Error(error) = &info {
                stage.heard(key, error);
            }
            (!info.is_nil()).then(|| (key.to_owned(), format!("it is never free again: {info:?}")))
        });
        let (key, what) = held?;
        if Instant::now() > end {
            return Some(Violation { key, at: stage.now(), what });
        }
        thread::sleep(Duration::from_millis(50));
    }
}
