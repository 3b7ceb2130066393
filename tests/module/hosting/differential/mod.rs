//! The differential test: does the module crash its server, or change the data or the replies of other applications?
//!
//! A seed stands for one stream of ordinary commands and lock commands. [`comparison`] sends that stream to a primary with
//! the module, which has a replica and an AOF, and to a *plain* server without the module. [`migration`] sends it to a
//! cluster whose slots keep moving. A [`mode`] says how the servers are set up, and [`exceptions`] lists all that is left out.
//!
//! The seed fixes the commands, but neither their timing nor the servers' hash functions. So a failure may need several
//! runs to show again.

mod case;
mod command;
mod comparison;
mod connections;
mod contents;
mod deployment;
mod exceptions;
mod generator;
mod keys;
mod logs;
mod migration;
mod mode;
mod operator;
mod past_faults;
mod run;
mod step;
mod stream;
mod templates;
mod waiters;

use self::case::{Case, Length};
use self::mode::Mode;
use self::run::run;
use redislock_testkit::{Version, now_ms, on_every_server};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// What `make differential` runs on each server.
const MODES: [&str; 14] = [
    "default",
    "lazyfree+defrag+operator",
    "threads+operator",
    "replicas",
    "replicas+threads+lazyfree+operator",
    "volatile+lazyfree+defrag",
    "allkeys+threads",
    "allkeys+replicas",
    "cluster+defrag+operator",
    "cluster+replicas+threads+lazyfree",
    "cluster+volatile+operator",
    "cluster+allkeys",
    "migration+threads+lazyfree",
    "migration+volatile",
];

fn check_briefly(mode: &str) {
    on_every_server(|version| {
        if let Err(failure) = run(&Case::new(version, Mode::named(mode), 1, Length::Brief)) {
            panic!("{failure}");
        }
    });
}

#[test]
fn with_io_threads() {
    check_briefly("threads");
}

#[test]
fn with_lazy_freeing_defragmentation_and_an_operator() {
    check_briefly("lazyfree+defrag+operator");
}

#[test]
fn with_the_setting_replicas() {
    check_briefly("replicas");
}

#[test]
fn in_a_cluster_that_evicts_any_key() {
    check_briefly("cluster+allkeys");
}

#[test]
fn while_slots_migrate_and_keys_with_a_ttl_are_evicted() {
    check_briefly("migration+volatile");
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn number(name: &str) -> Option<u64> {
    variable(name)
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, which is no number")))
}

/// Every mode (or `MODE`) on every server, and again until `MINUTES` are over. Each case has the next seed, from `SEED` on.
fn new_cases() -> impl Iterator<Item = Case> {
    let first_seed = number("SEED").unwrap_or(now_ms() % 1_000_000_000);
    let end = Instant::now() + Duration::from_secs(60 * number("MINUTES").unwrap_or(0));
    let modes = variable("MODE").map_or(MODES.map(Mode::named).to_vec(), |name| vec![Mode::named(&name)]);

    let on_each_server =
        |mode: Mode| Version::selected().into_iter().map(move |version| (mode.clone(), version));
    let round: Vec<_> = modes.into_iter().flat_map(on_each_server).collect();
    let second_round = first_seed + round.len() as u64;

    (first_seed..)
        .take_while(move |seed| *seed < second_round || Instant::now() < end)
        .zip(round.into_iter().cycle())
        .map(|(seed, (mode, version))| Case::new(version, mode, seed, Length::Full))
}

/// A failure does not stop the other cases.
#[test]
#[ignore = "takes MINUTES: make differential"]
fn new_seeds() {
    let cases = Mutex::new(new_cases());
    let next_case = || cases.lock().unwrap().next();
    let failures = Mutex::new(Vec::new());

    let run_cases = || {
        while let Some(case) = next_case() {
            match run(&case) {
                Ok(summary) => println!("{case}: {summary}"),
                Err(failure) => {
                    println!("{failure}");
                    failures.lock().unwrap().push(failure);
                }
            }
        }
    };

    // A case spends most of its time waiting for its servers, so each processor can take one.
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(run_cases);
        }
    });

    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
