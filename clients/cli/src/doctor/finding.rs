//! Something that endangers locks, and what fixes it.

use super::facts::Facts;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    /// The rule that found it, for scripts.
    pub(super) rule: &'static str,
    /// The address of the server.
    pub(super) server: String,
    pub(super) problem: String,
    /// Why it matters, and what to do where no command does it.
    pub(super) why: String,
    /// Lines for a shell that fix it.
    pub(super) commands: Vec<String>,
}

impl Finding {
    /// Whether a primary with this finding grants no lock now. The other findings are dangers.
    pub(super) fn stops_locks(&self) -> bool {
        const OUTAGES: [&str; 15] = [
            "module",
            "retired",
            "sentinel",
            "twice",
            "role",
            "demoted",
            "loading",
            "cluster",
            "memory",
            "saving",
            "min-replicas",
            "majority",
            "in-quarantine",
            "max-ttl",
            "refused",
        ];

        OUTAGES.contains(&self.rule)
    }

    /// Whether it leaves the exit status at 0, so that a check which has passed with an earlier release still does.
    pub(super) fn is_advice(&self) -> bool {
        ["sync-long-leases", "copy"].contains(&self.rule)
    }
}

/// A line for a shell that sends a command to the server or Sentinel that these options name.
pub(super) fn redis_cli(options: &[String], words: &[&str]) -> String {
    let options = options.iter().map(String::as_str);
    let line = ["redis-cli"].into_iter().chain(options).chain(words.iter().copied());

    // Only a NUL can't be written, which no address, setting or user has.
    shlex::try_join(line).unwrap_or_default()
}

impl Facts {
    pub(super) fn finding(
        &self,
        rule: &'static str,
        problem: impl Into<String>,
        why: impl Into<String>,
        commands: Vec<String>,
    ) -> Finding {
        let (server, problem, why) = (self.name.clone(), problem.into(), why.into());
        Finding { rule, server, problem, why, commands }
    }

    /// A line for a shell that sends a command to this server.
    pub(super) fn send(&self, words: &[&str]) -> String {
        redis_cli(&self.options, words)
    }

    /// The lines that change settings, now and for the next start.
    pub(super) fn set(&self, settings: &[(&str, &str)]) -> Vec<String> {
        let set = settings.iter().map(|(name, value)| self.send(&["CONFIG", "SET", name, value]));
        set.chain(self.keep()).collect()
    }

    /// The lines that change a setting of the module. Redis 6.2 takes it from the configuration only.
    pub(super) fn set_module(&self, name: &str, value: &str) -> Vec<String> {
        if self.info("redis_version").starts_with("6.") {
            return vec![format!(
                "# add '{name} {value}' to loadmodule in the configuration, and restart the server"
            )];
        }
        self.set(&[(&format!("lock.{name}"), value)])
    }

    /// The line that writes settings to the configuration file, if there is one.
    pub(super) fn keep(&self) -> Option<String> {
        (!self.info("config_file").is_empty()).then(|| self.send(&["CONFIG", "REWRITE"]))
    }

    /// The line that writes users to where the server read them.
    pub(super) fn keep_users(&self) -> Option<String> {
        let has_file = self.setting("aclfile").is_some_and(|file| !file.is_empty());
        if has_file { Some(self.send(&["ACL", "SAVE"])) } else { self.keep() }
    }
}
