//! How the supervisor starts the command.
//!
//! The command runs in the process group of redislock: there it may use the terminal, and gets Ctrl-C. Its parent, the
//! supervisor, is in another session.
//!
//! The separate session prevents a stray SIGHUP. A process group is *orphaned* if none of its members has a parent in
//! another group of the same session. When a group becomes orphaned while a member is stopped, the kernel sends SIGHUP
//! and SIGCONT to all members.
//!
//! The group of redislock is often orphaned already: under cron or systemd, or as a background job whose shell has exited.
//! If the supervisor stayed in the session, this would happen:
//!
//! 1. The command joins the group. Its parent is in another group of the session, so the group stops being orphaned.
//! 2. The command ends, and the group becomes orphaned again.
//! 3. If any member is stopped at that moment, all get SIGHUP, including the script that has started redislock.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{self, Command};

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Pid, fork, setpgid, setsid};

use crate::exit::SOFTWARE;

/// Starts the command in the given process group, and moves the supervisor to a session of its own.
///
/// The child waits between `fork` and `exec` until both are done. Returns its id, or the error of its `exec`.
pub(crate) fn launch(command: &[OsString], group: Pid) -> io::Result<Pid> {
    let (program, arguments) = command.split_first().ok_or(ErrorKind::InvalidInput)?;
    let mut starter = Command::new(program);
    starter.args(arguments);

    let (parent_end, mut child_end) = UnixStream::pair()?;

    // SAFETY: the supervisor has only one thread.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => {
            drop(child_end);
            setpgid(child, group)?;

            // In a PID namespace, a group whose leader is outside has the id 0, and nobody can join it.
            if group.as_raw() != 0 {
                leave_session(group)?;
            }
            allow_exec(child, parent_end)
        }
        ForkResult::Child => {
            drop(parent_end);
            let Err(error) = exec_when_allowed(&mut starter, &mut child_end);

            let _ = child_end.write_all(&error.raw_os_error().unwrap_or(0).to_ne_bytes());
            process::exit(SOFTWARE.into())
        }
    }
}

/// The leader of a group can't start a session, so the supervisor first joins another group.
fn leave_session(other_group: Pid) -> io::Result<()> {
    setpgid(Pid::this(), other_group)?;
    setsid()?;
    Ok(())
}

/// Runs in the supervisor. Fails with the child's error if the command can't be run.
fn allow_exec(child: Pid, mut socket: UnixStream) -> io::Result<Pid> {
    socket.write_all(&[0])?;

    // A successful exec closes the other end.
    let mut error_number = [0; size_of::<i32>()];
    if socket.read_exact(&mut error_number).is_err() {
        return Ok(child);
    }

    waitpid(child, None)?;
    Err(io::Error::from_raw_os_error(i32::from_ne_bytes(error_number)))
}

/// Runs in the child, and returns only if the command can't be run.
fn exec_when_allowed(starter: &mut Command, socket: &mut UnixStream) -> io::Result<Infallible> {
    // If the supervisor and redislock are killed together, the kernel kills the command.
    set_pdeathsig(Signal::SIGKILL)?;
    socket.read_exact(&mut [0])?;

    // The supervisor has blocked all signals, and the command would inherit that.
    SigSet::empty().thread_set_mask()?;
    Err(starter.exec())
}
