//! Which faults happen when: drawn from a seed, so that a run can be made again.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

/// What is done to a node, its disk, its clock or its links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SIGKILL, and a new start with what its files hold.
    Kill,
    /// SIGKILL, and what was not synced is gone from its append-only file.
    PowerLoss,
    /// Its append-only file can't grow any more; the server ends, and starts again when there is room.
    FullDisk,
    /// It can't save, so it refuses writes.
    FailedSave,
    /// SIGSTOP, and later SIGCONT.
    Stop,
    /// Its memory is full, and it evicts what it can.
    Evict,
    /// Its wall clock is stepped.
    Clock,
    /// Its links are cut.
    Cut,
    /// Its links are slow.
    Slow,
    /// What it answers is lost, and then its links are cut.
    HalfOpen,
    /// Who depends on the links reaches one server only.
    Partition,
    /// The first node of a majority has leases that no other node has, until the end of the run.
    StaleLease,
    /// The primary is killed and its replica promoted.
    Promote,
    /// The primary is killed, and a Sentinel promotes its replica.
    Sentinel,
    /// The primary and its replica change places in order.
    Failover,
    /// The slot of a key moves to another node.
    MoveSlot,
    /// The same in one step, on servers that can do that.
    MoveSlotAtomically,
    /// A replica of a group loses its link for a while.
    Lag,
    /// The primary of a group is killed, and comes back empty when it has been replaced.
    Crash,
    /// The primary of a group stands still until it has been replaced, and then goes on.
    Freeze,
    /// A replica that lacks the last grants is promoted, while the primary goes on.
    PromoteLagging,
    /// A replica that is in sync is promoted, and the others follow it a moment later, as in SENTINEL FAILOVER.
    PromoteInSync,
    /// The primary loses its replicas for seconds. One is promoted, and the others return to the old primary for a moment.
    PromoteInPartition,
    /// A replica is promoted, and then has to follow its old primary again.
    UndoPromotion,
    /// A member of a group starts again at once, without data.
    RestartEmpty,
    /// A member of a group starts again from a dump that lacks the last grants.
    RestartFromOldDump,
    /// The planned failover that the group's manager offers.
    Switch,
    /// A replica is replaced by one that has another group's state. The primary may crash before that one has synced.
    Newcomer,
    /// The only replica restarts after LOCK.SPARE.
    RestartSpared,
    /// The only replica is promoted after LOCK.SPARE, of which it may not have heard. The primary goes on.
    PromoteSpared,
}

impl Kind {
    /// Whether it happens beside those that end servers or change their places.
    pub(crate) fn is_small(self) -> bool {
        matches!(self, Kind::Evict | Kind::Cut | Kind::Slow | Kind::HalfOpen | Kind::Partition | Kind::Lag)
    }
}

/// One fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
    pub(crate) kind: Kind,
    /// Decides which node, and the rest.
    pub(crate) dice: u64,
}

impl Fault {
    /// One of `count` choices; each question has its own number.
    pub(crate) fn pick(&self, question: u64, count: usize) -> usize {
        Rng::with_seed(self.dice ^ question).usize(..count)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {:?} for {:?}", self.kind, self.at, self.lasts)
    }
}

/// Draws the faults of a run, in their order.
pub(crate) fn draw(seed: u64, kinds: &[Kind], length: Duration) -> Vec<Fault> {
    let mut plan = Vec::new();
    for small in [false, true] {
        // A longer run begins with the faults of a shorter one.
        let mut rng = Rng::with_seed(2 * seed + u64::from(small));
        let kinds: Vec<_> = kinds.iter().filter(|kind| kind.is_small() == small).collect();
        let mut at = Duration::from_millis(rng.u64(300..900));
        while let Some(kind) = rng.choice(&kinds).filter(|_| at < length) {
            let lasts = Duration::from_millis(rng.u64(10..1_200));
            plan.push(Fault { at, lasts, kind: **kind, dice: rng.u64(..) });
            at += lasts + Duration::from_millis(rng.u64(100..900));
        }
    }
    plan.sort_by_key(|fault| fault.at);
    plan
}
