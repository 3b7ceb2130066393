//! Looks for trouble in the servers' logs. That is the only sign of it in a forked child, or on a replica that fails to
//! apply a command.

use redislock_testkit::Server;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

const SIGNS_OF_TROUBLE: [&str; 7] = [
    "a bug in ",
    "crashed by signal",
    "Guru Meditation",
    "ASSERTION FAILED",
    "==> ",
    "AddressSanitizer",
    "== CRITICAL ==",
];

/// How long a server that has crashed gets to write its report.
const TIME_FOR_REPORT: Duration = Duration::from_secs(1);

/// Runs `work`, and fails if a log tells of trouble. If `work` fails, such lines are added to its message.
pub(super) fn watch<T>(servers: &[&Server], work: impl FnOnce() -> T) -> T {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => {
            let trouble = trouble_in(servers);
            assert!(trouble.is_empty(), "the logs tell of trouble:{trouble}");
            result
        }
        Err(panic) => {
            std::thread::sleep(TIME_FOR_REPORT);
            panic!("{}{}", message_of(&*panic), trouble_in(servers));
        }
    }
}

/// The first such lines of each log.
fn trouble_in(servers: &[&Server]) -> String {
    let mut found = String::new();

    for server in servers {
        let log = server.log();
        let lines = log.lines().filter(|line| SIGNS_OF_TROUBLE.iter().any(|sign| line.contains(sign)));

        for line in lines.take(3) {
            found += &format!("\n{}: {line}", server.dir().display());
        }
    }

    found
}

pub(super) fn message_of(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);

    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message")
}
