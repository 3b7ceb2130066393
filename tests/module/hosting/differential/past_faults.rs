//! The test finds the faults that earlier releases had.

use super::case::{Case, Length};
use super::mode::Mode;
use super::run::run;
use redislock_testkit::{Version, variant};

/// How many seeds it may take. Some faults depend on the server's hash function, which no seed fixes.
const SEEDS: u64 = 30;

fn case_of(release: &str, server: &'static str, mode: &str) -> Case {
    Case { module: variant(release), ..Case::new(Version::named(server), Mode::named(mode), 1, Length::Full) }
}

/// Asserts that the first failure has one of these texts, and that today's module passes with its seed.
fn assert_finds(case: &Case, texts: &[&str]) {
    let fails = |seed| Some((seed, run(&Case { seed, ..case.clone() }).err()?));
    let (seed, failure) = (1..=SEEDS).find_map(fails).expect("a seed finds the fault");

    println!("{failure}");
    assert!(texts.iter().any(|text| failure.contains(text)), "another failure: {failure}");

    let today = Case::new(case.version, case.mode.clone(), seed, case.length);
    run(&Case { avoided: case.avoided, ..today }).unwrap_or_else(|failure| panic!("{failure}"));
}

/// The module looked up a key while SET overwrote a lock, and Valkey 9 then lost a key or crashed.
#[test]
#[ignore = "needs `make variants`"]
fn a_damaged_table_of_keys() {
    let case = Case { avoided: &["GETDEL", "GETSET"], ..case_of("0.6.0", "valkey-9.1", "default") };

    assert_finds(&case, &["crashed by signal", "ASSERTION FAILED", "with the module, and", "differ in"]);
}

/// A guarded GETDEL or GETSET of another type got no reply, and its error went to the next script.
#[test]
#[ignore = "needs `make variants`"]
fn a_guarded_command_without_a_reply() {
    assert_finds(&case_of("0.7.0", "valkey-9.1", "default"), &["replies to these"]);
}

/// The module's call in the event `evicted` made the server drop the deletions of other keys.
#[test]
#[ignore = "needs `make variants`"]
fn evictions_that_never_reach_the_replica() {
    assert_finds(&case_of("0.7.0", "redis-7.0", "cluster+allkeys"), &["the primary and its replica differ"]);
}

/// The module read the old bytes of a script's argument, which the server had moved.
#[test]
#[ignore = "needs `make variants` and a sanitizer server"]
fn a_read_of_freed_memory() {
    assert_finds(&case_of("0.7.0", "redis-asan", "default"), &["heap-use-after-free"]);
}
