//! `waiters` and the time that is left of a wait.

use redislock_testkit::send;
use serde_json::Value;

use crate::support::steps::*;
use crate::support::*;

const YEAR_MS: u64 = 365 * 24 * 3_600_000;

#[test]
fn a_wait_for_a_century_is_shown_as_one_without_a_limit() {
    let server = server();
    hold(&server, "job");

    // The library for Go asks for a century, and `--wait 1000000y` for the highest number.
    let timeouts = [0, 100 * YEAR_MS, (1 << 53) - 1, YEAR_MS];
    let mut waiters = timeouts.map(|_| server.connect());

    for (index, (waiter, timeout)) in waiters.iter_mut().zip(timeouts).enumerate() {
        send!(waiter, "LOCK.ACQUIRE", "k", format!("waiter{index}"), 1000, "WAIT", timeout);
        wait_until("the request is queued", || server.info("lock_waiters") == (index + 1).to_string());
    }

    let shown = succeeds("redislock waiters k", &server);
    let has_no_limit: Vec<_> = shown.lines().map(|line| line.contains("without limit")).collect();
    assert_eq!(has_no_limit, [true, true, true, false], "{shown}");

    let json: Value = serde_json::from_str(&succeeds("redislock --json waiters k", &server)).unwrap();
    let is_null: Vec<_> =
        json["answer"].as_array().unwrap().iter().map(|it| it["timeout_ms"].is_null()).collect();
    assert_eq!(is_null, has_no_limit, "{json}");
}
