//! Whether a dead primary is replaced before the leases of its holders expire.

use std::time::Duration;

use super::facts::Facts;
use super::finding::Finding;

/// The manual's value for `cluster-node-timeout` and `down-after-milliseconds`.
pub(super) const ADVISED: Duration = Duration::from_secs(5);

/// About how long it takes from the detection of a failure until the holders have renewed at the new primary.
const SWITCH: Duration = Duration::from_secs(5);

/// Says why holders lose their locks if a failure is noticed only after this time. `None` if they keep them.
pub(super) fn too_slow(detection: Duration, ttl: Duration) -> Option<String> {
    let failover = detection.saturating_add(SWITCH);
    // The primary may die just before a renewal, which is due after a third of the ttl.
    let survived = ttl / 3 * 2;

    (failover >= survived).then(|| {
        format!(
            "A failover then takes about {} s. A renewed lease survives only two thirds of its ttl, which is {} s, so \
             holders lose their locks when a primary dies. Lower the setting, or use a longer ttl and name it with --ttl.",
            failover.as_secs(),
            survived.as_secs()
        )
    })
}

/// A shard without replicas has no failover to wait for.
pub(super) fn node_timeout(server: &Facts, ttl: Duration) -> Option<Finding> {
    if server.info("cluster_enabled") != "1" || server.is_alone() {
        return None;
    }

    // The timeout begins with an unanswered PING, and members send one at least every half of it.
    let timeout = Duration::from_millis(server.number("cluster-node-timeout")?);
    let why = too_slow(timeout + timeout / 2, ttl)?;

    let commands = match timeout > ADVISED {
        true => server.set(&[("cluster-node-timeout", &ADVISED.as_millis().to_string())]),
        false => Vec::new(),
    };

    let problem = format!("cluster-node-timeout is {}", timeout.as_millis());
    Some(server.finding("failover-time", problem, why, commands))
}
