//! Makes retries visible in the test output.

use std::fmt::Display;
use std::io::{Write, stderr};

/// Prints that the current test is retrying, and why.
///
/// It writes to standard error directly. The test runner hides the output of `eprintln!` if the test passes in the end.
pub fn report_retry(cause: impl Display) {
    let thread = std::thread::current();
    let line = format!("RETRY: {}: {cause}\n", thread.name().unwrap_or("a test"));

    let _ = stderr().write_all(line.as_bytes());
}
