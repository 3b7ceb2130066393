//! Something that endangers locks, and what fixes it.

use super::facts::Facts;
use crate::format::label;

/// A warning for each finding that can mean that only one server of a group has survived. Without it, the advice to
/// start the missing servers could erase the survivor's data.
pub(super) const LOST_SERVERS: &str = "If two of three servers are lost, read \"When two of three servers are lost\" in \
    docs/repair.md before you start any of them: an outdated one can become the primary, and erase newer data.";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    /// The rule that found it. Scripts match this name, so it never changes.
    pub(super) rule: &'static str,
    /// The address of the server.
    pub(super) server: String,
    pub(super) problem: String,
    /// Why it matters, and what to do where no command does it.
    pub(super) why: String,
    /// Lines for a shell that fix it.
    pub(super) commands: Vec<String>,
    pub(super) severity: Severity,
}

/// What a finding does to the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    /// The status is 1. Each finding that gives two holders in an ordinary crash or failover is a danger.
    Danger,
    /// The status stays 0. The state is normal for a while, or only an unusual event makes it harmful.
    Advice,
}

impl Finding {
    /// Whether a primary with this finding grants no lock now.
    pub(super) fn is_outage(&self) -> bool {
        const OUTAGES: [&str; 17] = [
            "module",
            "retired",
            "sentinel",
            "twice",
            "role",
            "demoted",
            "endpoint",
            "loading",
            "cluster",
            "memory",
            "saving",
            "min-replicas",
            "majority",
            "stopped",
            "in-quarantine",
            "max-ttl",
            "refused",
        ];

        OUTAGES.contains(&self.rule)
    }

    pub(super) fn is_advice(&self) -> bool {
        self.severity == Severity::Advice
    }

    /// Makes the finding advice, and tells the reader so.
    pub(super) fn into_advice(self) -> Self {
        let why = format!("{} This is advice, and does not change the exit status.", self.why);
        Self { why, severity: Severity::Advice, ..self }
    }
}

/// A line for a shell that sends a command to the server or Sentinel that these options name.
pub(super) fn redis_cli(options: &[String], words: &[&str]) -> String {
    let options = options.iter().map(String::as_str);
    let line = ["redis-cli"].into_iter().chain(options).chain(words.iter().copied());

    line.map(shell_word).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell. A control character in a user's name must reach the server, but not the terminal.
fn shell_word(word: &str) -> String {
    if label(word) == word
        && let Ok(quoted) = shlex::try_quote(word)
    {
        return quoted.into_owned();
    }

    let octal = |byte: u8| {
        if byte.is_ascii_alphanumeric() { char::from(byte).to_string() } else { format!("\\{byte:03o}") }
    };
    format!("\"$(printf '{}')\"", word.bytes().map(octal).collect::<String>())
}

impl Facts {
    /// Creates a finding about this server, with the severity [`Severity::Danger`].
    pub(super) fn finding(
        &self,
        rule: &'static str,
        problem: impl Into<String>,
        why: impl Into<String>,
        commands: Vec<String>,
    ) -> Finding {
        let mut why = why.into();

        let changes_settings = commands.iter().any(|command| command.contains(" CONFIG SET "));
        if changes_settings && self.save_config_command().is_none() {
            why += " This server has no configuration file, so a restart would undo the change. After the commands have \
                    finished, add the change to the server's command line.";
        }

        Finding {
            rule,
            server: self.name.clone(),
            problem: problem.into(),
            why,
            commands,
            severity: Severity::Danger,
        }
    }

    /// A line for a shell that sends a command to this server.
    pub(super) fn cli_command(&self, words: &[&str]) -> String {
        redis_cli(&self.cli_options, words)
    }

    /// The shell commands that change settings, and save them for the next start.
    pub(super) fn config_commands(&self, settings: &[(&str, &str)]) -> Vec<String> {
        let line = |&(name, value): &(&str, &str)| {
            let set = self.cli_command(&["CONFIG", "SET", name, value]);

            match (name, value) {
                ("appendonly", "yes") => format!("{set} && {}", self.wait_for_aof()),
                _ => set,
            }
        };

        settings.iter().map(line).chain(self.save_config_command()).collect()
    }

    /// A loop for a shell that ends when the first AOF is complete.
    ///
    /// A server that starts with `appendonly yes` ignores its RDB file. If CONFIG REWRITE stored that setting before the
    /// AOF exists, a crash would bring the server back empty.
    fn wait_for_aof(&self) -> String {
        const COMPLETE: [&str; 4] = [
            "aof_enabled:1",
            "aof_rewrite_in_progress:0",
            "aof_rewrite_scheduled:0",
            "aof_last_bgrewrite_status:ok",
        ];

        let info = self.cli_command(&["INFO", "persistence"]);
        let fields = COMPLETE.join("|");

        format!("until [ \"$({info} | grep -cE '{fields}')\" = {} ]; do sleep 1; done", COMPLETE.len())
    }

    /// The lines that change a setting of the module. Redis 6.2 takes it from the `loadmodule` line only.
    pub(super) fn module_config_commands(&self, name: &str, value: &str) -> Vec<String> {
        if self.has_config_for_modules() {
            return self.config_commands(&[(&format!("lock.{name}"), value)]);
        }

        // The module refuses to load if a setting is given twice.
        vec![format!(
            "# Stop {}, put '{name} {value}' on its loadmodule line in place of any earlier value, and start it.{}",
            self.name,
            self.risk_of_restart()
        )]
    }

    /// A sentence for each hint that needs a restart, if that could lose data. Otherwise it is empty.
    pub(super) fn risk_of_restart(&self) -> &'static str {
        let saves =
            self.info("aof_enabled") == "1" || self.setting("save").is_some_and(|save| !save.is_empty());

        if self.is_replica() || (saves && self.is_alone()) {
            ""
        } else if self.is_alone() {
            " This server may not save its data, and a restart then loses all of it. Turn on persistence first."
        } else {
            " This server is a primary, so hand its role to a replica before you stop it."
        }
    }

    /// The line that writes settings to the configuration file, if there is one.
    pub(super) fn save_config_command(&self) -> Option<String> {
        (!self.info("config_file").is_empty()).then(|| self.cli_command(&["CONFIG", "REWRITE"]))
    }

    /// The shell command that saves the users: to the ACL file if there is one, and otherwise to the configuration
    /// file.
    pub(super) fn save_users_command(&self) -> Option<String> {
        let has_file = self.setting("aclfile").is_some_and(|file| !file.is_empty());
        if has_file { Some(self.cli_command(&["ACL", "SAVE"])) } else { self.save_config_command() }
    }
}
