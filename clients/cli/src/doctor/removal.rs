//! What is still in the way of removing the module from a group in which a server has `retire yes`.
//!
//! Each phase of `docs/operate.md` must be finished on all servers before the next one begins. So every obstacle is
//! named, but only those of the first unfinished phase come with commands: a later command could cost a holder its lock.

use super::facts::Facts;
use super::failover;
use super::finding::Finding;

/// Finds what one server still lacks for one phase.
type Phase = fn(&Facts) -> Vec<Finding>;

const PHASES: [Phase; 6] = [
    not_retired,
    remaining_locks,
    active_settings,
    files_with_module_data,
    module_acl_rules,
    module_config_lines,
];

/// Examines the servers behind one `--node`.
pub(super) fn examine(group: &[&Facts]) -> Vec<Finding> {
    let loaded = || group.iter().copied().filter(|server| server.module_version().is_some());
    let mut obstacles: Vec<Finding> = Vec::new();

    for phase in PHASES {
        let is_current_phase = obstacles.is_empty();

        for mut finding in loaded().flat_map(phase) {
            if !is_current_phase {
                finding.commands.clear();
            }
            obstacles.push(finding);
        }
    }

    let retired = loaded().filter(|server| server.is_retired());
    let summary = if obstacles.is_empty() { ready_for_removal } else { removal_in_progress };

    // A retired server grants no locks, so it always has a finding, even if no obstacle is left.
    let mut findings: Vec<Finding> = retired.map(summary).collect();
    findings.append(&mut obstacles);
    findings
}

fn removal_in_progress(server: &Facts) -> Finding {
    let why = "The server grants no new locks. To remove the module, resolve the following findings in their \
               order, and run doctor again after each one. docs/operate.md has the procedure.";

    server.finding("retired", "the module is retired", why, Vec::new())
}

fn ready_for_removal(server: &Facts) -> Finding {
    let mut why = "Replace the stop hook and the readiness probe, if you use them. Then take one server at a time, \
                   replicas first: stop it, delete its loadmodule line, and start it. Don't edit the file while the \
                   server runs, because CONFIG REWRITE would restore the line."
        .to_owned();

    if server.configuration.is_none() && !server.info("config_file").is_empty() {
        why += " The configuration file can't be read from here. Also delete its lines that begin with `lock.`, which \
                CONFIG REWRITE writes: without the module, they stop the server from starting.";
    }

    why += server.risk_of_restart();
    server.finding("retired", "the module is retired, and can be removed", why, Vec::new())
}

fn not_retired(server: &Facts) -> Vec<Finding> {
    if server.is_retired() {
        return Vec::new();
    }

    let why = "Settings are not replicated. As a primary, this server would still grant new locks.";
    let commands = server.module_config_commands("retire", "yes");

    vec![server.finding("retire-everywhere", "this server is not retired, and others are", why, commands)]
}

fn remaining_locks(server: &Facts) -> Vec<Finding> {
    let held = server.info_number("lock_held");
    if held == 0 {
        return Vec::new();
    }

    let why = "Holders can renew for as long as they like, so wait for them or stop them. `redislock list` shows the \
               keys of one database, and makes the primary delete the locks that have expired.";
    vec![server.finding("retire-locks", format!("locks are left: {held}"), why, Vec::new())]
}

fn active_settings(server: &Facts) -> Vec<Finding> {
    if server.info("lock_retire_needs_restart") == "1" {
        let why = format!(
            "Before Redis 7.2, a module decides at its start whether it writes into RDB files. Stop the server, make \
             `retire yes` the only argument of loadmodule, delete the lines that begin with `lock.`, and start it. \
             Don't edit the file while the server runs, because CONFIG REWRITE would undo that.{}",
            server.risk_of_restart()
        );
        return vec![server.finding("retire-restart", "the server needs one more start", why, Vec::new())];
    }

    let turn_off = |name: &str, value: &str| {
        let why =
            "While this setting is on, RDB files and the replication stream contain data of the module.";
        server.finding(
            "retire-settings",
            format!("{name} is still on"),
            why,
            server.module_config_commands(name, value),
        )
    };

    let mut findings = Vec::new();
    if server.setting("lock.quarantine") == Some("yes") {
        findings.push(turn_off("quarantine", "no"));
    }
    if failover::replicas_setting(server).is_some() {
        findings.push(turn_off("replicas", "0"));
    }

    if findings.is_empty() && server.info_number("lock_held") == 0 && server.info("lock_saves_plain") == "0" {
        let why = "This server continues a quarantine of the previous primary, and stores it in its files. Wait \
                   until it ends.";
        findings.push(server.finding("retire-settings", "a quarantine still runs", why, Vec::new()));
    }

    findings
}

fn files_with_module_data(server: &Facts) -> Vec<Finding> {
    let why =
        "The file may contain data of the module, and a server without the module would refuse to load it.";
    let mut findings = Vec::new();

    if server.info("lock_aof_plain") == "0" {
        let commands = vec![server.cli_command(&["BGREWRITEAOF"])];
        findings.push(server.finding("retire-aof", "the append-only file needs a rewrite", why, commands));
    }

    if server.info("lock_dump_plain") == "0" {
        // A server has one child process at a time.
        let commands = vec![server.cli_command(&["BGSAVE", "SCHEDULE"])];
        findings.push(server.finding("retire-dump", "the dump must be saved again", why, commands));
    }

    findings
}

fn module_acl_rules(server: &Facts) -> Vec<Finding> {
    let finding = |line: &String| {
        let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;
        if !rules.split(' ').any(names_the_module) {
            return None;
        }

        let replacement = without_the_module(rules);
        let mut words = vec!["ACL", "SETUSER", name];
        words.extend(replacement.iter().map(String::as_str));

        let problem = format!("the ACL rules of the user {name} name the module's commands");
        let why = "A server without the module does not start with such rules.";
        let commands = [server.cli_command(&words)].into_iter().chain(server.save_users_command()).collect();
        Some(server.finding("retire-acl", problem, why, commands))
    };

    server.users.iter().filter_map(finding).collect()
}

fn names_the_module(rule: &str) -> bool {
    let rule = rule.trim_matches(['(', ')']).to_ascii_lowercase();

    rule.strip_prefix(['+', '-']).is_some_and(|name| name == "@lock" || name.starts_with("lock."))
}

/// The arguments of ACL SETUSER that give a user the same permissions, without naming the module.
///
/// A rule can't be deleted. But ACL LIST begins the rules for commands with `+@all` or `-@all`, and these replace all
/// earlier ones.
fn without_the_module(rules: &str) -> Vec<String> {
    let kept = |list: &str| -> Vec<String> {
        list.split(' ').filter(|rule| !names_the_module(rule)).map(str::to_owned).collect()
    };

    let mut lists = rules.split(" (");
    let mut arguments = kept(lists.next().unwrap_or_default());
    arguments.retain(|rule| rule.starts_with(['+', '-']));

    for (index, selector) in lists.enumerate() {
        if index == 0 {
            arguments.push("clearselectors".to_owned());
        }

        let selector = selector.strip_suffix(')').unwrap_or(selector);
        arguments.push(format!("({})", kept(selector).join(" ")));
    }

    arguments
}

fn module_config_lines(server: &Facts) -> Vec<Finding> {
    let lines = server.configuration.iter().flat_map(|text| text.lines());
    let names = lines.filter_map(|line| line.split_whitespace().next());
    let names: Vec<&str> = names.filter(|name| name.to_ascii_lowercase().starts_with("lock.")).collect();

    if names.is_empty() {
        return Vec::new();
    }

    let problem = format!("{} has lines for the module: {}", server.info("config_file"), names.join(", "));
    let why = "Without the module, these lines stop the server from starting. CONFIG REWRITE, which Sentinel and the \
               stop hook send, writes them again. So this is the last step. Take one server at a time, replicas \
               first: stop it, delete these lines and the loadmodule line, and start it.";
    vec![server.finding("retire-config", problem, why, Vec::new())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_keeps_all_other_rights() {
        let rules =
            "on #1f ~lock.* -@all +get +LOCK.acquire -lock.log|reset (~a(b) -@all +set +@lock) (~c +@all)";

        assert_eq!(
            without_the_module(rules),
            ["-@all", "+get", "clearselectors", "(~a(b) -@all +set)", "(~c +@all)"]
        );
    }
}
