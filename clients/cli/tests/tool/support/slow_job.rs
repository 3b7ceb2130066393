//! A job whose program shuts down slowly, and a rival that records whether it runs beside that program.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::fcntl::{OFlag, open};
use nix::pty::{posix_openpt, ptsname_r, unlockpt};
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::stat::Mode;
use nix::unistd::Pid;
use pty_process::blocking::{Pts, Pty};
use redislock_testkit::{Proxy, Server};
use tempfile::{TempDir, tempdir};

use super::{end, exec, is_locked, number_in, read_end, server, state, text, wait_for_polls, wait_until};

/// Runs until a signal comes, and then shuts down until the test lets it finish. It also ends with the test's folder.
const PROGRAM: &str = r#"
    exec >/dev/null 2>&1
    trap 'echo $$ >>signalled' TERM INT HUP
    echo $$ >program.pid
    while [ -e program ] && [ ! -e finish ]; do sleep 0.05; done
    exit 7
"#;

/// Like gpg-agent and ssh-agent, it ends only at SIGTERM. It also ends with the test's folder.
const DAEMON: &str = r#"
    exec </dev/null >/dev/null 2>&1
    trap '' INT HUP
    echo $$ >daemon.pid
    while [ -e program ]; do sleep 0.2; done
"#;

/// Handles no signal. It runs until the test's folder is removed.
const HELPER: &str = r#"
    echo $$ >helper.pid
    while [ -e program ]; do sleep 0.2; done
"#;

/// A zombie has no working directory.
const RIVAL: &str = "if [ -e /proc/$(cat program.pid)/cwd ]; then echo overlap; else echo alone; fi";

/// The exit status of the program.
pub(crate) const PROGRAM_STATUS: i32 = 7;

/// A script that runs the program in the foreground, and dies of a signal at once.
pub(crate) const SCRIPT: &str = "sh program; true";

/// A script whose trap exits with 0 before its program. `env` undoes that a shell ignores SIGINT in the background.
pub(crate) const SCRIPT_WITH_TRAP: &str =
    "trap 'exit 0' TERM INT HUP; env --default-signal sh program & wait";

/// Starts the daemon in a session of its own, and without a parent in the script.
pub(crate) const START_DAEMON: &str = "setsid --fork sh daemon";

/// What starts `redislock exec`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caller<'a> {
    /// These words before `redislock`, in a new process group.
    Group(&'a str),
    /// These words before `redislock`, as the leader of a terminal's session. That is what `tmux new` does.
    Terminal(&'a str),
    /// An interactive shell at a terminal.
    Shell,
}

/// `redislock exec` with a script that runs `sh program`, and a rival in the queue. The script may also run `sh daemon`
/// and `sh helper`.
pub(crate) struct SlowJob {
    /// The process that the test has started: redislock, or its caller.
    pub(crate) leader: Child,
    /// The job reaches the server through it. The rival does not.
    pub(crate) link: Proxy,
    pub(crate) server: Server,
    terminal: Option<Pty>,
    rival: Child,
    dir: TempDir,
}

impl SlowJob {
    /// Returns when the program runs and the rival waits.
    pub(crate) fn start(caller: Caller, options: &str, script: &str) -> Self {
        Self::start_with_exact_options(caller, &format!("--node-timeout 5s {options}"), script)
    }

    /// Like [`Self::start`], but gives the server of a busy machine no extra time to answer.
    pub(crate) fn start_with_exact_options(caller: Caller, options: &str, script: &str) -> Self {
        let dir = tempdir().unwrap();
        let server = server();
        let link = Proxy::new(server.addr());

        fs::write(dir.path().join("program"), PROGRAM).unwrap();
        fs::write(dir.path().join("daemon"), DAEMON).unwrap();
        fs::write(dir.path().join("helper"), HELPER).unwrap();
        fs::write(dir.path().join("script"), format!("echo $$ >command.pid; {script}")).unwrap();
        File::create(dir.path().join("stderr")).unwrap();

        let redislock = env!("CARGO_BIN_EXE_redislock");
        let node = link.url();
        let call = format!("'{redislock}' -u {node} exec -k k {options} sh script 2>>stderr");
        let (leader, terminal) = spawn(caller, &call, &dir);
        number_in(dir.path(), "program.pid");

        let rival = exec(&[&server], &["--wait", "1m"], RIVAL).current_dir(&dir).spawn().unwrap();
        wait_until("the rival waits", || server.info("lock_waiters") == "1");

        Self { leader, link, server, terminal, rival, dir }
    }

    /// The process that redislock has started.
    pub(crate) fn command(&self) -> u32 {
        number_in(self.dir.path(), "command.pid")
    }

    pub(crate) fn program(&self) -> u32 {
        number_in(self.dir.path(), "program.pid")
    }

    pub(crate) fn helper(&self) -> u32 {
        number_in(self.dir.path(), "helper.pid")
    }

    /// Returns the helper, when it has run for too long to count as a part of a cleanup.
    pub(crate) fn wait_for_helper(&self) -> u32 {
        let helper = self.helper();
        wait_for_polls();

        helper
    }

    /// Returns the daemon, when it has run for long enough to count as one.
    pub(crate) fn wait_for_daemon(&self) -> u32 {
        let daemon = number_in(self.dir.path(), "daemon.pid");
        wait_for_polls();

        daemon
    }

    /// What redislock and the script have written to standard error.
    pub(crate) fn stderr(&self) -> String {
        text(&fs::read(self.dir.path().join("stderr")).unwrap())
    }

    pub(crate) fn signal_leader(&self, signal: Signal) {
        kill(pid(self.leader.id()), signal).unwrap();
    }

    pub(crate) fn signal_group(&self, signal: Signal) {
        killpg(pid(self.leader.id()), signal).unwrap();
    }

    pub(crate) fn signal_command(&self, signal: Signal) {
        kill(pid(self.command()), signal).unwrap();
    }

    pub(crate) fn press_ctrl_c(&self) {
        self.terminal.as_ref().unwrap().write_all(b"\x03").unwrap();
    }

    pub(crate) fn close_terminal(&mut self) {
        self.terminal = None;
    }

    pub(crate) fn is_program_signalled(&self) -> bool {
        self.signal_count() > 0
    }

    /// How many signals the program has handled.
    pub(crate) fn signal_count(&self) -> usize {
        fs::read_to_string(self.dir.path().join("signalled")).unwrap_or_default().lines().count()
    }

    /// Waits until redislock says that it holds the lock for the program.
    pub(crate) fn wait_for_explanation(&self) {
        let program = format!("{} (sh)", self.program());

        wait_until("redislock explains its wait", || {
            let stderr = self.stderr();
            stderr.contains("the lock is held until") && stderr.contains(&program)
        });
    }

    /// Lets the program end.
    pub(crate) fn finish(&self) {
        File::create(self.dir.path().join("finish")).unwrap();
    }

    /// Waits until the rival has had the lock. Returns whether the program was running then.
    pub(crate) fn has_rival_overlapped(&mut self) -> bool {
        assert_eq!(end(&mut self.rival), 0, "the rival gets the lock");
        assert!(!is_locked(&self.server, "k"));

        match read_end(&mut self.rival).trim() {
            "overlap" => true,
            "alone" => false,
            other => panic!("the rival has printed {other:?}"),
        }
    }

    pub(crate) fn wait_for_command_to_end(&self) {
        let command = self.command();

        wait_until("the command has ended", || state(command).is_none());
    }
}

fn pid(process: u32) -> Pid {
    Pid::from_raw(process.cast_signed())
}

/// Starts the caller, and returns it with its terminal.
fn spawn(caller: Caller, call: &str, dir: &TempDir) -> (Child, Option<Pty>) {
    match caller {
        Caller::Group(words) => {
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("exec {words} {call}")]).current_dir(dir);
            shell.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);

            (shell.spawn().unwrap(), None)
        }
        Caller::Terminal(words) => {
            let (leader, terminal) = bash_at_terminal(&["-c", &format!("exec {words} {call}")], dir);

            (leader, Some(terminal))
        }
        Caller::Shell => {
            let (shell, terminal) = bash_at_terminal(&["--norc", "--noediting", "+o", "history", "-i"], dir);
            writeln!(&terminal, "{call}").unwrap();

            (shell, Some(terminal))
        }
    }
}

/// Unlike with [`super::Terminal`], no thread reads from this terminal. So to drop it is to hang it up.
fn bash_at_terminal(arguments: &[&str], dir: &TempDir) -> (Child, Pty) {
    let (terminal, device) = open_terminal();
    let bash = pty_process::blocking::Command::new("bash").args(arguments).current_dir(dir);

    (bash.spawn(device).unwrap(), terminal)
}

/// `pty_process` sets close-on-exec in a second step. A server that another test starts in between would inherit the
/// terminal, and keep it open.
fn open_terminal() -> (Pty, Pts) {
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;

    let terminal = posix_openpt(flags).unwrap();
    unlockpt(&terminal).unwrap();
    let device = open(ptsname_r(&terminal).unwrap().as_str(), flags, Mode::empty()).unwrap();

    // SAFETY: these are the two open ends of one pseudo terminal.
    unsafe { (Pty::from_fd(terminal.into()), Pts::from_fd(device)) }
}
