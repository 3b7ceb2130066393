//! Settings of the module that differ between a primary and its replicas.
//!
//! Settings are not replicated, so a server that has missed a change behaves differently once it is promoted. Each
//! difference is only advice, because every rolling change has one for a while. Other rules report those that are unsafe.

use super::facts::Facts;
use super::failover;
use super::finding::Finding;
use super::usage::Usage;

/// Only the operator knows the right value of these. A wrong one can give two holders, or stop all grants.
const OPERATORS_CHOICE: [&str; 4] = ["replicas", "quarantine", "quarantine-time", "max-ttl"];

const IN_MILLISECONDS: [&str; 3] = ["max-ttl", "quarantine-time", "log-wait"];

const SYNC_LONG_LEASES: &str = "sync-long-leases";

pub(super) fn examine(servers: &[Facts], usage: &Usage) -> Vec<Finding> {
    let mut findings = Vec::new();

    for primary in servers.iter().filter(|server| !server.is_replica()) {
        let replicas = servers.iter().filter(|server| server.follows(primary));
        let group: Vec<&Facts> = [primary].into_iter().chain(replicas).collect();

        for name in setting_names(primary) {
            let reference = reference_for(name, &group).unwrap_or(primary);
            let unreported = group.iter().filter(|server| !has_own_finding(name, server, servers, usage));

            findings.extend(unreported.filter_map(|server| difference(name, server, reference)));
        }
    }

    findings
}

/// The names of all settings of this server's module, also of those that are newer than this program.
fn setting_names(server: &Facts) -> Vec<&str> {
    let mut names: Vec<&str> = server.settings.keys().filter_map(|name| name.strip_prefix("lock.")).collect();
    names.sort_unstable();
    names
}

/// The server whose value the others should copy, or `None` for the primary. If the primary has lost
/// `sync-long-leases`, copying its value would remove the protection from the whole group.
fn reference_for<'a>(name: &str, group: &[&'a Facts]) -> Option<&'a Facts> {
    if name != SYNC_LONG_LEASES {
        return None;
    }

    group.iter().copied().find(|server| server.setting("lock.sync-long-leases") == Some("yes"))
}

/// Whether another rule already tells this server to change this setting.
fn has_own_finding(name: &str, server: &Facts, servers: &[Facts], usage: &Usage) -> bool {
    match name {
        "foreign-locks" => true,
        SYNC_LONG_LEASES => failover::unsynced_long_leases(server, servers, usage).is_some(),
        _ => false,
    }
}

/// An older module may lack the setting. That is a finding of the rule `version`.
fn difference(name: &str, server: &Facts, reference: &Facts) -> Option<Finding> {
    let setting = format!("lock.{name}");
    let value = server.setting(&setting)?;
    let expected = reference.setting(&setting).filter(|expected| *expected != value)?;

    let unit = if IN_MILLISECONDS.contains(&name) { " ms" } else { "" };
    let problem = format!("{setting} is {value}{unit} here, and {expected}{unit} on {}", reference.name);

    let (cure, commands) = if OPERATORS_CHOICE.contains(&name) {
        (
            format!(
                "Choose one value, and set it on all of them, replicas first. {}",
                how_to_set(name, server)
            ),
            Vec::new(),
        )
    } else {
        ("Give all of them the same value.".to_owned(), server.module_config_commands(name, expected))
    };
    let why = format!(
        "Settings are not replicated, and a failover can make any server of this group the primary. {cure} During a \
         rolling change, a difference is normal."
    );

    Some(server.finding("different-setting", problem, why, commands).into_advice())
}

fn how_to_set(name: &str, server: &Facts) -> String {
    if server.has_config_for_modules() {
        format!("Send `CONFIG SET lock.{name} VALUE` and `CONFIG REWRITE`.")
    } else {
        "Change the loadmodule line in a rolling restart, as docs/operate.md describes.".to_owned()
    }
}
