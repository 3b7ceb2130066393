//! Whether a dead primary is replaced before the leases of its holders expire.

use std::time::Duration;

use super::facts::Facts;
use super::finding::Finding;

/// The manual's value for `cluster-node-timeout` and `down-after-milliseconds`.
pub(super) const ADVISED_TIMEOUT: Duration = Duration::from_secs(5);

/// About how long it takes from the detection of a failure until the holders have renewed at the new primary.
const SWITCHOVER_TIME: Duration = Duration::from_secs(5);

/// Says why holders lose their locks if a failure is noticed only after `detection`. `None` if they keep them.
/// `advised_detection` is that time once the finding's command has been run.
pub(super) fn too_slow(detection: Duration, advised_detection: Duration, ttl: Duration) -> Option<String> {
    let failover = detection.saturating_add(SWITCHOVER_TIME);
    if failover < survived_outage(ttl) {
        return None;
    }

    let advised_failover = advised_detection + SWITCHOVER_TIME;
    let cure = if advised_failover < survived_outage(ttl) {
        format!("Lower the setting, or use a TTL of at least {} s", sufficient_ttl(failover))
    } else if advised_failover < failover {
        format!("Lower the setting, and also use a TTL of at least {} s", sufficient_ttl(advised_failover))
    } else {
        format!("Use a TTL of at least {} s", sufficient_ttl(failover))
    };

    Some(format!(
        "With this setting, a failover takes about {} s. A renewed lease survives an outage of only two thirds of its \
         TTL, which is {} s, so holders lose their locks when a primary fails. {cure}. Name the TTL of your applications \
         with --ttl.",
        failover.as_secs(),
        survived_outage(ttl).as_secs()
    ))
}

/// The primary may fail just before a renewal, which is due after a third of the TTL.
fn survived_outage(ttl: Duration) -> Duration {
    ttl / 3 * 2
}

/// The shortest TTL that survives this outage, in whole seconds.
fn sufficient_ttl(outage: Duration) -> u64 {
    (outage.saturating_mul(3) / 2).as_secs().saturating_add(1)
}

/// A shard without replicas has no failover to wait for.
pub(super) fn slow_cluster_failover(server: &Facts, ttl: Duration) -> Option<Finding> {
    if server.info("cluster_enabled") != "1" || server.is_alone() {
        return None;
    }

    // The timeout begins with an unanswered PING, and up to half a timeout can pass before a node sends that PING.
    let detection = |timeout: Duration| timeout + timeout / 2;
    let timeout = Duration::from_millis(server.setting_number("cluster-node-timeout")?);
    let why = too_slow(detection(timeout), detection(timeout.min(ADVISED_TIMEOUT)), ttl)?;

    let commands = if timeout > ADVISED_TIMEOUT {
        server.config_commands(&[("cluster-node-timeout", &ADVISED_TIMEOUT.as_millis().to_string())])
    } else {
        Vec::new()
    };

    let problem = format!("cluster-node-timeout is {} ms", timeout.as_millis());
    Some(server.finding("failover-time", problem, why, commands))
}
