//! With the README's `exec -- setsid`, a program gets each request to stop exactly once.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use redislock_testkit::Server;
use tempfile::{TempDir, tempdir};

use crate::support::*;

/// Stands in for OpenTofu, and notes each signal. It runs until SIGUSR1, or until the test's folder is removed.
const COUNTER: &str = r#"
    trap 'echo INT >>signals' INT
    trap 'echo TERM >>signals' TERM
    trap 'exit 7' USR1
    echo $$ >counter.pid
    while [ -e counter ]; do sleep 0.05; done 2>/dev/null
"#;

/// A folder with the counter, and with a script `job` that runs it as the README says.
struct Job {
    server: Server,
    folder: TempDir,
}

impl Job {
    fn new() -> Self {
        Self::with_call(Self::readme_call())
    }

    fn readme_call() -> &'static str {
        shell_blocks(README).into_iter().find(|block| block.contains("setsid tofu apply")).unwrap()
    }

    fn with_call(call: &str) -> Self {
        let server = server();
        let folder = tempdir().unwrap();

        let program =
            format!("'{}' --node {} --node-timeout 5s", env!("CARGO_BIN_EXE_redislock"), server.url());
        let call = call.replacen("redislock", &program, 1).replace("tofu apply", "sh counter");

        fs::write(folder.path().join("counter"), COUNTER).unwrap();
        fs::write(folder.path().join("job"), format!("echo $$ >redislock.pid; exec {call}")).unwrap();
        Self { server, folder }
    }

    /// Starts it in a process group of its own, as a CI system does. Returns when the counter runs.
    fn start_in_group(&self) -> Child {
        let child = Command::new("sh").arg("job").current_dir(&self.folder).process_group(0).spawn().unwrap();

        self.wait_for_counter();
        child
    }

    fn wait_for_counter(&self) {
        number_in(self.folder.path(), "counter.pid");
    }

    fn redislock(&self) -> u32 {
        number_in(self.folder.path(), "redislock.pid")
    }

    fn signals(&self) -> Vec<String> {
        let noted = fs::read_to_string(self.folder.path().join("signals")).unwrap_or_default();

        noted.lines().map(str::to_owned).collect()
    }

    /// Cancels the whole process group. Two signals that arrive together count as one, so redislock is stopped until the
    /// counter has had time to note the first.
    fn cancel_group(&self, cancellation: Signal) {
        let redislock = self.redislock();

        signal(redislock, "STOP");
        killpg(Pid::from_raw(redislock.cast_signed()), cancellation).unwrap();
        wait_for_polls();
        signal(redislock, "CONT");
    }

    /// Waits for so many signals, and then ends the counter through redislock, behind any further signal.
    fn finish_after(&self, count: usize) {
        wait_until("the signals arrive", || self.signals().len() >= count);
        signal(self.redislock(), "USR1");
    }
}

#[test]
fn a_cancellation_of_the_process_group_arrives_once() {
    concurrently([(Signal::SIGINT, "INT"), (Signal::SIGTERM, "TERM")], |(cancellation, name)| {
        let job = Job::new();
        let mut child = job.start_in_group();

        job.cancel_group(cancellation);
        wait_until("the signal arrives", || !job.signals().is_empty());
        assert!(is_locked(&job.server, "lock:infra"), "the lock covers the shutdown");
        job.finish_after(1);

        assert_eq!(end(&mut child), 7);
        assert_eq!(job.signals(), [name]);
        assert!(!is_locked(&job.server, "lock:infra"));
    });
}

/// This is why the README advises `setsid`.
#[test]
fn without_setsid_it_arrives_twice() {
    let job = Job::with_call(&Job::readme_call().replace("setsid ", ""));
    let mut child = job.start_in_group();
    let redislock = job.redislock();

    signal(redislock, "STOP");
    killpg(Pid::from_raw(redislock.cast_signed()), Signal::SIGTERM).unwrap();
    wait_until("the first signal arrives", || !job.signals().is_empty());
    signal(redislock, "CONT");
    job.finish_after(2);

    assert_eq!(end(&mut child), 7);
    assert_eq!(job.signals(), ["TERM", "TERM"]);
}

#[test]
fn ctrl_c_arrives_once() {
    let job = Job::new();
    let terminal = Terminal::new(&job.server, job.folder.path());

    terminal.enter("sh job; echo \"status $?\"");
    job.wait_for_counter();
    terminal.press("\x03");
    job.finish_after(1);

    terminal.wait_for("status 7");
    assert_eq!(job.signals(), ["INT"]);
    assert!(!is_locked(&job.server, "lock:infra"));
}

/// The counter does not stop, so it runs until SIGKILL at the end of the grace period.
#[test]
fn a_lost_lock_sends_one_sigterm() {
    let job = Job::new();
    let mut child = job.start_in_group();

    job.server.connect().run("LOCK.BREAK lock:infra").int();
    wait_until("the next renewal finds the loss", || !job.signals().is_empty());

    assert_eq!(end(&mut child), 76);
    assert_eq!(job.signals(), ["TERM"]);
    assert!(is_over(number_in(job.folder.path(), "counter.pid")));
}
