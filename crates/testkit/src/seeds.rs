//! Seeds for randomized tests. The core's tests include this file by its path, so it uses nothing but `std`.

use std::hash::{BuildHasher, RandomState};
use std::{env, println};

/// Returns the seeds `0..count`, so that the usual run is repeatable.
///
/// Those would never find a new bug in old code. So with `THOROUGH=yes`, as many new seeds follow. A failing test prints
/// the `SEED` that repeats them.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let mut new_seeds = 0..0;

    if env::var("THOROUGH").is_ok_and(|value| value == "yes") {
        let first = match env::var("SEED") {
            Ok(seed) if !seed.is_empty() => seed.parse().expect("SEED is a number"),
            _ => RandomState::new().hash_one(()) % u64::from(u32::MAX),
        };

        println!("to repeat this run: THOROUGH=yes SEED={first}");
        new_seeds = first..first + count;
    }

    (0..count).chain(new_seeds)
}
