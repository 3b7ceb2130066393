//! Child processes that don't outlive the test process.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Mutex, OnceLock, mpsc};
use std::time::{Duration, Instant};

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};

use crate::wait::poll_until;

type Job = Box<dyn FnOnce() + Send>;

/// Begins the command for a child that the system kills when this process exits, even by a signal or an abort. Add the
/// program and its arguments, and pass it to [`spawn`].
///
/// `setpriv` sets the parent-death signal. With `pre_exec` instead, each start would fork the test process, whose memory
/// and threads make that cost more than a typical test.
pub(crate) fn dying_with_this_process() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]);

    // A SIGCONT to the tests' process group, as from `fg`, must not resume a server that a test has stopped.
    command.process_group(0);

    command
}

/// Spawns a child that ignores SIGXFSZ, so that exceeding the file size limit only fails its write.
///
/// The parent-death signal is tied to the spawning thread, and test threads are short-lived. So one permanent thread
/// spawns all children.
pub(crate) fn spawn(mut command: Command) -> io::Result<Child> {
    static STARTER: OnceLock<Mutex<mpsc::Sender<Job>>> = OnceLock::new();
    let starter = STARTER.get_or_init(|| {
        // SAFETY: ignoring a signal installs no handler. Children inherit the setting.
        unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };

        let (jobs, inbox) = mpsc::channel::<Job>();
        std::thread::spawn(move || inbox.into_iter().for_each(|job| job()));
        Mutex::new(jobs)
    });

    let (answer, child) = mpsc::channel();
    let job = Box::new(move || {
        let _ = answer.send(command.spawn());
    });
    starter.lock().expect("the starter is sound").send(job).expect("the starter lives");
    child.recv().expect("the starter answers")
}

/// A child process and its cached exit status. Dropping it kills the process, and on Linux also all that it has forked.
///
/// A fork can outlive a killed server forever: in a diskless sync of Redis 6.2, it blocks on a full pipe that nobody reads.
/// The forks are in the process group that has the child's PID. The child is reaped only by the drop, so that no other
/// process can get that PID before.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    status: Option<ExitStatus>,
}

impl Process {
    pub(crate) fn new(child: Child) -> Self {
        Process { child, status: None }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, or `None` while the process runs.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        self.read_status(WaitIdOptions::NOHANG)
    }

    /// Asks for the exit status without reaping the child.
    fn read_status(&mut self, options: WaitIdOptions) -> Option<ExitStatus> {
        if self.status.is_none() {
            let pid = Pid::from_child(&self.child);
            let options = options | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let end =
                retry_on_intr(|| waitid(WaitId::Pid(pid), options)).expect("a child can be waited for")?;

            let (code, signal) = (end.exit_status().unwrap_or(0), end.terminating_signal().unwrap_or(0));
            self.status = Some(ExitStatus::from_raw((code << 8) | signal));
        }
        self.status
    }

    /// Sends a signal, unless the process has exited.
    pub(crate) fn signal(&mut self, signal: libc::c_int) {
        if self.status().is_none() {
            let signal = Signal::from_named_raw(signal).expect("a signal with a name");
            // The child has not been reaped, so its PID is still valid.
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }

    /// Sets the file size limit (`RLIMIT_FSIZE`).
    #[cfg(target_os = "linux")]
    pub(crate) fn limit_files(&mut self, bytes: u64) {
        use rustix::process::{Resource, Rlimit, prlimit};

        if self.status().is_some() {
            return;
        }
        let limit = Rlimit { current: Some(bytes), maximum: None };
        prlimit(Some(Pid::from_child(&self.child)), Resource::Fsize, limit).expect("a limit");
    }

    pub(crate) fn wait(&mut self, within: Duration) -> Option<ExitStatus> {
        poll_until(Instant::now() + within, || self.status())
    }

    /// Kills the process, and waits for its exit. Its forks go on, as after a real crash.
    pub(crate) fn kill(&mut self) {
        self.signal(libc::SIGKILL);
        self.read_status(WaitIdOptions::empty());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();

        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

/// Restores the default actions of SIGHUP, SIGINT and SIGQUIT. A shell's background jobs ignore some of these signals,
/// and child processes would inherit that.
pub fn heed_signals() {
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT] {
        // SAFETY: the default action runs no code of this process.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
}
