//! Why a server grants no lock now, or would grant none as a primary.

use std::time::Duration;

use super::facts::{Facts, Trial};
use super::finding::{Finding, LOST_SERVERS};
use super::usage::Usage;
use crate::format;

const SLOTS: u64 = 16_384;

pub(super) fn examine(server: &Facts, usage: &Usage) -> Vec<Finding> {
    let findings = [
        loading(server),
        demoted(server),
        ambiguous_address(server),
        cluster_down(server),
        out_of_memory(server),
        too_few_replicas(server),
        may_be_replaced(server),
        in_quarantine(server),
        ttl_above_max(server, usage),
    ];

    findings.into_iter().flatten().collect()
}

/// The server's own reply to a request. It is worth showing where no rule has found the reason.
pub(super) fn refusal(server: &Facts) -> Option<Finding> {
    let Trial::Refused(error) = &server.trial else { return None };
    let why = "The server grants no lock while this lasts. docs/repair.md explains its errors. If there was \
               no reply, writes may be paused by CLIENT PAUSE or a failover, or the server may be overloaded.";

    Some(server.finding("refused", format!("a request for a lock gets: {error}"), why, Vec::new()))
}

fn loading(server: &Facts) -> Option<Finding> {
    (server.info("loading") == "1").then(|| {
        let why = "The server answers LOADING to every request until it has read its files. Wait for that; `INFO \
                   persistence` shows the progress.";
        server.finding("loading", "the server is loading its data", why, Vec::new())
    })
}

fn demoted(server: &Facts) -> Option<Finding> {
    (server.is_named_as_primary && server.is_replica()).then(|| {
        let why = "Clients are sent to this server, and get READONLY. During a failover, that lasts for a few \
                   seconds. If it lasts longer, somebody has changed the server's role by hand, and the Sentinels or \
                   the cluster must make a failover. Their logs say what prevents it.";
        server.finding("demoted", "the Sentinels or the cluster take this replica for a primary", why, Vec::new())
    })
}

/// There is no command to paste, since only the operator knows which addresses clients can reach.
fn ambiguous_address(server: &Facts) -> Option<Finding> {
    server.has_ambiguous_address.then(|| {
        let why = "Clients reach at most one of these primaries, so they can't lock the keys of the others. If the \
                   cluster names no hosts, clients use the host that they know with each primary's port. Set \
                   cluster-preferred-endpoint-type to ip or hostname, or let each primary announce a port of its own.";
        server.finding("endpoint", "the cluster gives several primaries this address", why, Vec::new())
    })
}

/// With `cluster-require-full-coverage no`, the state is `ok` although some keys have no server.
fn cluster_down(server: &Facts) -> Option<Finding> {
    let state = server.info("cluster_state");
    let served =
        server.info_number("cluster_slots_assigned").saturating_sub(server.info_number("cluster_slots_fail"));

    let problem = match state {
        "" => return None,
        "ok" if served == SLOTS => return None,
        "ok" => format!("only {served} of {SLOTS} slots have a primary that works"),
        _ => format!("cluster_state is {state}"),
    };

    let why = "Requests get CLUSTERDOWN, and holders lose their locks within one TTL. Start the cluster nodes that \
               are down, or assign the missing slots. `redis-cli --cluster check HOST:PORT` names them.";
    let has_failed_primary =
        server.info_number("cluster_slots_fail") + server.info_number("cluster_slots_pfail") > 0;
    let why = if has_failed_primary { format!("{why} {LOST_SERVERS}") } else { why.to_owned() };

    Some(server.finding("cluster", problem, why, Vec::new()))
}

/// A server that can evict keys makes room by itself.
fn out_of_memory(server: &Facts) -> Option<Finding> {
    let limit = server.info_number("maxmemory");
    let used =
        server.info_number("used_memory").saturating_sub(server.info_number("mem_not_counted_for_evict"));

    (limit > 0 && used > limit && !server.can_evict()).then(|| {
        let why = "As a primary, this server answers OOM to requests for locks. Raise maxmemory if the machine has \
                   the memory, or delete keys that you don't need.";
        server.finding("memory", format!("the memory is full: maxmemory is {limit} bytes"), why, Vec::new())
    })
}

/// INFO has the number of good replicas only while `min-replicas-to-write` is in force.
fn too_few_replicas(server: &Facts) -> Option<Finding> {
    let good: u64 = server.info("min_slaves_good_slaves").parse().ok()?;
    let needed = server.setting_number("min-replicas-to-write").unwrap_or(1);

    (!server.is_replica() && good < needed).then(|| {
        let problem = format!("min-replicas-to-write is not met: the number of replicas in sync is {good}");
        let why = "The server answers NOREPLICAS to every write, so nobody can take, renew or release a lock. Start the \
                   missing replicas. Lower the setting only if you are sure that no replica was promoted meanwhile.";
        server.finding("min-replicas", problem, why, Vec::new())
    })
}

/// The command is only in the text, so that no script runs it. Only the operator knows whether a replica was promoted.
fn may_be_replaced(server: &Facts) -> Option<Finding> {
    if server.info("lock_stopped") != "1" {
        return None;
    }

    let (refused, consequence) = if server.info("lock_renewing") == "1" {
        (
            "new holders",
            "Requests for new locks get NOREPLICAS. Holders can still renew a lease of 30 seconds, but not for long if the \
             stop lasts. A longer lease may be refused already.",
        )
    } else {
        (
            "new holders and renewals",
            "Grants and renewals get NOREPLICAS, so holders lose their locks within one TTL, unless they find a new \
             primary.",
        )
    };

    let problem =
        format!("this primary has stopped, because it may have been replaced: it refuses {refused}");
    let why = format!(
        "This primary has lost contact with its group, has stalled, or has restarted, so a replica may be the primary by \
         now. {consequence} The stop ends when all replicas acknowledge writes again, or when the Sentinels or the cluster \
         have had time to demote this server. Only if its replicas and Sentinels are down for good, end the stop with \
         `{}`. If one of those replicas was promoted, that command gives locks two holders. {LOST_SERVERS}",
        server.cli_command(&["LOCK.QUARANTINE", "END"])
    );

    Some(server.finding("stopped", problem, why, Vec::new()))
}

/// There is no command to paste, since only the operator knows whether a client can still hold a lock.
fn in_quarantine(server: &Facts) -> Option<Finding> {
    let left = server.info_number("lock_quarantine");

    (left > 0 && !server.is_replica()).then(|| {
        let time = format::whole_seconds(Duration::from_millis(left));
        let problem = format!("a quarantine ({}) runs for another {time}", server.info("lock_quarantine_cause"));

        let why = "The server may have lost locks, so it grants no new ones until their leases have expired. Wait \
                   until the quarantine ends. You may end it early with LOCK.QUARANTINE END only if no client can still \
                   hold a lock, as on a new installation. Otherwise two clients can hold the same lock.";
        server.finding("in-quarantine", problem, why, Vec::new())
    })
}

/// There is no command to paste, since a higher `max-ttl` can need a choice of `quarantine-time`.
fn ttl_above_max(server: &Facts, usage: &Usage) -> Option<Finding> {
    let longest = Duration::from_millis(server.setting_number("lock.max-ttl")?);

    (longest < usage.ttl).then(|| {
        let [longest, ttl] = [longest, usage.ttl].map(humantime::format_duration);
        let why = "The server refuses every request with that TTL. If your applications use a shorter one, name it \
                   with --ttl. Otherwise raise max-ttl, which is in milliseconds, on all servers. With `replicas` \
                   or `quarantine yes`, set quarantine-time first if max-ttl will be above 30000.";
        server.finding("max-ttl", format!("max-ttl is {longest}, and the ttl is {ttl}"), why, Vec::new())
    })
}
