//! Finds wall clocks that are wrong.
//!
//! doctor does not know the true time. It uses the median of all clocks instead, including this machine's clock.
//! All offsets are in milliseconds.

use super::facts::{Clock, Facts};
use super::finding::Finding;

/// Clocks that a time service synchronizes differ by much less.
const MAX_SKEW_MS: i64 = 500;

pub(super) fn examine(servers: &[Facts]) -> Vec<Finding> {
    let median = median_offset(servers);

    let mut findings: Vec<_> =
        servers.iter().filter_map(|server| wrong_server_clock(server, median)).collect();
    findings.extend(wrong_local_clock(servers, median));
    findings
}

/// How far the median clock is ahead of this machine's.
fn median_offset(servers: &[Facts]) -> i64 {
    const THIS_MACHINE: i64 = 0;

    let mut offsets = vec![THIS_MACHINE];
    offsets.extend(servers.iter().filter_map(|server| server.clock).map(|clock| clock.ahead));
    offsets.sort_unstable();

    // An even number of clocks has two in the middle. The one nearer to this machine's clock counts.
    let lower = offsets[(offsets.len() - 1) / 2];
    let upper = offsets[offsets.len() / 2];
    if lower.abs() <= upper.abs() { lower } else { upper }
}

fn wrong_server_clock(server: &Facts, median: i64) -> Option<Finding> {
    let skew = describe_skew(server.clock?, median)?;
    let why = "This does no harm while the server runs. But if the clock is corrected while the server is down, \
               the end of each lease moves, and fencing tokens may fall after a loss of data. Start a time \
               service on that machine, such as chrony, while the server is running.";

    Some(server.finding("clock", format!("the clock is {skew}"), why, Vec::new()))
}

/// Every finding names a server, so this one names the first whose clock is known.
fn wrong_local_clock(servers: &[Facts], median: i64) -> Option<Finding> {
    let first_server = servers.iter().find(|server| server.clock.is_some())?;
    let largest_error = servers.iter().filter_map(|server| server.clock).map(|clock| clock.error).max()?;

    let skew = describe_skew(Clock { ahead: 0, error: largest_error }, median)?;
    let why = "This does not affect locks, but the times in this machine's logs don't match those of the \
               servers. Start a time service on this machine, such as chrony.";

    Some(first_server.finding("clock", format!("the clock of this machine is {skew}"), why, Vec::new()))
}

/// Such as `2.0 s behind`. `None` if the clock may be close enough to the median, given the error of its measurement.
fn describe_skew(clock: Clock, median: i64) -> Option<String> {
    let skew = clock.ahead - median;
    if skew.abs() - clock.error <= MAX_SKEW_MS {
        return None;
    }

    let direction = if skew > 0 { "ahead" } else { "behind" };
    Some(format!("{:.1} s {direction}", skew.abs() as f64 / 1000.0))
}
