//! Servers, the program, and a terminal, for the tests of this package.

pub(crate) mod diagnosis;
pub(crate) mod faults;
pub(crate) mod slow_job;
pub(crate) mod steps;
mod terminal;

use std::fmt::Debug;
use std::io::{PipeWriter, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use redislock_testkit::{Builder, Reply, Server, Version, heed_signals, module_path};
pub(crate) use terminal::Terminal;

/// Long enough for everything that happens soon, on a busy machine, too. Only there so that a test ends.
pub(crate) const SOON: Duration = Duration::from_secs(20);

pub(crate) const README: &str = include_str!("../../../README.md");

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Each test begins with a server. From then on the signals that it sends have their effect.
pub(crate) fn settings() -> Builder {
    heed_signals();
    Server::builder(Version::first()).module(module_path())
}

pub(crate) fn server() -> Server {
    settings().start()
}

pub(crate) fn servers(count: usize) -> Vec<Server> {
    (0..count).map(|_| server()).collect()
}

/// A Sentinel that does not take a slow primary for a dead one.
pub(crate) fn sentinel(primary: &Server) -> Server {
    let settings = Server::builder(Version::first()).sentinel_of(primary);
    settings.config("sentinel down-after-milliseconds", "primary 60000").start()
}

/// Whether somebody holds or waits for the key.
pub(crate) fn is_locked(server: &Server, key: &str) -> bool {
    !matches!(server.connect().cmd(&["LOCK.INFO", key]), Reply::Nil)
}

/// When the lease on this key expires, unless it is renewed.
pub(crate) fn lease_end(server: &Server, key: &str) -> Instant {
    let millis_left = server.connect().cmd(&["PTTL", key]).int();

    Instant::now() + ms(millis_left.try_into().expect("the lock is held"))
}

/// The program, with these servers. It gives them time to answer on a busy machine.
pub(crate) fn redislock(servers: &[&Server]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redislock"));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    if !servers.is_empty() {
        command.args(["--node-timeout", "5s"]);
    }
    for server in servers {
        command.arg("--node").arg(server.url());
    }
    command
}

/// The status of a call in a shell, and what it wrote to standard output and to standard error. There is a script
/// `backup.sh`, which ends with 3. `redislock` gives the servers of a busy machine time to answer.
pub(crate) fn shell(call: &str, server: &Server) -> (i32, String, String) {
    // The shell writes the script: a file that this process has open for writing can't be run.
    let start = r#"printf '#!/bin/sh\necho done\nexit 3\n' >backup.sh; chmod +x backup.sh
        redislock() { command redislock --node-timeout 20s "$@"; }"#;
    let dir = tempfile::tempdir().unwrap();
    let program = Path::new(env!("CARGO_BIN_EXE_redislock")).parent().unwrap();
    let path = format!("{}:{}", program.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{start}\n{call}")]).current_dir(&dir).env("PATH", path);
    let output = shell.env("REDISLOCK_NODES", server.url()).stdin(Stdio::null()).output().unwrap();
    (code(&output), text(&output.stdout), text(&output.stderr))
}

/// The output of a call in a shell that must succeed without a remark.
#[track_caller]
pub(crate) fn succeeds(call: &str, server: &Server) -> String {
    let (status, output, told) = shell(call, server);
    assert_eq!((status, told.as_str()), (0, ""), "{call}");
    output
}

/// `redislock exec` with a script for the shell.
pub(crate) fn exec(servers: &[&Server], options: &[&str], script: &str) -> Command {
    let mut command = redislock(servers);
    command.args(["exec", "--key", "k"]).args(options).args(["--", "sh", "-c", script]);
    command
}

/// Starts `redislock exec` with a script, and waits until that has written `started`.
pub(crate) fn start(server: &Server, options: &[&str], script: &str) -> Child {
    let mut child = exec(&[server], options, script).spawn().unwrap();
    let mut line = [0; 8];
    child.stdout.as_mut().unwrap().read_exact(&mut line).unwrap();
    assert_eq!(text(&line), "started\n");
    child
}

/// A pipe whose reader has exited, as in `redislock list | head`.
pub(crate) fn broken_pipe() -> PipeWriter {
    let (reader, writer) = std::io::pipe().unwrap();

    drop(reader);
    writer
}

pub(crate) fn shell_blocks(markdown: &str) -> Vec<&str> {
    markdown.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The status as a shell reports it.
pub(crate) fn status(status: ExitStatus) -> i32 {
    status.code().or_else(|| Some(128 + status.signal()?)).unwrap()
}

pub(crate) fn code(output: &Output) -> i32 {
    status(output.status)
}

pub(crate) fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let end = Instant::now() + SOON;
    while !holds() {
        assert!(Instant::now() < end, "not within {SOON:?}: {what}");
        thread::sleep(ms(5));
    }
}

pub(crate) fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Gives redislock the second that it may need to notice a daemon. Nothing shows that it has. The steps keep a stall of
/// the whole machine from using up that time.
pub(crate) fn wait_for_polls() {
    for _ in 0..10 {
        thread::sleep(ms(100));
    }
}

/// Checks cases that mostly wait, all at once. A failure shows the case as the name of its thread.
pub(crate) fn concurrently<T: Debug + Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    let check = &check;

    thread::scope(|scope| {
        for case in cases {
            let builder = thread::Builder::new().name(format!("{case:?}"));
            builder.spawn_scoped(scope, move || check(case)).unwrap();
        }
    });
}

/// Waits for the end of the program, and gives its status.
pub(crate) fn end(child: &mut Child) -> i32 {
    wait_until("the program ends", || is_over(child.id()));
    status(child.wait().unwrap())
}

pub(crate) fn signal(process: u32, name: &str) {
    let sent = Command::new("kill").args([&format!("-{name}"), "--", &process.to_string()]).status().unwrap();
    assert!(sent.success());
}

pub(crate) fn read_end(child: &mut Child) -> String {
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    text
}

/// The number that a script has written to a file of this name, such as that of a process.
pub(crate) fn number_in(dir: &Path, name: &str) -> u32 {
    let number = || std::fs::read_to_string(dir.join(name)).ok()?.strip_suffix('\n')?.parse().ok();
    wait_until(&format!("{name} is written"), || number().is_some());
    number().unwrap()
}

/// How a process stands: `T` for stopped, `Z` for one that has ended; `None` when it is gone.
pub(crate) fn state(process: u32) -> Option<char> {
    let line = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    line.rsplit_once(") ")?.1.chars().next()
}

pub(crate) fn is_over(process: u32) -> bool {
    matches!(state(process), None | Some('Z'))
}
