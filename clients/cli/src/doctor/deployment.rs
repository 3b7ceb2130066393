//! Rules that compare the servers of a deployment with each other.

use std::time::Duration;

use super::facts::Facts;
use super::finding::Finding;
use super::{clocks, failover};
use crate::client::majority_of;

/// A node is slow if its round trip exceeds twice the median by more than this.
const SLOW_NODE_MARGIN: Duration = Duration::from_millis(20);

/// `node_count` includes the nodes that are unreachable.
pub(super) fn examine(servers: &[Facts], node_count: usize) -> Vec<Finding> {
    let mut findings = duplicate_nodes(servers);

    // With a duplicate, the count is wrong anyway.
    if findings.is_empty() {
        findings.extend(even_node_count(servers, node_count));
    }

    findings.extend(slow_queues(servers));
    findings.extend(servers.iter().filter_map(|server| old_module(server, servers)));
    findings.extend(clocks::examine(servers));
    findings.extend(servers.iter().filter_map(|server| mixed_foreign_locks(server, servers)));
    findings.extend(servers.iter().filter_map(|server| weaker_quarantine(server, servers)));

    findings
}

fn duplicate_nodes(servers: &[Facts]) -> Vec<Finding> {
    let nodes: Vec<_> = servers.iter().filter(|server| server.is_node).collect();
    let mut findings = Vec::new();

    for (index, node) in nodes.iter().enumerate() {
        let id = node.info("run_id");
        let original = nodes[..index].iter().find(|earlier| !id.is_empty() && earlier.info("run_id") == id);
        let Some(original) = original else { continue };

        let problem = format!("this node is the same server as {}", original.name);
        let why = "The server counts only once, so a majority needs more of the other nodes than the list suggests. \
                   Remove one of the two names.";
        findings.push(node.finding("twice", problem, why, Vec::new()));
    }

    findings
}

fn even_node_count(servers: &[Facts], nodes: usize) -> Option<Finding> {
    if !nodes.is_multiple_of(2) {
        return None;
    }

    let first = servers.iter().find(|server| server.is_node)?;
    let majority = majority_of(nodes);
    let lost = nodes - majority;
    let fewer = nodes - 1;

    let why = format!(
        "A majority of {nodes} nodes is {majority} of them, so locks survive the loss of {lost}. That is no better than \
         with {fewer} nodes, so remove one or add one. All clients must use the same list of nodes, so change it as \
         docs/redlock.md describes."
    );
    Some(first.finding("even", format!("the number of nodes is even: {nodes}"), why, Vec::new()))
}

/// Redlock clients wait at the node with the lowest port. Among equal ports the run id decides, which changes with each
/// restart, so each of those nodes can come first.
fn slow_queues(servers: &[Facts]) -> Vec<Finding> {
    let mut nodes: Vec<&Facts> = servers.iter().filter(|server| server.is_node).collect();
    nodes.sort_by_key(|node| node.round_trip);

    let Some(median) = nodes.get(nodes.len() / 2).map(|node| node.round_trip) else { return Vec::new() };
    let lowest_port = nodes.iter().map(|node| node.info_number("tcp_port")).min();
    nodes.retain(|node| {
        Some(node.info_number("tcp_port")) == lowest_port && node.round_trip > 2 * median + SLOW_NODE_MARGIN
    });

    let finding = |node: &Facts| {
        let problem = format!(
            "this node is slow: it answers in {} ms, and most in {} ms",
            node.round_trip.as_millis(),
            median.as_millis()
        );
        let why = "Waiters queue at the node with the lowest port, so each hand-off can take a round trip to this \
                   slow node. Give it a higher port than the others.";
        node.finding("slow-node", problem, why, Vec::new())
    };

    nodes.into_iter().map(finding).collect()
}

/// The version of this program, in the form of [`Facts::module_version`].
fn own_version() -> u32 {
    let parts = env!("CARGO_PKG_VERSION").split(['.', '-']).take(3);
    parts.fold(0, |version, part| version * 100 + part.parse::<u32>().unwrap_or(0))
}

/// Turns 907 into `0.9.7`.
fn format_version(version: u32) -> String {
    format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100)
}

/// A module is old if another server or this program has a later version.
fn old_module(server: &Facts, servers: &[Facts]) -> Option<Finding> {
    let newest_module = servers.iter().filter_map(Facts::module_version).max()?;
    let newest = newest_module.max(own_version());
    let version = server.module_version().filter(|version| *version < newest)?;

    let problem = format!(
        "the module is old: it is {}, and there is {}",
        format_version(version),
        format_version(newest)
    );
    let why = format!(
        "This module lacks newer commands, and may be unable to read the locks that a newer module \
         sends.{} Upgrade it as docs/operate.md describes. Don't overwrite the module's file with \
         `cp`: that crashes a running server.",
        server.danger_to_slots()
    );

    Some(server.finding("version", problem, why, Vec::new()))
}

/// After a failover, the quarantine that counts is that of the promoted replica. With the setting `replicas`, the module
/// itself compares the settings.
fn weaker_quarantine(replica: &Facts, servers: &[Facts]) -> Option<Finding> {
    if failover::replicas_setting(replica).is_some() {
        return None;
    }

    let primary = servers.iter().find(|server| replica.follows(server))?;
    if !primary.is_quarantine_on() || failover::replicas_setting(primary).is_some() {
        return None;
    }

    let problem = if replica.setting("lock.quarantine")? == "no" {
        format!("quarantine is no here, and {} on the primary", primary.setting("lock.quarantine")?)
    } else if replica.quarantine_length()? < primary.quarantine_length()? {
        "the quarantine is shorter here than on the primary".to_owned()
    } else {
        return None;
    };

    let why = "If this replica is promoted, it can grant locks that the old primary's clients still hold. Give its \
               module the primary's values of quarantine, quarantine-time and max-ttl. docs/reference.md says how.";
    Some(replica.finding("settings", problem, why, Vec::new()))
}

/// During a migration from another lock library, all servers need `foreign-locks`, since each reads only its own setting.
fn mixed_foreign_locks(server: &Facts, servers: &[Facts]) -> Option<Finding> {
    let is_off_here = server.setting("lock.foreign-locks")? != "yes";
    let is_on_elsewhere = servers.iter().any(|other| other.setting("lock.foreign-locks") == Some("yes"));

    (is_off_here && is_on_elsewhere).then(|| {
        let why = "As a primary, this server answers WRONGTYPE for the locks of other libraries, instead of waiting \
                   for them. Turn the setting on for all servers. When no client of such a library is left, turn it \
                   off for all.";
        let commands = server.module_config_commands("foreign-locks", "yes");
        server.finding("foreign-locks", "foreign-locks is no here, and yes on other servers", why, commands)
    })
}
