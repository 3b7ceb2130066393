//! A job gets each request to stop exactly once, whoever else gets it, and its plugins can finish their work.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use nix::sys::signal::Signal::{self, SIGALRM, SIGCONT, SIGINT, SIGKILL, SIGSTOP, SIGTERM, SIGUSR1};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;
use redislock_testkit::Server;
use tempfile::{TempDir, tempdir};

use crate::support::*;

/// Notes each signal under the name in `$1`. It runs until SIGUSR1, or until the test's folder is removed.
///
/// It sleeps in `wait`, so that its traps run at once. Two signals that arrive before a trap has run count as one.
const COUNTER: &str = r#"
    trap 'echo INT >>$1.signals' INT
    trap 'echo TERM >>$1.signals' TERM
    trap 'exit 7' USR1
    echo $$ >$1.pid
    while [ -e counter ]; do sleep 0.05 & wait $!; done 2>/dev/null
"#;

/// Stands in for OpenTofu: it has a plugin with a child of its own, and an ordinary child.
const HOST: &str = r#"
    PLUGIN_PROTOCOL_VERSIONS=5,6 sh -c 'sh counter plugins_child & exec sh counter plugin' &
    sh counter child &
    exec sh counter program
"#;

const PROGRAM: &str = "sh counter program";
const DETACHED_PROGRAM: &str = "setsid sh counter program";

const CANCELLATIONS: [(Signal, &str); 2] = [(SIGINT, "INT"), (SIGTERM, "TERM")];

const NONE: [&str; 0] = [];

/// `redislock exec` in a process group of its own, as a CI system starts it.
struct Job {
    /// redislock, or its caller.
    leader: Child,
    server: Server,
    folder: TempDir,
}

impl Job {
    fn start(command: &str) -> Self {
        Self::start_through("", command)
    }

    /// `caller` has the words before `redislock`, and `arguments` those after its key. Returns when the program runs.
    fn start_through(caller: &str, arguments: &str) -> Self {
        let (server, folder) = (server(), new_folder());
        let redislock = env!("CARGO_BIN_EXE_redislock");
        let call = format!(
            "exec {caller} '{redislock}' -u {} --node-timeout 5s exec -k k {arguments} 2>stderr",
            server.url()
        );

        let leader =
            Command::new("sh").args(["-c", &call]).current_dir(&folder).process_group(0).spawn().unwrap();
        let job = Self { leader, server, folder };

        job.pid_of("program");
        job
    }

    /// Returns when all processes of [`HOST`] run.
    fn start_host(caller: &str, arguments: &str) -> Self {
        let job = Self::start_through(caller, arguments);

        for name in ["plugin", "plugins_child", "child"] {
            job.pid_of(name);
        }
        job
    }

    fn pid_of(&self, name: &str) -> u32 {
        number_in(self.folder.path(), &format!("{name}.pid"))
    }

    fn signals_of(&self, name: &str) -> Vec<String> {
        noted_signals(&self.folder, name)
    }

    fn wait_for_signals(&self, name: &str, count: usize) {
        wait_until(&format!("{name} has {count} signals"), || self.signals_of(name).len() >= count);
    }

    /// The leader must be redislock.
    fn supervisor(&self) -> u32 {
        children_of(self.leader.id())[0]
    }

    fn witness(&self) -> u32 {
        let program = self.pid_of("program");

        children_of(self.supervisor()).into_iter().find(|child| *child != program).expect("a witness")
    }

    /// Runs `cancel` while redislock is stopped, so that the program notes a signal before redislock could repeat it.
    fn while_redislock_is_stopped(&self, cancel: impl FnOnce()) {
        stop(self.leader.id());
        cancel();

        // That is longer than redislock usually remembers a signal.
        wait_for_polls();
        wait_for_polls();
        send(self.leader.id(), SIGCONT);
    }

    fn cancel_group(&self, signal: Signal) {
        self.while_redislock_is_stopped(|| killpg(pid(self.leader.id()), signal).unwrap());
    }

    /// Waits for a first signal, and then ends the program through redislock, behind any further signal. Returns them all.
    fn finish(&mut self) -> Vec<String> {
        self.wait_for_signals("program", 1);
        wait_for_polls();
        assert!(is_locked(&self.server, "k"), "the lock covers the shutdown");

        send(self.leader.id(), SIGUSR1);
        assert_eq!(end(&mut self.leader), 7);
        assert!(!is_locked(&self.server, "k"));

        self.signals_of("program")
    }
}

impl Drop for Job {
    /// Ends the counters, so that redislock can release its lock before the server stops.
    fn drop(&mut self) {
        let _ = fs::remove_file(self.folder.path().join("counter"));

        if std::thread::panicking() {
            let stderr = fs::read(self.folder.path().join("stderr")).unwrap_or_default();
            eprintln!("the job's standard error:\n{}", text(&stderr));
        } else {
            self.leader.wait().unwrap();
        }
    }
}

/// Whether this machine and this user can run a command after these words. Says so if not.
fn can_run_through(caller: &str) -> bool {
    let can_run = Command::new("sh").args(["-c", &format!("{caller} true")]).status().unwrap().success();

    if !can_run {
        eprintln!("skipped, because this fails here: {caller}");
    }
    can_run
}

fn new_folder() -> TempDir {
    let folder = tempdir().unwrap();

    fs::write(folder.path().join("counter"), COUNTER).unwrap();
    fs::write(folder.path().join("host"), HOST).unwrap();
    folder
}

fn noted_signals(folder: &TempDir, name: &str) -> Vec<String> {
    let noted = fs::read_to_string(folder.path().join(format!("{name}.signals"))).unwrap_or_default();

    noted.lines().map(str::to_owned).collect()
}

fn pid(process: u32) -> Pid {
    Pid::from_raw(process.cast_signed())
}

fn send(process: u32, signal: Signal) {
    kill(pid(process), signal).unwrap();
}

fn stop(process: u32) {
    send(process, SIGSTOP);
    wait_until("the process is stopped", || state(process) == Some('T'));
}

fn children_of(parent: u32) -> Vec<u32> {
    let list = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();

    list.split_whitespace().map(|child| child.parse().unwrap()).collect()
}

#[test]
fn a_cancellation_of_the_process_group_arrives_once() {
    for command in [PROGRAM, DETACHED_PROGRAM] {
        concurrently(CANCELLATIONS, |(signal, name)| {
            let mut job = Job::start(command);

            job.cancel_group(signal);

            assert_eq!(job.finish(), [name], "{command}");
        });
    }
}

/// systemd signals each process of the service, whatever its process group.
#[test]
fn a_cancellation_of_the_whole_service_arrives_once() {
    concurrently([PROGRAM, DETACHED_PROGRAM], |command| {
        let mut job = Job::start(command);
        let mut service = vec![job.leader.id(), job.supervisor()];
        service.extend(children_of(job.supervisor()));

        job.while_redislock_is_stopped(|| service.iter().for_each(|process| send(*process, SIGTERM)));

        assert_eq!(job.finish(), ["TERM"]);
    });
}

#[test]
fn a_cancellation_of_redislock_alone_arrives_each_time() {
    concurrently(CANCELLATIONS, |(signal, name)| {
        let mut job = Job::start(PROGRAM);

        send(job.leader.id(), signal);
        job.wait_for_signals("program", 1);
        send(job.leader.id(), signal);
        job.wait_for_signals("program", 2);

        assert_eq!(job.finish(), [name, name]);
    });
}

#[test]
fn a_later_signal_to_redislock_alone_is_passed_on() {
    concurrently([(SIGINT, "INT"), (SIGTERM, "TERM")], |(signal, name)| {
        let mut job = Job::start(PROGRAM);
        job.cancel_group(SIGTERM);
        wait_for_polls();
        wait_for_polls();

        send(job.leader.id(), signal);
        job.wait_for_signals("program", 2);

        assert_eq!(job.finish(), ["TERM", name]);
    });
}

/// `timeout` signals redislock, and then its whole process group.
#[test]
fn timeout_causes_one_signal_outside_the_group() {
    let mut job = Job::start_through("timeout --preserve-status 1h", DETACHED_PROGRAM);

    // To `timeout`, this signal means that the time is up.
    send(job.leader.id(), SIGALRM);
    job.wait_for_signals("program", 1);
    wait_for_polls();
    send(job.pid_of("program"), SIGUSR1);

    assert_eq!(end(&mut job.leader), 7);
    assert_eq!(job.signals_of("program"), ["TERM"]);
}

/// As after `killall` with the path of the program. The supervisor is stopped, so that its own copy is still pending.
#[test]
fn a_signal_to_redislock_and_its_supervisor_arrives_once() {
    concurrently(CANCELLATIONS, |(signal, name)| {
        let mut job = Job::start(PROGRAM);
        let supervisor = job.supervisor();
        stop(supervisor);

        send(supervisor, signal);
        send(job.leader.id(), signal);
        wait_for_polls();
        send(supervisor, SIGCONT);

        assert_eq!(job.finish(), [name]);
    });
}

#[test]
fn a_signal_is_passed_on_if_the_witness_has_died_earlier() {
    concurrently([SIGKILL, SIGTERM], |cause| {
        let mut job = Job::start(PROGRAM);
        let witness = job.witness();
        send(witness, cause);
        wait_until("the witness is reaped", || state(witness).is_none());
        wait_for_polls();
        wait_for_polls();

        send(job.leader.id(), SIGTERM);

        assert_eq!(job.finish(), ["TERM"]);
    });
}

/// Checks that the program gets a SIGTERM whose sender has reached all processes but those of the job.
fn assert_passed_on_despite_witness(mut job: Job) {
    let others = [job.leader.id(), job.supervisor(), job.witness()];

    job.while_redislock_is_stopped(|| others.iter().for_each(|process| send(*process, SIGTERM)));

    assert_eq!(job.finish(), ["TERM"]);
}

/// Only root may create a cgroup. So a private mount makes `/proc` show another one.
#[test]
fn a_signal_is_passed_on_if_a_descendant_is_in_another_cgroup() {
    let unshare = "unshare --map-root-user --mount";
    let command =
        "sh -c 'echo 0::/snap >cgroup; mount --bind cgroup /proc/$$/cgroup && exec sh counter program'";

    if can_run_through(unshare) {
        assert_passed_on_despite_witness(Job::start_through(unshare, command));
    }
}

/// Without CAP_KILL, root may signal only its own processes, like a user who runs `sudo`.
#[test]
fn a_signal_is_passed_on_if_a_descendant_belongs_to_another_user() {
    let (without_cap_kill, as_nobody) = ("setpriv --bounding-set -kill", "setpriv --reuid 65534");
    if !can_run_through(&format!("{without_cap_kill} {as_nobody}")) {
        return;
    }

    // The other user's `cat` ends when the program does.
    let command = format!(
        "sh -c 'mkfifo pipe; {as_nobody} sh -c \"echo \\$\\$; exec cat\" <pipe >other.pid & exec sh counter program 3>pipe'"
    );
    let job = Job::start_through(without_cap_kill, &command);
    job.pid_of("other");

    assert_passed_on_despite_witness(job);
}

#[test]
fn the_witness_does_not_outlive_the_supervisor_or_the_command() {
    for is_supervisor_killed in [false, true] {
        let mut job = Job::start(&format!("--wait-for-all {PROGRAM}"));
        let witness = job.witness();

        send(if is_supervisor_killed { job.supervisor() } else { job.pid_of("program") }, SIGKILL);

        assert_eq!(end(&mut job.leader), 128 + 9);
        assert!(is_over(witness));
    }
}

#[test]
fn each_ctrl_c_arrives_once() {
    concurrently([PROGRAM, DETACHED_PROGRAM], |command| {
        let (server, folder) = (server(), new_folder());
        let terminal = Terminal::new(&server, folder.path());
        terminal.enter(&format!("redislock exec -k k {command}; echo \"status $?\""));
        let program = number_in(folder.path(), "program.pid");

        for count in 1..=2 {
            terminal.press("\x03");
            wait_until("the signal arrives", || noted_signals(&folder, "program").len() >= count);
        }
        wait_for_polls();
        send(program, SIGUSR1);

        terminal.wait_for("status 7");
        assert_eq!(noted_signals(&folder, "program"), ["INT", "INT"]);
    });
}

/// The program does not stop, so it runs until SIGKILL at the end of the grace period.
#[test]
fn a_lost_lock_sends_one_sigterm() {
    let mut job = Job::start(&format!("--ttl 9s {DETACHED_PROGRAM}"));

    job.server.connect().run("LOCK.BREAK k").int();

    assert_eq!(end(&mut job.leader), 76);
    assert_eq!(job.signals_of("program"), ["TERM"]);
    assert!(is_over(job.pid_of("program")));
}

#[test]
fn a_plugin_gets_sigterm_only_when_its_parent_has_ended() {
    concurrently(["sh host", "sh -c 'sh host; true'", "setsid sh host"], |command| {
        let job = Job::start_host("", command);

        if command.starts_with("setsid") {
            job.cancel_group(SIGTERM);
        } else {
            send(job.leader.id(), SIGTERM);
        }
        job.wait_for_signals("program", 1);
        job.wait_for_signals("child", 1);
        wait_for_polls();
        assert_eq!(job.signals_of("plugin"), NONE);
        assert_eq!(job.signals_of("plugins_child"), NONE);

        send(job.pid_of("program"), SIGUSR1);
        job.wait_for_signals("plugin", 1);
        job.wait_for_signals("plugins_child", 1);
        wait_for_polls();

        assert!(is_locked(&job.server, "k"), "the lock covers the plugin's shutdown");
        for name in ["program", "child", "plugin", "plugins_child"] {
            assert_eq!(job.signals_of(name), ["TERM"], "{name}");
        }
    });
}

/// That is so if a plugin has started redislock.
#[test]
fn a_process_that_has_inherited_the_variable_is_no_plugin() {
    let job = Job::start_host("env PLUGIN_PROTOCOL_VERSIONS=5", "sh host");

    send(job.leader.id(), SIGTERM);

    for name in ["program", "child", "plugin", "plugins_child"] {
        job.wait_for_signals(name, 1);
    }
}

#[test]
fn max_hold_and_a_lost_lock_send_sigterm_to_plugins() {
    concurrently(["--max-hold 5s", "--ttl 9s"], |options| {
        let mut job = Job::start_host("", &format!("{options} sh host"));

        if options.starts_with("--ttl") {
            job.server.connect().run("LOCK.BREAK k").int();
        }

        assert_eq!(end(&mut job.leader), 76);
        assert_eq!(job.signals_of("plugin"), ["TERM"]);
    });
}

/// In a PID namespace, a process group whose leader is outside has no id. `setsid` forks if it leads a group.
#[test]
fn a_command_under_setsid_keeps_the_lock_in_a_pid_namespace() {
    let unshare = "unshare --map-root-user --pid --fork --mount-proc";
    if !can_run_through(unshare) {
        return;
    }

    let mut job = Job::start_through(unshare, DETACHED_PROGRAM);
    wait_for_polls();
    assert!(is_locked(&job.server, "k"));

    // redislock is the first process of the namespace.
    let redislock = children_of(job.leader.id())[0];
    send(redislock, SIGTERM);
    job.wait_for_signals("program", 1);
    send(redislock, SIGUSR1);

    assert_eq!(end(&mut job.leader), 7);
    assert_eq!(job.signals_of("program"), ["TERM"]);
}

#[test]
fn no_command_starts_with_the_proc_of_another_pid_namespace() {
    let unshare = "unshare --map-root-user --pid --fork";
    if !can_run_through(&format!("{unshare} --mount-proc")) {
        return;
    }
    let server = server();
    let call = "redislock --node-timeout 20s exec -k k echo ran";

    let (status, output, message) = shell(&format!("{unshare} {call}"), &server);

    assert_eq!((status, output.as_str()), (70, ""), "{message}");
    assert!(message.contains("another PID namespace"), "{message}");
    assert_eq!(server.info("lock_grants"), "0");

    assert_eq!(succeeds(&format!("{unshare} --mount-proc {call}"), &server), "ran\n");

    // This runs no command, so it needs no /proc.
    succeeds(&format!("{unshare} redislock --node-timeout 20s acquire -k k -t 10m"), &server);
}
