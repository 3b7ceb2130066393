//! The deployments in which jobs have twins. Each server runs on a machine of its own, and has the default settings.

use std::time::Duration;

use redislock_testkit::{Builder, Fsync, Network, SentinelGroup, Server, Version, start_cluster_on};

use super::fault::Fault::{self, *};
use crate::group::{Group, Manager};
use crate::inject_sentinel::DOWN_AFTER;

/// How many Sentinels there are, or how many primaries a cluster has.
const VOTERS: usize = 3;

/// Sentinel's own `down-after-milliseconds`, which the manual shortens.
const DEFAULT_DOWN_AFTER: Duration = Duration::from_secs(30);

/// A deployment, and the faults to inject.
#[derive(Clone, Copy, Debug)]
pub(crate) struct World {
    pub(crate) name: &'static str,
    shape: Shape,
    pub(super) faults: &'static [Fault],
}

#[derive(Clone, Copy, Debug)]
enum Shape {
    /// A primary and a replica that nobody promotes.
    Pair,
    Sentinel {
        replicas: usize,
        down_after: Duration,
    },
    /// Three primaries. The one with the locks has a replica.
    Cluster,
}

/// Nothing can replace this primary, so it has no reason to refuse a renewal.
pub(crate) fn twins_without_failover() -> World {
    World {
        name: "twins_without_failover",
        shape: Shape::Pair,
        faults: &[SlowSeries, SlowWrite, RandomSeries, Stall, StallWithoutReplica, Crash, Restart, Isolation],
    }
}

/// The manual's Sentinels, which replace a primary after a stall of 5 s.
pub(crate) fn twins_under_sentinel() -> World {
    World {
        name: "twins_under_sentinel",
        shape: Shape::Sentinel { replicas: 2, down_after: DOWN_AFTER },
        faults: &[
            SlowPair,
            SlowSeries,
            RandomSeries,
            Stall,
            Crash,
            Restart,
            RestartBeforeReplicas,
            Isolation,
            ReplicaIsolation,
            SilentDeath,
            ManualFailover,
        ],
    }
}

/// One replica, and Sentinels that wait for longer than most faults last.
pub(crate) fn twins_under_default_sentinel() -> World {
    World {
        name: "twins_under_default_sentinel",
        shape: Shape::Sentinel { replicas: 1, down_after: DEFAULT_DOWN_AFTER },
        faults: &[
            StallWithoutReplica,
            SlowSeries,
            SlowWrite,
            RandomSeries,
            Stall,
            Crash,
            Restart,
            RestartBeforeReplicas,
            Isolation,
            ReplicaIsolation,
            ManualFailover,
        ],
    }
}

/// A cluster whose failover takes so long that many leases are about to end.
pub(crate) fn twins_in_a_default_cluster() -> World {
    World {
        name: "twins_in_a_default_cluster",
        shape: Shape::Cluster,
        faults: &[
            SilentDeath,
            SlowSeries,
            SlowWrite,
            RandomSeries,
            Stall,
            StallWithoutReplica,
            Crash,
            Restart,
            RestartBeforeReplicas,
            Isolation,
            ReplicaIsolation,
            ManualFailover,
        ],
    }
}

impl World {
    /// Starts the servers. Member `n` is on machine `n`, and no fault hits the voter that the group asks for its primary.
    pub(super) fn start(&self, version: Version, has_aof: bool) -> (Group, Network) {
        // These are the server's defaults, which the test kit shortens.
        let server = Server::builder(version)
            .save()
            .config("repl-ping-replica-period", 10)
            .config("repl-diskless-sync-delay", 5);
        let server = if has_aof { server.aof(Fsync::EverySec) } else { server };

        match self.shape {
            Shape::Pair => {
                let pair = SentinelGroup::start_with(vec![server; 2], 0, Duration::ZERO);
                (Group::new(Manager::Person, pair.servers, Vec::new()), pair.network)
            }
            Shape::Sentinel { replicas, down_after } => {
                let mut group = SentinelGroup::start_with(vec![server; 1 + replicas], VOTERS, down_after);
                group.sentinels.reverse();
                (Group::new(Manager::Sentinel, group.servers, group.sentinels), group.network)
            }
            Shape::Cluster => start_cluster(server),
        }
    }
}

fn start_cluster(server: Builder) -> (Group, Network) {
    let network = Network::default();
    let node = server.cluster().config("cluster-node-timeout", 15_000);

    let mut members = start_cluster_on(&network, &node, VOTERS);
    let voters = members.split_off(2);

    (Group::new(Manager::Cluster, members, voters), network)
}
