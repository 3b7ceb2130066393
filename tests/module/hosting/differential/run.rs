//! Runs one case, and says how to repeat it if it fails.

use super::case::Case;
use super::mode::Feature;
use super::{comparison, logs, migration};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Returns a line about what the servers went through, or else the failure.
pub(super) fn run(case: &Case) -> Result<String, String> {
    let check = if case.has(Feature::Migration) { migration::check } else { comparison::check };

    catch_unwind(AssertUnwindSafe(|| check(case))).map_err(|panic| {
        let Case { version, mode, seed, .. } = case;
        let command = format!("make differential SERVER={version} MODE={mode} SEED={seed} MINUTES=0");

        format!("{case} FAILED: {}\nRepeat it with: {command}", logs::message_of(&*panic))
    })
}
