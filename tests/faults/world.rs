//! The deployments under test ("worlds"): their topology, faults and guarantees.

use std::time::Duration;

use redislock_testkit::{
    Builder, Clock, Cluster, Fsync, SentinelGroup, Server, Version, variant, wait_in_sync,
};

use crate::group::{Group, Manager};
use crate::holds::LINGER;
use crate::inject_sentinel::DOWN_AFTER;
use crate::plan::Kind::{self, Clock as Step, *};
use crate::promises::Promises;
use crate::recovery::YOUTH;
use crate::stage::Servers;
use crate::user::job::SHORT_TTL;
use crate::user::{MAX_TTL, QUARANTINE_TIME};

/// The topology of a world.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    One,
    Replicated,
    Cluster,
    /// This many independent nodes. A lock needs a majority of them.
    Voting(usize),
    /// A primary and its replicas, whose wall clocks are off by up to `skew` milliseconds either way.
    Group {
        manager: Manager,
        replicas: usize,
        skew: i64,
    },
    /// Three machines, each with a server and a Sentinel.
    Machines,
}

/// A deployment, with the faults to inject and the guarantees to check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct World {
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) settings: fn(Builder) -> Builder,
    pub(crate) kinds: &'static [Kind],
    pub(crate) promises: Promises,
    /// The name of a module build with a seeded bug, which the history checker must detect.
    pub(crate) planted: Option<&'static str>,
    /// Whether every second server has the module of the last release, as during an upgrade.
    pub(crate) is_mixed: bool,
    /// Whether the members of a group have the setting `replicas`.
    pub(crate) has_setting: bool,
    /// Whether they leave the setting `sync-long-leases` on.
    pub(crate) syncs_long_leases: bool,
    /// A seeded bug in the users of a group: they reclaim expired leases.
    pub(crate) reclaims_too_late: bool,
}

const ALL: Promises = Promises::ALL;

/// One server that never restarts, with memory, disk, clock and network faults.
pub(crate) fn one_server_that_lasts() -> World {
    World {
        name: "one_server_that_lasts",
        shape: Shape::One,
        settings: |builder| builder,
        kinds: &[Stop, Step, Evict, FailedSave, Cut, Slow, HalfOpen],
        promises: ALL,
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// One server with `appendfsync always`, which must keep every acknowledged write through a crash.
pub(crate) fn one_server_that_syncs() -> World {
    World {
        name: "one_server_that_syncs",
        shape: Shape::One,
        settings: |builder| builder.aof(Fsync::Always).can_lose_power(),
        kinds: &[Kill, PowerLoss, FullDisk, Stop, Evict, Cut, Slow, HalfOpen],
        promises: ALL,
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// One server without persistence, which relies on a quarantine after each restart.
pub(crate) fn one_server_that_forgets() -> World {
    World {
        name: "one_server_that_forgets",
        shape: Shape::One,
        settings: |builder| builder.module_args(["max-ttl", "600", "quarantine", "yes"]),
        kinds: &[Kill, Stop, Cut, Slow, HalfOpen],
        promises: Promises { is_durable: false, ..ALL },
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// One server without any setting of the module, which saves a dump when it is stopped. No lease is long.
pub(crate) fn default_settings_on_one_server() -> World {
    World {
        name: "default_settings_on_one_server",
        settings: Builder::save,
        kinds: &[KillPrimary, RestartPrimary, Stop, Cut, Slow, HalfOpen],
        ..one_server_that_forgets()
    }
}

/// The same with a replica, and with long leases. Only the scale of time differs from the default: a quarantine lasts
/// for a second, and not for 30.
pub(crate) fn default_settings_with_long_leases() -> World {
    let second = Duration::from_secs(1);

    World {
        name: "default_settings_with_long_leases",
        settings: |builder| builder.save().module_args(["quarantine-time", "1000"]),
        kinds: &[KillPrimary, RestartPrimary, Promote, Failover, Evict, Cut, Slow, HalfOpen],
        promises: Promises { quarantine_time: second, write_delay: Some(second), ..promotion().promises },
        ..promotion()
    }
}

/// One server that saves dumps, and whose users renew their leases. Only the scale of time differs from the default.
pub(crate) fn default_settings_with_renewed_leases() -> World {
    let usual = default_settings_on_one_server();

    World {
        name: "default_settings_with_renewed_leases",
        settings: |builder| builder.save().module_args(["quarantine-time".to_owned(), SHORT_TTL.to_string()]),
        kinds: &[KillPrimary, KillPrimary, KillPrimary, RestartPrimary, Dump, Dump, Cut, Slow, HalfOpen],
        promises: Promises {
            // A crash can undo the renewal that has shortened a lease.
            transfer_delay: Duration::from_millis(MAX_TTL),
            quarantine_time: Duration::from_millis(SHORT_TTL),
            write_delay: Some(Duration::from_secs(1)),
            recovers_leases: true,
            ..usual.promises
        },
        ..usual
    }
}

/// A primary and two replicas under three Sentinels, without the setting `replicas`. No lease is long. Only the length of a
/// quarantine differs from the default.
pub(crate) fn default_settings_under_sentinel() -> World {
    World {
        name: "default_settings_under_sentinel",
        shape: Shape::Machines,
        settings: |builder| {
            builder.save().module_args(["quarantine-time".to_owned(), QUARANTINE_TIME.to_string()])
        },
        kinds: &[
            IsolateMachine,
            FreezeServer,
            KillServer,
            RestartServer,
            PlainFailover,
            SlowPrimary,
            Cut,
            Slow,
            HalfOpen,
        ],
        has_setting: false,
        ..replicas_promoted_by_hand()
    }
}

/// A primary and a replica that swap roles with FAILOVER.
pub(crate) fn failover() -> World {
    World {
        name: "failover",
        shape: Shape::Replicated,
        settings: |builder| builder,
        kinds: &[Failover, Evict, Cut, Slow, HalfOpen],
        // LOCK.INFO may still go to the old primary.
        promises: Promises { has_current_info: false, transfer_delay: LINGER, ..ALL },
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// A primary that crashes, and a replica that may lag, and so begins a quarantine when it is promoted.
pub(crate) fn promotion() -> World {
    World {
        name: "promotion",
        shape: Shape::Replicated,
        settings: |builder| builder.module_args(["max-ttl", "600", "quarantine", "yes"]),
        kinds: &[Promote, Sentinel, Stop, Evict, Cut, Slow, HalfOpen],
        promises: Promises { is_durable: false, has_current_info: false, transfer_delay: LINGER, ..ALL },
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// A cluster with slot migrations. There is no `Evict` fault, because a node at `maxmemory` refuses migrated keys.
pub(crate) fn cluster() -> World {
    World {
        name: "cluster",
        shape: Shape::Cluster,
        settings: |builder| builder,
        kinds: &[MoveSlot, MoveSlotAtomically, Cut, Slow, HalfOpen],
        promises: Promises { one_counter: false, has_current_info: false, transfer_delay: LINGER, ..ALL },
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// Three independent nodes without persistence, which rely on a quarantine after each restart.
pub(crate) fn majority_that_forgets() -> World {
    World {
        name: "majority_that_forgets",
        shape: Shape::Voting(3),
        settings: |builder| builder.module_args(["max-ttl", "600", "quarantine", "yes"]),
        kinds: &[Kill, Stop, Cut, Slow, HalfOpen, Partition],
        promises: Promises { is_durable: false, has_current_info: false, one_counter: false, ..ALL },
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// Like [`majority_that_forgets`], with five nodes.
pub(crate) fn majority_of_five_that_forgets() -> World {
    World { name: "majority_of_five_that_forgets", shape: Shape::Voting(5), ..majority_that_forgets() }
}

/// Five independent nodes whose wall clocks jump.
pub(crate) fn majority_without_a_common_clock() -> World {
    World {
        name: "majority_without_a_common_clock",
        shape: Shape::Voting(5),
        settings: |builder| builder,
        kinds: &[Stop, Step, Cut, Slow, HalfOpen, Partition],
        promises: Promises { is_durable: false, has_current_info: false, one_counter: false, ..ALL },
        planted: None,
        is_mixed: false,
        has_setting: false,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// One of three servers refuses every request. Nobody may wait in its queue while the other two are free.
pub(crate) fn majority_with_stale_leases() -> World {
    World {
        name: "majority_with_stale_leases",
        shape: Shape::Voting(3),
        kinds: &[StaleLease, Slow],
        ..majority_without_a_common_clock()
    }
}

/// The faults of a group. [`Newcomer`] is first, so that a world can leave it out.
const GROUP_FAULTS: &[Kind] = &[
    Newcomer,
    Crash,
    Freeze,
    PromoteLagging,
    UndoPromotion,
    RestartEmpty,
    RestartFromOldDump,
    Switch,
    Lag,
    Cut,
    Slow,
    HalfOpen,
];

/// A primary and two replicas with the setting `replicas`. An operator promotes replicas without checking their lag.
pub(crate) fn replicas_promoted_by_hand() -> World {
    World {
        name: "replicas_promoted_by_hand",
        shape: Shape::Group { manager: Manager::Person, replicas: 2, skew: 1_500 },
        settings: |builder| builder,
        kinds: GROUP_FAULTS,
        promises: Promises {
            is_durable: false,
            has_current_info: false,
            one_primary: false,
            quarantine_time: Duration::from_millis(QUARANTINE_TIME),
            ..ALL
        },
        planted: None,
        is_mixed: false,
        has_setting: true,
        syncs_long_leases: false,
        reclaims_too_late: false,
    }
}

/// Like [`replicas_promoted_by_hand`], with one replica, which grants alone after its promotion.
pub(crate) fn replicas_only_one() -> World {
    let shape = Shape::Group { manager: Manager::Person, replicas: 1, skew: 1_500 };
    World { name: "replicas_only_one", shape, ..replicas_promoted_by_hand() }
}

/// A primary with one replica, and frequent use of LOCK.SPARE.
pub(crate) fn replicas_only_one_spared() -> World {
    let kinds = &[RestartSpared, PromoteSpared, Switch, Crash, RestartFromOldDump, Lag, Cut, Slow, HalfOpen];
    World { name: "replicas_only_one_spared", kinds, ..replicas_only_one() }
}

/// Four replicas, whose clocks are hours apart.
pub(crate) fn replicas_four_without_a_common_clock() -> World {
    let usual = replicas_promoted_by_hand();

    World {
        name: "replicas_four_without_a_common_clock",
        shape: Shape::Group { manager: Manager::Person, replicas: 4, skew: 7_200_000 },
        promises: Promises { tokens_rise: false, ..usual.promises },
        ..usual
    }
}

/// Two replicas, and a Sentinel that promotes them.
pub(crate) fn replicas_under_sentinel() -> World {
    let shape = Shape::Group { manager: Manager::Sentinel, replicas: 2, skew: 1_500 };

    // The Sentinel could promote a replica that is away in the other group, which the guarantee rules out.
    let kinds = &GROUP_FAULTS[1..];
    World {
        name: "replicas_under_sentinel",
        shape,
        kinds,
        syncs_long_leases: true,
        ..replicas_promoted_by_hand()
    }
}

/// A shard of a cluster, with two replicas. Its nodes compare wall times when they gossip, so their clocks are closer.
pub(crate) fn replicas_in_a_cluster() -> World {
    let shape = Shape::Group { manager: Manager::Cluster, replicas: 2, skew: 200 };
    World { name: "replicas_in_a_cluster", shape, syncs_long_leases: true, ..replicas_promoted_by_hand() }
}

/// Only replicas that are in sync are promoted, so no lease of any length may have a second holder.
pub(crate) fn long_leases_in_a_switch() -> World {
    let usual = replicas_promoted_by_hand();

    World {
        name: "long_leases_in_a_switch",
        kinds: &[PromoteInPartition, PromoteInSync, Cut, Slow, HalfOpen],
        promises: Promises { quarantine_time: Duration::MAX, ..usual.promises },
        syncs_long_leases: true,
        ..usual
    }
}

impl World {
    /// Extends `length` for worlds that need longer runs. A failover and its quarantine take seconds, and so does
    /// detecting a missed hand-off.
    pub(crate) fn stretch(&self, length: Duration) -> Duration {
        if matches!(self.shape, Shape::Machines) {
            8 * length
        } else if matches!(self.shape, Shape::Group { .. })
            || self.kinds.contains(&StaleLease)
            || self.relies_on_lease_file()
        {
            3 * length
        } else {
            length
        }
    }

    /// Whether there are long leases, which no majority confirms.
    pub(crate) fn relies_on_lease_file(&self) -> bool {
        self.promises.write_delay.is_some()
    }

    /// The least time between two crashes or changes of role. The quarantine must end, and new leases must reach the
    /// file, or the next fault has none that it must keep.
    pub(crate) fn calm(&self) -> Duration {
        let Some(delay) = self.promises.write_delay else { return Duration::ZERO };
        let youth = if self.promises.recovers_leases { YOUTH } else { Duration::ZERO };

        self.promises.quarantine_time + youth + 2 * delay
    }

    /// The longest lease of a run. Most groups allow leases that are longer than their `quarantine-time`.
    pub(crate) fn max_ttl(&self, seed: u64) -> u64 {
        match self.shape {
            Shape::Group { .. } if seed.is_multiple_of(5) => QUARANTINE_TIME,
            Shape::Group { .. } => 3 * QUARANTINE_TIME,
            Shape::Machines => QUARANTINE_TIME,
            _ if self.relies_on_lease_file() => 10 * MAX_TTL,
            // On a busy machine, a short lease can expire during acquisition, which would look like a missed hand-off.
            _ if self.kinds.contains(&StaleLease) => 15 * MAX_TTL,
            _ => MAX_TTL,
        }
    }

    /// The module's arguments for the members of a group. Without `quarantine-time`, a quarantine lasts for the short `max-ttl`.
    fn group_arguments(&self, replicas: usize, seed: u64) -> Vec<String> {
        let count = if self.has_setting { replicas } else { 0 };
        let max_ttl = self.max_ttl(seed);

        let mut arguments = format!("replicas {count} max-ttl {max_ttl}");
        if max_ttl > QUARANTINE_TIME {
            arguments = format!("{arguments} quarantine-time {QUARANTINE_TIME}");
        }
        if !self.syncs_long_leases {
            arguments.push_str(" sync-long-leases no");
        }

        arguments.split(' ').map(str::to_owned).collect()
    }

    /// Starts the world's servers, and returns them with their clocks.
    pub(crate) fn start(&self, version: Version, seed: u64) -> (Servers, Vec<Clock>) {
        let settings = |builder| match self.planted {
            Some(fault) => (self.settings)(builder).module(variant(fault)),
            None => (self.settings)(builder),
        };
        // Valkey's active I/O threads spin, so force them on only in worlds with few servers.
        let has_few_servers = matches!(self.shape, Shape::One | Shape::Replicated | Shape::Cluster);
        let settings = |builder: Builder| match version.is_production() && has_few_servers {
            true => settings(builder.io_threads(2)),
            false => settings(builder),
        };
        let clocks: Vec<_> = std::iter::repeat_with(Clock::new).take(self.size()).collect();
        let builder = settings(Server::builder(version));

        let servers = match self.shape {
            Shape::One | Shape::Voting(_) => Servers::Apart(
                self.members(&builder, &clocks, seed).into_iter().map(Builder::start).collect(),
            ),
            Shape::Replicated => {
                let mut members = self.members(&builder, &clocks, seed);
                let primary = members.remove(0).start();
                let replica = members.remove(0).replica_of(&primary).start();
                wait_in_sync(&primary, &replica);
                Servers::Replicated(vec![primary, replica])
            }
            Shape::Group { manager, replicas, skew } => {
                let mut rng = fastrand::Rng::with_seed(seed);
                clocks.iter().for_each(|clock| clock.set(rng.i64(-skew..=skew)));

                // The default user stays on, because `without_link` overwrites and then clears the replicas' credentials.
                let arguments = self.group_arguments(replicas, seed);
                let member = builder.default_user_on().module_args(arguments);

                Servers::Grouped(Group::start(
                    manager,
                    version,
                    self.members(&member, &clocks, seed),
                    &member,
                ))
            }
            Shape::Machines => {
                let members = self.members(&builder, &clocks, seed);
                Servers::Machines(SentinelGroup::start_with(members, clocks.len(), DOWN_AFTER))
            }
            Shape::Cluster => Servers::Clustered(Cluster::start_with(version, clocks.len(), settings)),
        };
        (servers, clocks)
    }

    /// The settings of one server for each clock. In a mixed world, the seed decides which release begins as the primary.
    fn members(&self, builder: &Builder, clocks: &[Clock], seed: u64) -> Vec<Builder> {
        let member = |(clock, number): (&Clock, u64)| {
            let member = builder.clone().clock(clock);
            let is_old = self.is_mixed && number.is_multiple_of(2);

            if is_old { member.module(variant("last_release")) } else { member }
        };

        clocks.iter().zip(seed..).map(member).collect()
    }

    fn size(&self) -> usize {
        match self.shape {
            Shape::One => 1,
            Shape::Replicated => 2,
            Shape::Cluster | Shape::Machines => 3,
            Shape::Voting(size) => size,
            Shape::Group { replicas, .. } => replicas + 1,
        }
    }
}
