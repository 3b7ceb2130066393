//! What may be wrong between the servers of a deployment.

use std::time::Duration;

use super::facts::Facts;
use super::failover;
use super::finding::Finding;

/// Clocks that a time service keeps differ by much less, in milliseconds.
const APART: i64 = 500;
/// The first version of the module that reads weighted locks.
const WITH_PERMITS: u32 = 500;
/// By how much a node must be slower than twice the usual round trip to be worth a warning.
const SLOWER: Duration = Duration::from_millis(20);

/// `nodes` is how many were named, also those that do not answer.
pub(super) fn examine(servers: &[Facts], nodes: usize) -> Vec<Finding> {
    let twice = twice(servers);
    let even = if twice.is_empty() { even(servers, nodes) } else { None };
    twice
        .into_iter()
        .chain(even)
        .chain(slow_queues(servers))
        .chain(versions(servers))
        .chain(clocks(servers))
        .chain(foreign(servers))
        .chain(servers.iter().filter_map(|server| weaker_quarantine(server, servers)))
        .chain(servers.iter().filter_map(|server| early_long_leases(server, servers)))
        .collect()
}

fn twice(servers: &[Facts]) -> Vec<Finding> {
    let nodes: Vec<_> = servers.iter().filter(|server| server.is_node).collect();
    let same = nodes.iter().enumerate().filter_map(|(index, node)| {
        let id = node.info("run_id");
        let first = nodes[..index].iter().find(|other| !id.is_empty() && other.info("run_id") == id)?;
        let why = "The server counts only once, so a majority needs more of the other nodes than the list suggests. \
                   Remove one of the two names.";
        Some(node.finding("twice", format!("this node is the same server as {}", first.name), why, Vec::new()))
    });
    same.collect()
}

fn even(servers: &[Facts], nodes: usize) -> Option<Finding> {
    let first = servers.iter().find(|server| server.is_node).filter(|_| nodes.is_multiple_of(2))?;
    let (lost, fewer) = (nodes / 2 - 1, nodes - 1);
    let why = format!(
        "A majority of {nodes} nodes is {} of them, so locks survive the loss of {lost}. That is no better than with \
         {fewer} nodes, so remove one or add one. All clients must use the same list of nodes, so change it as \
         docs/redlock.md describes.",
        nodes / 2 + 1
    );
    Some(first.finding("even", format!("the number of nodes is even: {nodes}"), why, Vec::new()))
}

/// Redlock clients wait at the node with the lowest port. Among equal ports the run id decides, which changes with each
/// restart, so each of those nodes can come first.
fn slow_queues(servers: &[Facts]) -> Vec<Finding> {
    let mut nodes: Vec<&Facts> = servers.iter().filter(|server| server.is_node).collect();
    nodes.sort_by_key(|node| node.round_trip);

    let Some(usual) = nodes.get(nodes.len() / 2).map(|node| node.round_trip) else { return Vec::new() };
    let lowest_port = nodes.iter().map(|node| node.count("tcp_port")).min();
    nodes.retain(|node| Some(node.count("tcp_port")) == lowest_port && node.round_trip > 2 * usual + SLOWER);

    let finding = |node: &Facts| {
        let problem = format!(
            "this node is slow: it answers in {} ms, and most in {} ms",
            node.round_trip.as_millis(),
            usual.as_millis()
        );
        let why = "Waiters queue at the node with the lowest port, so each hand-off can take a round trip to this \
                   slow node. Give it a higher port than the others.";
        node.finding("slow-node", problem, why, Vec::new())
    };

    nodes.into_iter().map(finding).collect()
}

/// The version of this program, as servers write those of modules.
fn own_version() -> u32 {
    let parts = env!("CARGO_PKG_VERSION").split(['.', '-']).take(3);
    parts.fold(0, |version, part| version * 100 + part.parse::<u32>().unwrap_or(0))
}

fn versions(servers: &[Facts]) -> Vec<Finding> {
    let show = |version: u32| format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100);
    let newest = servers.iter().filter_map(Facts::module).max().unwrap_or(0).max(own_version());
    let has_permits = servers.iter().any(|server| server.module() >= Some(WITH_PERMITS));

    let old = servers.iter().filter_map(|server| {
        let version = server.module().filter(|version| *version < newest)?;
        let weights = match version < WITH_PERMITS && has_permits {
            true => " The group is mixed, so use no PERMITS yet: as a replica, this server stops at the first weighted lock.",
            false => "",
        };

        let why = format!(
            "This module lacks newer commands, and may be unable to read the locks that a newer module \
             sends.{}{weights} Upgrade it as docs/maintenance.md describes. Don't overwrite the module's file with \
             `cp`: that crashes a running server.",
            server.danger_to_slots()
        );
        let problem = format!("the module is old: it is {}, and there is {}", show(version), show(newest));
        Some(server.finding("version", problem, why, Vec::new()))
    });
    old.collect()
}

/// Who differs from the majority of all clocks, that of this machine included, is wrong.
fn clocks(servers: &[Facts]) -> Vec<Finding> {
    let known: Vec<_> = servers.iter().filter_map(|server| Some((server, server.clock?))).collect();
    let mut times: Vec<_> = known.iter().map(|(_, clock)| clock.ahead).chain([0]).collect();
    times.sort_unstable();
    // An even number of clocks has two in the middle. The one nearer to this machine's clock counts as right.
    let middle = times.len() / 2;
    let others = &times[times.len().div_ceil(2) - 1..=middle];
    let right = others.iter().copied().min_by_key(|time| time.abs()).unwrap_or(0);
    let is_wrong = |ahead: i64, error: i64| (ahead - right).abs() - error > APART;
    let words = |ahead: i64| {
        let side = if ahead > 0 { "ahead" } else { "behind" };
        format!("{:.1} s {side}", ahead.abs() as f64 / 1000.0)
    };
    let wrong = known.iter().filter(|(_, clock)| is_wrong(clock.ahead, clock.error)).map(|(server, clock)| {
        let why = "This does no harm while the server runs. But if the clock is corrected while the server is down, \
                   the end of each lease moves, and fencing tokens may fall after a loss of data. Start a time \
                   service on that machine, such as chrony, while the server is running.";
        server.finding("clock", format!("the clock is {}", words(clock.ahead - right)), why, Vec::new())
    });
    let mut wrong: Vec<_> = wrong.collect();
    let error = known.iter().map(|(_, clock)| clock.error).max().unwrap_or(0);
    if is_wrong(0, error) {
        let why = "This does not affect locks, but the times in this machine's logs don't match those of the \
                   servers. Start a time service on this machine, such as chrony.";
        let problem = format!("the clock of this machine is {}", words(-right));
        wrong.extend(known.first().map(|(server, _)| server.finding("clock", problem, why, Vec::new())));
    }
    wrong
}

/// After a failover, the quarantine that counts is that of the promoted replica. With the setting `replicas`, the module
/// itself compares the settings.
fn weaker_quarantine(replica: &Facts, servers: &[Facts]) -> Option<Finding> {
    if failover::configured(replica).is_some() {
        return None;
    }

    let primary = servers.iter().find(|server| replica.follows(server))?;
    if primary.setting("lock.quarantine")? != "yes" || failover::configured(primary).is_some() {
        return None;
    }

    let problem = if replica.setting("lock.quarantine")? != "yes" {
        "quarantine is no here, and yes on the primary"
    } else if replica.quarantine_length()? < primary.quarantine_length()? {
        match replica.quarantine_time().or(primary.quarantine_time()) {
            Some(_) => "the quarantine is shorter here than on the primary",
            None => "max-ttl is shorter here than on the primary",
        }
    } else {
        return None;
    };

    let why = "If this replica is promoted, it can grant locks that the old primary's clients still hold. Give its \
               module the primary's values of quarantine, quarantine-time and max-ttl. docs/settings.md says how.";
    Some(replica.finding("settings", problem, why, Vec::new()))
}

/// Version 0.3.0 does not know `quarantine-time`. If it is promoted, its quarantine lasts for its primary's `max-ttl`.
fn early_long_leases(server: &Facts, servers: &[Facts]) -> Option<Finding> {
    let quarantine_time = server.quarantine_time()?;
    let max_ttl = server.number("lock.max-ttl").filter(|max_ttl| *max_ttl > quarantine_time)?;

    let may_follow = |other: &Facts| {
        let is_replicated = !server.is_alone() && !other.is_alone();
        is_replicated && (other.is_replica() || other.info("master_replid") == server.info("master_replid"))
    };
    let is_old = |other: &Facts| other.module().is_some() && !failover::has_quarantine_time(other);
    let old = servers.iter().find(|other| is_old(other) && may_follow(other))?;

    let why = format!(
        "If that server is promoted, its quarantine lasts for this max-ttl, which is {}. Upgrade it now, or keep max-ttl \
         as short as the quarantine should be until no server has an older module.",
        humantime::format_duration(Duration::from_millis(max_ttl))
    );
    let problem = format!("max-ttl is above quarantine-time, and {} has a module before 0.4.0", old.name);

    Some(server.finding("mixed-versions", problem, why, Vec::new()))
}

/// While old clients are replaced, each server decides by its own setting.
fn foreign(servers: &[Facts]) -> Vec<Finding> {
    let setting = |server: &Facts| server.setting("lock.foreign-locks").map(|value| value == "yes");
    if !servers.iter().any(|server| setting(server) == Some(true)) {
        return Vec::new();
    }
    let without = servers.iter().filter(|server| setting(server) == Some(false));
    let finding = |server: &Facts| {
        let why = "As a primary, this server answers WRONGTYPE for the locks of other libraries, instead of waiting \
                   for them. Turn the setting on for all servers. When no client of such a library is left, turn it \
                   off for all.";
        let commands = server.set_module("foreign-locks", "yes");
        server.finding("foreign-locks", "foreign-locks is no here, and yes on other servers", why, commands)
    };
    without.map(finding).collect()
}
