//! The command that runs under the lock, as `redislock exec` sees it: at the other end of a socket to its supervisor.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{SigHandler, SigSet, Signal, kill, signal};
use nix::unistd::Pid;
use tokio::net::UnixStream;

use crate::args::Exec;
use crate::news::{News, RunUntil};
use crate::supervisor::{NAME, Orders};

pub(crate) struct Job {
    supervisor: Child,
    socket: UnixStream,
}

impl Job {
    /// Starts the supervisor, which starts the command.
    pub(crate) fn start(
        exec: &Exec,
        environment: &[(&str, OsString)],
        run_until: RunUntil,
    ) -> io::Result<Self> {
        // Were the supervisor killed, its children would come here to be ended.
        set_child_subreaper(true)?;

        // If the caller ignores SIGCHLD, that is inherited, and the kernel discards the exit status of every child.
        // SAFETY: the default action runs no code of this program.
        unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;

        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let orders = Orders {
            socket: theirs.as_raw_fd(),
            run_until,
            grace: exec.grace,
            // The connection dies with redislock, and then the lock is free.
            last_grace: if exec.session { Duration::ZERO } else { exec.grace },
            command: exec.command.clone(),
        };
        // This program as it was when it started, even if its file was replaced or deleted since.
        let mut starter = Command::new("/proc/self/exe");
        starter.arg0(NAME).args(orders.to_arguments()).envs(environment.iter().cloned());
        // In a group of its own, it survives what is sent to the group of redislock.
        starter.process_group(0);
        let prepare = move || {
            SigSet::all().thread_block()?;
            fcntl(&theirs, FcntlArg::F_SETFD(FdFlag::empty()))?;
            Ok(())
        };
        // SAFETY: both are plain system calls, which may be made between fork and exec.
        unsafe { starter.pre_exec(prepare) };
        Ok(Self { supervisor: starter.spawn()?, socket: UnixStream::from_std(ours)? })
    }

    pub(crate) fn supervisor(&self) -> Pid {
        Pid::from_raw(self.supervisor.id().cast_signed())
    }

    /// Ends the command and all that it started.
    pub(crate) fn end(&self) {
        self.allow(RunUntil::OVER);
        // Somebody may have stopped the supervisor.
        self.pass_on(Signal::SIGCONT);
    }

    /// Lets the command run until then.
    pub(crate) fn allow(&self, until: RunUntil) {
        // It fails when the supervisor has gone, which `news` tells.
        let _ = self.socket.try_write(&until.to_bytes());
    }

    pub(crate) fn pass_on(&self, signal: Signal) {
        let _ = kill(self.supervisor(), signal);
    }

    /// What happens to the command; `None` when nothing more can happen.
    pub(crate) async fn news(&self) -> Option<News> {
        loop {
            self.socket.readable().await.ok()?;
            let mut bytes = [0; News::SIZE];
            match self.socket.try_read(&mut bytes) {
                Ok(News::SIZE) => return News::from_bytes(bytes),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                _ => return None,
            }
        }
    }

    /// How the supervisor has ended, after the last news.
    pub(crate) fn conclude(mut self) -> io::Result<ExitStatus> {
        self.supervisor.wait()
    }
}
