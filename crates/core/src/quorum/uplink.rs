//! Without the setting `replicas`: for how long the old primary may go on granting after its replica's promotion.
//!
//! The leases that it grants meanwhile end later than the others, so the successor's quarantine is longer by that *margin*.

/// The margin if the old primary was silent, in milliseconds. By then its [`Contact`](super::Contact) has stopped it.
const SILENT_MARGIN: u64 = 5_000;

/// The margin if it was alive. It knows of no failover until Sentinel demotes it, which takes about 11 s.
pub(super) const ALIVE_MARGIN: u64 = 15_000;

/// How much later than its timeouts say a node of a cluster may act, in milliseconds. It checks them only at its ticks.
const CLUSTER_SLACK: u64 = 1_000;

/// What a replica knows about its link to the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Uplink {
    /// The primary has closed the link, so its process has probably ended. Or there has been no link.
    #[default]
    Closed,
    /// Nothing has arrived for seconds. The replica may have closed the link for that reason.
    Silent,
    /// The primary has sent something in the last seconds.
    Alive,
}

impl Uplink {
    /// The margin that a promotion needs now, in milliseconds. `node_timeout` is `cluster-node-timeout`, in a cluster.
    ///
    /// A node suspects another when a ping has had no answer for that timeout, and it pings a node that has been quiet for half
    /// of it. So the majority can suspect the old primary one timeout after a partition, while the old primary may need one and a
    /// half to notice that it is in the minority. See `clusterCron` in the server's `cluster_legacy.c`.
    pub fn margin(self, node_timeout: Option<u64>) -> u64 {
        let in_cluster = node_timeout.map_or(0, |timeout| timeout / 2 + CLUSTER_SLACK);

        match self {
            Self::Closed => 0,
            Self::Silent => SILENT_MARGIN.max(in_cluster),
            Self::Alive => ALIVE_MARGIN.max(in_cluster),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Uplink; 3] = [Uplink::Closed, Uplink::Silent, Uplink::Alive];

    #[test]
    fn the_margin_grows_with_the_chance_that_the_primary_lives() {
        assert_eq!(ALL.map(|uplink| uplink.margin(None)), [0, 5_000, 15_000]);
    }

    #[test]
    fn in_a_cluster_it_covers_half_of_the_node_timeout() {
        assert_eq!(ALL.map(|uplink| uplink.margin(Some(1_000))), [0, 5_000, 15_000]);
        assert_eq!(ALL.map(|uplink| uplink.margin(Some(15_000))), [0, 8_500, 15_000]);
        assert_eq!(ALL.map(|uplink| uplink.margin(Some(60_000))), [0, 31_000, 31_000]);
    }
}
