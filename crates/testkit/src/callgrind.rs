//! Counts the instructions that a server executes. Unlike timings, these counts don't depend on the machine's load.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::builder::Builder;
use crate::server::Server;
use crate::wait::poll_until;

const PATIENCE: Duration = Duration::from_secs(20);

impl Builder {
    /// Runs the server under callgrind, for [`Server::instructions`]. This slows it down about 10 times, and 50 times
    /// once counting has started.
    #[must_use]
    pub fn callgrind(self) -> Self {
        self.wrapper([
            "valgrind",
            "--quiet",
            "--tool=callgrind",
            "--instr-atstart=no",
            "--callgrind-out-file=/dev/null",
        ])
    }
}

impl Server {
    /// Starts counting instructions. Call it after the setup, which should not be counted.
    ///
    /// # Panics
    /// If the server was not started with [`Builder::callgrind`].
    #[track_caller]
    pub fn count_instructions(&self) {
        self.ask_callgrind(&["instrumentation", "on"]);
    }

    /// The instructions that the main thread has executed since [`Server::count_instructions`]. Each call takes about
    /// 100 ms and wakes the server, which adds about 1,000 instructions.
    ///
    /// # Panics
    /// If callgrind reports no count.
    #[track_caller]
    pub fn instructions(&self) -> u64 {
        let status = self.ask_callgrind(&["status", "internal"]);
        let events = status.lines().find_map(|line| line.strip_prefix("events-1: "));
        match events.and_then(|events| events.parse().ok()) {
            Some(events) => events,
            None => panic!("callgrind does not tell a count: {status}"),
        }
    }

    #[track_caller]
    fn ask_callgrind(&self, question: &[&str]) -> String {
        let pid = format!("--pid={}", self.pid());
        let mut refusal = String::new();
        let answer = poll_until(Instant::now() + PATIENCE, || {
            let asked = Command::new("vgdb").args([&pid, "--max-invoke-ms=1"]).args(question).output();
            let answer = asked.expect("vgdb, which comes with valgrind, can be run");
            if answer.status.success() {
                return Some(String::from_utf8_lossy(&answer.stdout).into_owned());
            }
            // Retry: on a busy machine, the previous vgdb can still lock this one out after it has exited.
            refusal = String::from_utf8_lossy(&answer.stderr).into_owned();
            None
        });
        answer.unwrap_or_else(|| panic!("vgdb: {refusal}"))
    }
}
