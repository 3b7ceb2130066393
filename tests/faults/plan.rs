//! The schedule of faults. It is generated from a seed, so that a run can be repeated.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

/// A kind of fault in a server, its disk, its clock or its network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SIGKILL, and a restart from the data on disk.
    Kill,
    /// Like `Kill`, but the AOF loses what was not synced.
    PowerLoss,
    /// The AOF can't grow, so the server exits. It restarts with free disk space.
    FullDisk,
    /// BGSAVE fails, so the server refuses writes.
    FailedSave,
    /// BGSAVE succeeds, so a crash leaves a dump with leases that may have ended since.
    Dump,
    /// SIGSTOP, and later SIGCONT.
    Stop,
    /// The server reaches `maxmemory`, and evicts keys.
    Evict,
    /// The server's wall clock jumps.
    Clock,
    /// The server's proxy closes all connections.
    Cut,
    /// The server's proxy adds latency.
    Slow,
    /// The server's proxy drops replies, and then closes all connections.
    HalfOpen,
    /// Clients that connect through the proxies can reach only one server.
    Partition,
    /// The first node of a majority has leases that no other node has, until the end of the run.
    StaleLease,
    /// The primary is killed, and restarts as the primary from what its last clean stop has left.
    KillPrimary,
    /// The primary gets SIGTERM, and restarts as the primary.
    RestartPrimary,
    /// The primary is killed and its replica promoted.
    Promote,
    /// The primary is killed, and a Sentinel promotes its replica.
    Sentinel,
    /// The primary and its replica swap roles with FAILOVER.
    Failover,
    /// The slot of a key moves to another node.
    MoveSlot,
    /// An atomic slot migration, on servers that support it.
    MoveSlotAtomically,
    /// A replica of a group loses its replication link for a while.
    Lag,
    /// The primary of a group is killed, and comes back empty when it has been replaced.
    Crash,
    /// The primary of a group is paused until it has been replaced, and then resumes.
    Freeze,
    /// A replica that lacks the last grants is promoted, while the old primary keeps running.
    PromoteLagging,
    /// A replica that is in sync is promoted, and the others follow it a moment later, as in SENTINEL FAILOVER.
    PromoteInSync,
    /// The primary loses its replicas for seconds. One is promoted, and the others return to the old primary for a moment.
    PromoteInPartition,
    /// A replica is promoted, and then has to follow its old primary again.
    UndoPromotion,
    /// A member of a group restarts immediately, without data.
    RestartEmpty,
    /// A member of a group restarts from an RDB file that lacks the last grants.
    RestartFromOldDump,
    /// A manual failover: FAILOVER, SENTINEL FAILOVER or CLUSTER FAILOVER.
    Switch,
    /// A replica is replaced by one that has another group's state. The primary may crash before that one has synced.
    Newcomer,
    /// The only replica restarts after LOCK.SPARE.
    RestartSpared,
    /// The only replica is promoted after a LOCK.SPARE that it may have missed. The old primary keeps running.
    PromoteSpared,
    /// A machine with a server and a Sentinel is silently cut off from the others. Clients still reach it.
    IsolateMachine,
    /// A server under Sentinel is paused for seconds.
    FreezeServer,
    /// A server under Sentinel is killed, and restarts seconds later.
    KillServer,
    /// The same with SIGTERM.
    RestartServer,
    /// SENTINEL FAILOVER, of which the old primary learns nothing for ten seconds.
    PlainFailover,
    /// The primary under Sentinel runs slow commands for seconds.
    SlowPrimary,
}

impl Kind {
    /// Whether the fault is on a second schedule, which runs concurrently with crashes and role changes.
    pub(crate) fn is_small(self) -> bool {
        matches!(
            self,
            Kind::Dump | Kind::Evict | Kind::Cut | Kind::Slow | Kind::HalfOpen | Kind::Partition | Kind::Lag
        )
    }
}

/// A scheduled fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
    pub(crate) kind: Kind,
    /// The seed for this fault's random choices, such as its target.
    pub(crate) seed: u64,
}

impl Fault {
    /// Returns a random number below `count`. The same fault always gives the same number for the same choice.
    pub(crate) fn pick(&self, choice: Choice, count: usize) -> usize {
        Rng::with_seed(self.seed ^ choice.stream()).usize(..count)
    }

    /// Returns `true` for about `times` in `total` faults.
    pub(crate) fn chance(&self, choice: Choice, times: usize, total: usize) -> bool {
        self.pick(choice, total) >= total - times
    }
}

/// A random choice within a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Choice {
    Server,
    FreeDiskSpace,
    EvictionPolicy,
    ClockStepMagnitude,
    ClockStepFactor,
    ClockStepDirection,
    MigratedKey,
    MigrationTarget,
    Replica,
    RestartedMember,
    LaggingReplicas,
    ReplicasFollowEarly,
    NewcomerSyncsLate,
    PrimaryCrashes,
    AwaitsRecovery,
    HitsPrimary,
    OutlastsFailover,
    SlowCommands,
}

impl Choice {
    /// Choices of the same fault need different streams to be independent. To change a number changes what the fixed
    /// seeds of the worlds do.
    fn stream(self) -> u64 {
        match self {
            Self::Server => 0,
            Self::FreeDiskSpace
            | Self::EvictionPolicy
            | Self::ClockStepMagnitude
            | Self::MigratedKey
            | Self::Replica
            | Self::HitsPrimary => 1,
            Self::ClockStepFactor
            | Self::MigrationTarget
            | Self::RestartedMember
            | Self::OutlastsFailover => 2,
            Self::ClockStepDirection
            | Self::LaggingReplicas
            | Self::NewcomerSyncsLate
            | Self::SlowCommands => 3,
            Self::ReplicasFollowEarly | Self::PrimaryCrashes => 4,
            Self::AwaitsRecovery => 5,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {:?} for {:?}", self.kind, self.at, self.lasts)
    }
}

/// Generates the faults of a run, sorted by start time.
pub(crate) fn draw(seed: u64, kinds: &[Kind], length: Duration) -> Vec<Fault> {
    let mut plan = Vec::new();
    for small in [false, true] {
        // Each schedule has its own generator, so a longer run begins with the same faults as a shorter one.
        let mut rng = Rng::with_seed(2 * seed + u64::from(small));
        let kinds: Vec<_> = kinds.iter().filter(|kind| kind.is_small() == small).collect();
        let mut at = Duration::from_millis(rng.u64(300..900));
        while let Some(kind) = rng.choice(&kinds).filter(|_| at < length) {
            let lasts = Duration::from_millis(rng.u64(10..1_200));
            plan.push(Fault { at, lasts, kind: **kind, seed: rng.u64(..) });
            at += lasts + Duration::from_millis(rng.u64(100..900));
        }
    }
    plan.sort_by_key(|fault| fault.at);
    plan
}
