//! The rule for a primary that has replicas, but not the module's setting `replicas`.
//!
//! Wrong advice does harm here. If the setting leaves out a replica that is away, its return stops all grants. And where
//! nothing fails over automatically, the setting only makes locks depend on the replicas.

use std::collections::BTreeSet;

use super::facts::{Facts, KnownReplica, ReplicaLink};
use super::failover::max_replicas;
use super::finding::Finding;
use super::quarantine::DEFAULT_MS;

const PROBLEM: &str = "there are replicas, but grants do not wait for them";

/// The default of `max-ttl`, in milliseconds.
const DEFAULT_MAX_TTL: u64 = 86_400_000;

const RISK_WITH_QUARANTINE: &str = "Without the setting `replicas`, a primary can't notice every failover. In some \
    partitions it goes on running beside its successor, and both grant the same locks: see docs/guarantees.md.";

const RISK_WITHOUT_QUARANTINE: &str = "If this server goes on running after a failover, as in a partition or a plain \
    SENTINEL FAILOVER, two primaries grant the same locks. The new primary can also lack the last grants, and repeat them.";

const PRICE_OF_ONE_REPLICA: &str =
    "If there is only one replica, its crash then stops all locking, so better add a second one first.";

/// `quarantine yes` together with `min-replicas-to-write` protects less than `replicas`, but is a deliberate choice, so
/// it is not reported.
pub(super) fn examine(server: &Facts) -> Option<Finding> {
    let has_replicas = server.replica_count() > 0 || !absent_replicas(server).is_empty();
    let has_weaker_protection = server.setting("lock.quarantine") == Some("yes")
        && server.setting_number("min-replicas-to-write") > Some(0);

    if server.is_replica()
        || !has_replicas
        || server.setting_number("lock.replicas") != Some(0)
        || has_weaker_protection
    {
        return None;
    }

    let fails_over_automatically =
        is_in_cluster(server) || server.is_named_as_primary || server.may_have_sentinels;

    Some(if fails_over_automatically { for_automatic_failover(server) } else { for_manual_failover(server) })
}

fn is_in_cluster(server: &Facts) -> bool {
    server.info("cluster_enabled") == "1"
}

/// There is no command to paste for the setting itself: it must be set on every server, and begins a quarantine.
fn for_automatic_failover(server: &Facts) -> Finding {
    let risk = if server.is_quarantine_on() { RISK_WITH_QUARANTINE } else { RISK_WITHOUT_QUARANTINE };
    let mut why = format!("{risk} {}", how_to_add_setting(server));
    let mut commands = Vec::new();

    // With a single replica, min-replicas-to-write would stop all writes after a failover.
    if server.replica_count() > 1 && server.setting_number("min-replicas-to-write") == Some(0) {
        why += " Until then, the commands limit how long a partitioned primary goes on granting. Such a primary then \
                refuses the writes of other applications, too.";
        commands = server.config_commands(&[("min-replicas-to-write", "1")]);
    }

    server.finding("replicas", PROBLEM, why, commands)
}

/// A quarantine makes a failover by hand safe. But doctor can't see whether some other tool promotes replicas.
fn for_manual_failover(server: &Facts) -> Finding {
    let otherwise = format!(
        "If something else promotes replicas automatically, an old primary can run beside its successor, and both grant \
         the same locks. Only in that case, do this: {}",
        how_to_add_setting(server)
    );

    if server.is_quarantine_on() {
        let why = format!(
            "No Sentinel watches this primary. If you fail over by hand, or never, you need no setting: stop the old \
             primary before you promote a replica. {otherwise}"
        );
        server.finding("replicas", PROBLEM, why, Vec::new()).into_advice()
    } else {
        let why = format!(
            "With `quarantine no`, a promoted replica can lack the last grants, and repeat them. If you fail over by hand, \
             give all servers the default, `quarantine auto`. {otherwise}"
        );
        server.finding("replicas", PROBLEM, why, Vec::new())
    }
}

fn how_to_add_setting(server: &Facts) -> String {
    let connected = server.replica_count();
    let most = max_replicas(server);
    let number = certain_number(server).map(|number| number.min(most));

    let mut sentences = vec![match number {
        Some(number) => format!(
            "Give the module the setting `replicas {number}`, first on the replicas and then on the primary."
        ),
        None => format!(
            "Give the module the setting `replicas`, first on the replicas and then on the primary. Its value is the \
             number of all replicas, which doctor can't tell here. Count those that are connected ({connected}), and \
             those that are away and will return."
        ),
    }];

    sentences.extend(describe_absent_replicas(server));

    if connected > most {
        sentences.push(format!("The setting allows {most} replicas here, so remove the others first."));
    }
    if number.unwrap_or(connected) <= 1 {
        sentences.push(PRICE_OF_ONE_REPLICA.to_owned());
    }
    if needs_quarantine_time(server) {
        sentences.push(format!(
            "With your max-ttl, the module then also needs quarantine-time. Set it to {DEFAULT_MS}."
        ));
    }

    sentences.push("\"Existing servers\" in docs/setup.md shows how to do that.".to_owned());
    sentences.join(" ")
}

/// Whether the module would refuse `replicas` alone.
fn needs_quarantine_time(server: &Facts) -> bool {
    let is_changed_and_long = |max_ttl: u64| max_ttl > DEFAULT_MS && max_ttl != DEFAULT_MAX_TTL;

    server.setting_number("lock.quarantine-time") == Some(0)
        && server.setting_number("lock.max-ttl").is_some_and(is_changed_and_long)
}

/// The number of all replicas, if every record has exactly the connected and the absent ones.
fn certain_number(server: &Facts) -> Option<u64> {
    let absent = absent_replicas(server).len() as u64;
    let number = server.replica_count() + absent;

    let records = &server.replica_records;
    let do_records_agree = !records.is_empty() && records.iter().all(|record| record.len() as u64 == number);

    // With so many absent replicas, some are probably gone for good.
    let is_plausible = absent == 0 || number <= max_replicas(server);

    (do_records_agree && is_plausible).then_some(number)
}

/// The names of the replicas that are on record, but not connected.
fn absent_replicas(server: &Facts) -> BTreeSet<&str> {
    // A record may be some seconds old, and a replica in a full sync seems down, too.
    let connected: Vec<String> =
        server.replica_lines().filter_map(ReplicaLink::parse).map(|link| link.address()).collect();
    let is_absent = |replica: &&KnownReplica| replica.seems_down && !connected.contains(&replica.name);

    server.replica_records.iter().flatten().filter(is_absent).map(|replica| replica.name.as_str()).collect()
}

/// Neither Sentinels nor a cluster ever forget a replica by themselves, so only the operator knows whether it will return.
fn describe_absent_replicas(server: &Facts) -> Option<String> {
    let absent: Vec<&str> = absent_replicas(server).into_iter().collect();
    let command = if is_in_cluster(server) { "CLUSTER FORGET" } else { "SENTINEL RESET" };

    (!absent.is_empty()).then(|| {
        format!(
            "Replicas that are away count, too: {}. If one is gone for good, first remove it with {command}, as \
             docs/operate.md describes, and run doctor again.",
            absent.join(", ")
        )
    })
}
