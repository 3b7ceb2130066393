//! One fault of a primary, and what the rest of its group does about it.

use crate::quorum::tests::dice::Dice;
use crate::quorum::tests::group::TrueTime;
use crate::time::Span;
use crate::time::shorthand::{ms, secs};

/// The time between two steps of the simulation. It is also the server's tick.
pub(super) const STEP: Span = Span::from_millis(100);

/// Who replaces a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deployment {
    Sentinel,
    Cluster,
    ByHand,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The process stands still so many times.
    Stalls(u64),
    /// The primary's machine is cut off from all others.
    Partition,
    /// The process ends, and starts again with all its leases.
    Crash,
    /// An operator has a replica promoted. The primary may stall around that time.
    Failover,
    /// The first replica closes its link for good.
    ReplicaLeaves,
    /// An operator removes the first replica, and sends SENTINEL RESET to each Sentinel.
    ScaleIn,
    /// The first replica's machine is gone. All Sentinels hang for a while, since they wait for its name.
    MachineDown,
}

/// What else happens around the fault. The default is nothing, and `rare.rs` draws the other values.
#[derive(Debug, Default)]
pub(super) struct Circumstances {
    /// Whether the primary was itself promoted at the start of the history.
    pub(super) is_newly_promoted: bool,
    /// How long after the fault the Sentinels open a closed connection again.
    pub(super) sentinel_delay: Span,
    /// For how long the replicas are in a full sync after a restart.
    pub(super) full_sync: Span,
    /// Whether a slow command, which is too short for a stall, recurs after the fault.
    pub(super) has_slow_commands: bool,
    /// When an administrator says that the primary was not replaced.
    pub(super) resumption: Option<TrueTime>,
}

#[derive(Debug)]
pub(super) struct History {
    pub(super) deployment: Deployment,
    pub(super) quarantine_time: Span,
    pub(super) replicas: usize,
    /// Whether the first replica has hung since before the fault. No failover follows then.
    pub(super) is_replica_off: bool,
    pub(super) fault: Fault,
    pub(super) begin: TrueTime,
    /// For how long the primary is away each time, or the Sentinels hang.
    pub(super) length: Span,
    /// The time between two stalls of a series. With one step, they are consecutive turns of the event loop.
    pub(super) breath: Span,
    /// When the first replica is promoted.
    pub(super) promotion: Option<TrueTime>,
    /// How long after that the other replicas follow it.
    pub(super) reconfiguration: Span,
    /// How long after the promotion each Sentinel turns to the successor. The last one leads the failover. In a scale-in, these
    /// are the delays of the resets.
    pub(super) switches: [Span; 3],
    /// How long after a restart the replicas connect again.
    pub(super) reconnection: Span,
    pub(super) circumstances: Circumstances,
}

impl History {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        let deployment = dice.pick(&[Deployment::Sentinel, Deployment::Cluster, Deployment::ByHand]);
        let stalls = Fault::Stalls(dice.pick(&[1, 1, 1, 2, 5, 10]));
        let fault = match deployment {
            Deployment::Sentinel => dice.pick(&[stalls, Fault::Partition, Fault::Crash, Fault::Failover]),
            Deployment::Cluster => dice.pick(&[stalls, Fault::Partition, Fault::Crash]),
            Deployment::ByHand => dice.pick(&[stalls, Fault::Failover]),
        };

        let begin = between(dice, secs(15), secs(25));
        let length = match fault {
            Fault::Stalls(2..) => between(dice, secs(2), secs(6)),
            Fault::Failover if deployment == Deployment::ByHand || dice.one_in(2) => Span::ZERO,
            _ if dice.one_in(2) => between(dice, STEP, secs(20)),
            _ => between(dice, STEP, secs(45)),
        };

        let switch = between(dice, STEP, ms(1_200));
        let mut history = Self {
            deployment,
            quarantine_time: dice.pick(&[secs(15), secs(30), secs(60)]),
            replicas: 1 + dice.below(3),
            is_replica_off: fault == Fault::Stalls(1) && dice.one_in(4),
            fault,
            begin,
            length,
            breath: dice.pick(&[STEP, STEP.times(3), STEP.times(3), secs(5)]),
            promotion: None,
            reconfiguration: between(dice, STEP, secs(15)),
            switches: [switch + between(dice, Span::ZERO, ms(300)), switch, between(dice, switch, secs(15))],
            reconnection: between(dice, STEP, secs(3)),
            circumstances: Circumstances::default(),
        };

        history.promotion = history.draw_promotion(dice);
        history
    }

    pub(super) fn draw_promotion(&self, dice: &mut Dice) -> Option<TrueTime> {
        if self.fault == Fault::Failover {
            return Some(between(dice, self.begin - secs(3), self.begin + secs(5)));
        }

        // The voters complete a failover that they have begun, even if the primary returns.
        let promotion = self.begin + between(dice, secs(5), secs(35));
        let can_fail_over = self.deployment != Deployment::ByHand && !self.is_replica_off;

        (can_fail_over && promotion <= self.end() + ms(1_500)).then_some(promotion)
    }

    /// When the fault is over.
    pub(super) fn end(&self) -> TrueTime {
        let count = if let Fault::Stalls(count) = self.fault { count } else { 1 };

        self.begin + (self.length + self.breath).times(count) - self.breath
    }

    fn is_away(&self, time: TrueTime) -> bool {
        let period = (self.length + self.breath).as_millis();

        (self.begin..self.end()).contains(&time) && ms((time - self.begin).as_millis() % period) < self.length
    }

    /// Whether a Sentinel's ping can wait for 5 seconds, the shortest `down-after-milliseconds`. It can wait for two turns.
    pub(super) fn may_seem_down(&self) -> bool {
        let has_consecutive_turns = matches!(self.fault, Fault::Stalls(2..)) && self.breath == STEP;
        let turns = if has_consecutive_turns { 2 } else { 1 };

        self.deployment == Deployment::Sentinel && (self.length + STEP).times(turns) > secs(5)
    }

    pub(super) fn is_running(&self, time: TrueTime) -> bool {
        match self.fault {
            Fault::Stalls(_) | Fault::Crash | Fault::Failover => {
                !self.is_away(time) && !self.is_in_slow_command(time)
            }
            Fault::Partition | Fault::ReplicaLeaves | Fault::ScaleIn | Fault::MachineDown => true,
        }
    }

    /// A slow command takes the last four seconds of every ten.
    fn is_in_slow_command(&self, time: TrueTime) -> bool {
        let phase = ms(time.saturating_sub(self.end()).as_millis() % 10_000);

        self.circumstances.has_slow_commands && phase >= secs(6)
    }

    /// Whether the first replica hangs, with its link open.
    pub(super) fn is_first_replica_hanging(&self, time: TrueTime) -> bool {
        (self.is_replica_off && time >= secs(5)) || (self.fault == Fault::MachineDown && time >= self.begin)
    }

    /// Whether the first replica has closed its link without a promotion.
    pub(super) fn has_first_replica_left(&self, time: TrueTime) -> bool {
        matches!(self.fault, Fault::ReplicaLeaves | Fault::ScaleIn) && time >= self.begin
    }

    /// Whether the replicas that are connected are in a full sync.
    pub(super) fn are_replicas_syncing(&self, time: TrueTime) -> bool {
        let start = self.end() + self.reconnection;

        (start..start + self.circumstances.full_sync).contains(&time)
    }

    pub(super) fn do_sentinels_hang(&self, time: TrueTime) -> bool {
        self.fault == Fault::MachineDown && self.is_away(time)
    }

    /// Whether a Sentinel opens a connection now if it has none.
    pub(super) fn can_sentinels_connect(&self, time: TrueTime) -> bool {
        !(self.end()..self.end() + self.circumstances.sentinel_delay).contains(&time)
    }

    /// Whether this Sentinel gets SENTINEL RESET now.
    pub(super) fn is_sentinel_reset(&self, index: usize, time: TrueTime) -> bool {
        self.fault == Fault::ScaleIn && time == self.begin + self.switches[index]
    }

    pub(super) fn is_partitioned(&self, time: TrueTime) -> bool {
        self.fault == Fault::Partition && self.is_away(time)
    }

    /// Whether the replicas' links are closed, because the primary's process has ended.
    pub(super) fn are_links_closed(&self, time: TrueTime) -> bool {
        self.fault == Fault::Crash && (self.begin..self.end() + self.reconnection).contains(&time)
    }

    /// Whether the promotion was at least `delay` before this time.
    pub(super) fn is_promoted_for(&self, delay: Span, time: TrueTime) -> bool {
        self.promotion.is_some_and(|promotion| promotion + delay <= time)
    }

    /// The shortest TTL that is safe for a holder which moves to the successor.
    ///
    /// Its lease at the old primary must not end before that refuses to grant or was demoted. That takes over ten seconds after a
    /// promotion by hand, and while the primary has stalls that are each too short to cause doubt.
    pub(super) fn shortest_ttl(&self) -> Span {
        let is_noticed_late = match self.fault {
            Fault::Failover => self.deployment == Deployment::ByHand || self.length > Span::ZERO,
            Fault::Stalls(count) => count > 1 && self.length <= secs(5),
            Fault::Partition | Fault::Crash | Fault::ReplicaLeaves | Fault::ScaleIn | Fault::MachineDown => {
                false
            }
        };

        if is_noticed_late { secs(30) } else { secs(5) }
    }
}

/// The time of a step in this range.
pub(super) fn between(dice: &mut Dice, first: Span, last: Span) -> Span {
    let steps = (last - first).as_millis() / STEP.as_millis() + 1;

    first + STEP.times(dice.below(steps as usize) as u64)
}
