//! Simulates a machine whose first name server is down, so that each lookup takes 5 seconds.

use std::process::Command;

/// The preload library. `build.rs` builds it.
const LIBRARY: &str = env!("REDISLOCK_SLOW_DNS_LIBRARY");

/// The name that is slow to resolve. It means 127.0.0.1.
pub const HOST: &str = "slow.test";

/// Lets this program resolve [`HOST`].
pub fn preload(command: &mut Command) -> &mut Command {
    command.env("LD_PRELOAD", LIBRARY)
}

/// Runs `body` in a process that can resolve [`HOST`]. `test` is the full name of the calling test.
///
/// # Panics
/// If `body` panics there, or if no test has this name.
pub fn run_test(test: &str, body: impl FnOnce()) {
    if std::env::var_os("LD_PRELOAD").is_some_and(|library| library == LIBRARY) {
        return body();
    }

    let mut program = Command::new(std::env::current_exe().expect("the test program has a path"));
    let output = preload(&mut program).args([test, "--exact"]).output().expect("the test program starts");

    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
}
