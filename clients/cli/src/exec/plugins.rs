//! Keeps a cancellation's SIGTERM from the plugins of a program, such as OpenTofu's providers.
//!
//! Such a program lets its plugins finish their work, and then stops them. SIGTERM would kill them at once, and the
//! program would never learn of a resource that they have just created.

use std::collections::HashSet;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::process::Process;
use super::tree;

/// HashiCorp's library for plugins sets this variable in the environment of each one.
const PLUGIN_VARIABLE: &str = "PLUGIN_PROTOCOL_VERSIONS";

/// The plugins and their descendants that have not got their SIGTERM yet.
#[derive(Default)]
pub(crate) struct SparedPlugins {
    spared: HashSet<Pid>,
}

impl SparedPlugins {
    /// Sends SIGTERM to these processes, except for plugins and their descendants. Parents must precede their children.
    pub(crate) fn terminate_others(&mut self, processes: &[Process]) {
        let mut spared = HashSet::new();

        for process in processes {
            if spared.contains(&process.parent) || is_plugin(process) {
                spared.insert(process.pid);
            } else {
                self.spared.remove(&process.pid);
                let _ = kill(process.pid, Signal::SIGTERM);
            }
        }

        self.spared.extend(spared);
    }

    /// Sends SIGTERM to the spared processes whose parent has ended. Nobody else would stop them, and they would keep
    /// the lock.
    pub(crate) fn terminate_abandoned(&mut self) {
        if self.spared.is_empty() {
            return;
        }

        let mut candidates = std::mem::take(&mut self.spared);
        let mut processes = tree::descendants();

        // A plugin may have started further processes since.
        for process in &processes {
            if candidates.contains(&process.parent) {
                candidates.insert(process.pid);
            }
        }

        processes.retain(|process| candidates.contains(&process.pid));
        self.terminate_others(&processes);
    }
}

/// Whether a running program has started this process as its plugin. An orphan's parent is the supervisor.
fn is_plugin(process: &Process) -> bool {
    process.parent != Pid::this()
        && has_plugin_variable(process.pid) == Some(true)
        && has_plugin_variable(process.parent) == Some(false)
}

/// `None` if this user may not read the environment of the process.
fn has_plugin_variable(pid: Pid) -> Option<bool> {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let prefix = format!("{PLUGIN_VARIABLE}=");

    Some(environment.split(|byte| *byte == 0).any(|entry| entry.starts_with(prefix.as_bytes())))
}
