//! What may be wrong with the setting `replicas`, or without it. `docs/failover.md` says what is right.

use std::time::Duration;

use super::facts::Facts;
use super::finding::Finding;

/// The `max-ttl` that is recommended with the setting, in milliseconds.
const SHORT_MAX_TTL: &str = "60000";

/// The most replicas that the setting allows.
fn most_replicas(server: &Facts) -> u64 {
    if server.info("cluster_enabled") == "1" { 3 } else { 6 }
}

pub(super) fn examine(server: &Facts) -> Vec<Finding> {
    let of_every_server = [recommendation(server), differing_settings(server)];
    let mut findings: Vec<Finding> = of_every_server.into_iter().flatten().collect();

    if let Some(replicas) = configured(server) {
        let with_setting = [
            count(server, replicas),
            majority(server),
            quarantine(server),
            chain(server),
            migration(server, replicas),
        ];
        findings.extend(with_setting.into_iter().flatten());
    }

    findings
}

/// The setting `replicas`, where it is on.
pub(super) fn configured(server: &Facts) -> Option<u64> {
    server.number("lock.replicas").filter(|replicas| *replicas > 0)
}

/// A quarantine together with `min-replicas-to-write` is a weaker way, which somebody has chosen.
fn recommendation(server: &Facts) -> Option<Finding> {
    let connected = server.count("connected_slaves");
    let has_chosen =
        server.setting("lock.quarantine") == Some("yes") && server.number("min-replicas-to-write") > Some(0);

    if server.is_replica() || connected == 0 || server.number("lock.replicas") != Some(0) || has_chosen {
        return None;
    }

    let most = most_replicas(server);
    let first_step = match connected > most {
        true => format!(" The setting allows {most} replicas here, so remove the others first."),
        false => String::new(),
    };

    // The setting itself is no command to paste: it must be set on every server, and limits every lease.
    let why = format!(
        "A failover can lose the last grants, and the new primary grants these locks again. Give the module `replicas \
         {} max-ttl {SHORT_MAX_TTL}` on the primary and its replicas: see docs/failover.md.{first_step} Until then, \
         min-replicas-to-write 1 bounds the time for which a primary that is cut off goes on granting.",
        connected.min(most)
    );

    let needs_none = server.number("min-replicas-to-write") == Some(0);
    let commands = if needs_none { server.set(&[("min-replicas-to-write", "1")]) } else { Vec::new() };

    Some(server.finding("replicas", "there are replicas, but grants do not wait for them", why, commands))
}

/// A replica compares its settings with those that its primary sends. A primary without `replicas` may send none.
fn differing_settings(server: &Facts) -> Option<Finding> {
    let is_linked = server.info("master_link_status") == "up";
    let hears_nothing =
        configured(server).is_some() && is_linked && server.info("lock_settings_differ").is_empty();

    (server.count("lock_settings_differ") > 0 || hears_nothing).then(|| {
        let why = "A failover is safe only if all servers of a group have the same settings. This replica's log has those \
                   of its primary, if that one has `replicas`.";
        server.finding("settings", "replicas or max-ttl differs from the primary's", why, Vec::new())
    })
}

fn count(server: &Facts, replicas: u64) -> Option<Finding> {
    let online = server.count("lock_replicas_online");
    if server.is_replica() || online == replicas {
        return None;
    }

    let why = match online > replicas {
        true if online > most_replicas(server) => {
            "Two primaries could each count a majority, so nothing is granted or renewed. The setting does not allow so \
                 many replicas: remove some."
        }
        true => {
            "Two primaries could each count a majority, so nothing is granted or renewed. Remove a replica, or raise \
                 the setting on all servers."
        }
        false => {
            "Grants need a majority of all configured servers, also after a failover. Start the missing replicas. \
                  One without the module, or behind another replica, does not count."
        }
    };

    let problem = format!("replicas is {replicas}, and the number of replicas online is {online}");
    Some(server.finding("replica-count", problem, why, Vec::new()))
}

fn majority(server: &Facts) -> Option<Finding> {
    (server.info("lock_majority") == "0").then(|| {
        let why = "Requests get NOREPLICAS, and each holder loses its lock within one ttl. The server's log says since when.";
        server.finding("majority", "no majority confirms grants and renewals", why, Vec::new())
    })
}

fn quarantine(server: &Facts) -> Option<Finding> {
    let left = server.count("lock_quarantine");

    (left > 0 && !server.is_replica()).then(|| {
        let time = humantime::format_duration(Duration::from_secs(left.div_ceil(1000)));
        let problem = format!("a quarantine ({}) runs for another {time}", server.info("lock_quarantine_cause"));

        let why = "The server may have lost grants, and grants nothing until they are over. If nobody can hold such a lock, \
                   as on a new installation, send LOCK.QUARANTINE END.";
        server.finding("in-quarantine", problem, why, Vec::new())
    })
}

fn chain(server: &Facts) -> Option<Finding> {
    (server.is_replica() && server.count("connected_slaves") > 0).then(|| {
        let why = "They confirm nothing, and get no full sync from this server. Point them to the primary.";
        server.finding("chain", "this replica has replicas of its own", why, Vec::new())
    })
}

/// A cluster moves a replica to a primary without any, if its own primary keeps as many as the barrier says.
fn migration(server: &Facts, replicas: u64) -> Option<Finding> {
    let barrier = server.number("cluster-migration-barrier")?;
    let is_allowed = server.setting("cluster-allow-replica-migration") != Some("no");

    (server.info("cluster_enabled") == "1" && is_allowed && barrier < replicas).then(|| {
        let why = "The cluster may give this shard's replica to another shard. After the next failover this one would have \
                   no majority.";
        let commands = server.set(&[("cluster-migration-barrier", "99")]);
        server.finding("migration", format!("cluster-migration-barrier is {barrier}"), why, commands)
    })
}
