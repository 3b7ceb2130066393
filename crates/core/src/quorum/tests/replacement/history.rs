//! One fault of a primary, and what the rest of its group does about it. All times are milliseconds since the start of the history.

use crate::quorum::tests::dice::Dice;

/// The time between two steps of the simulation. It is also the server's tick.
pub(super) const STEP: u64 = 100;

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
}

#[derive(Debug)]
pub(super) struct History {
    pub(super) deployment: Deployment,
    pub(super) quarantine_time: u64,
    pub(super) replicas: usize,
    /// Whether the first replica has hung since before the fault. No failover follows then.
    pub(super) is_replica_off: bool,
    pub(super) fault: Fault,
    pub(super) begin: u64,
    /// For how long the primary is away each time.
    pub(super) length: u64,
    /// The time between two stalls of a series. With one step, they are consecutive turns of the event loop.
    pub(super) breath: u64,
    /// When the first replica is promoted.
    pub(super) promotion: Option<u64>,
    /// How long after that the other replicas follow it.
    pub(super) reconfiguration: u64,
    /// How long after the promotion each Sentinel turns to the successor. The last one leads the failover.
    pub(super) switches: [u64; 3],
    /// How long after a restart the replicas connect again.
    pub(super) reconnection: u64,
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

        let begin = between(dice, 15_000, 25_000);
        let length = match fault {
            Fault::Stalls(2..) => between(dice, 2_000, 6_000),
            Fault::Failover if deployment == Deployment::ByHand || dice.one_in(2) => 0,
            _ if dice.one_in(2) => between(dice, STEP, 20_000),
            _ => between(dice, STEP, 45_000),
        };

        let switch = between(dice, STEP, 1_200);
        let mut history = Self {
            deployment,
            quarantine_time: dice.pick(&[15_000, 30_000, 60_000]),
            replicas: 1 + dice.below(3),
            is_replica_off: fault == Fault::Stalls(1) && dice.one_in(4),
            fault,
            begin,
            length,
            breath: dice.pick(&[STEP, 3 * STEP, 3 * STEP, 5_000]),
            promotion: None,
            reconfiguration: between(dice, STEP, 15_000),
            switches: [switch + between(dice, 0, 300), switch, between(dice, switch, 15_000)],
            reconnection: between(dice, STEP, 3_000),
        };

        history.promotion = history.draw_promotion(dice);
        history
    }

    fn draw_promotion(&self, dice: &mut Dice) -> Option<u64> {
        if self.fault == Fault::Failover {
            return Some(between(dice, self.begin - 3_000, self.begin + 5_000));
        }

        // The voters complete a failover that they have begun, even if the primary returns.
        let promotion = self.begin + between(dice, 5_000, 35_000);
        let can_fail_over = self.deployment != Deployment::ByHand && !self.is_replica_off;

        (can_fail_over && promotion <= self.end() + 1_500).then_some(promotion)
    }

    /// When the fault is over.
    pub(super) fn end(&self) -> u64 {
        let count = if let Fault::Stalls(count) = self.fault { count } else { 1 };

        self.begin + count * (self.length + self.breath) - self.breath
    }

    fn is_away(&self, time: u64) -> bool {
        let period = self.length + self.breath;

        (self.begin..self.end()).contains(&time) && (time - self.begin) % period < self.length
    }

    /// Whether a Sentinel's ping can wait for 5 seconds, the shortest `down-after-milliseconds`. It can wait for two turns.
    pub(super) fn may_seem_down(&self) -> bool {
        let has_consecutive_turns = matches!(self.fault, Fault::Stalls(2..)) && self.breath == STEP;
        let turns = if has_consecutive_turns { 2 } else { 1 };

        self.deployment == Deployment::Sentinel && turns * (self.length + STEP) > 5_000
    }

    pub(super) fn is_running(&self, time: u64) -> bool {
        self.fault == Fault::Partition || !self.is_away(time)
    }

    pub(super) fn is_partitioned(&self, time: u64) -> bool {
        self.fault == Fault::Partition && self.is_away(time)
    }

    /// Whether the replicas' links are closed, because the primary's process has ended.
    pub(super) fn are_links_closed(&self, time: u64) -> bool {
        self.fault == Fault::Crash && (self.begin..self.end() + self.reconnection).contains(&time)
    }

    /// Whether the promotion was at least `delay` before this time.
    pub(super) fn is_promoted_for(&self, delay: u64, time: u64) -> bool {
        self.promotion.is_some_and(|promotion| promotion + delay <= time)
    }

    /// The shortest TTL that is safe for a holder which moves to the successor.
    ///
    /// Its lease at the old primary must not end before that refuses to grant or was demoted. That takes over ten seconds after a
    /// promotion by hand, and while the primary has stalls that are each too short to cause doubt.
    pub(super) fn shortest_ttl(&self) -> u64 {
        let is_noticed_late = match self.fault {
            Fault::Failover => self.deployment == Deployment::ByHand || self.length > 0,
            Fault::Stalls(count) => count > 1 && self.length <= 5_000,
            Fault::Partition | Fault::Crash => false,
        };

        if is_noticed_late { 30_000 } else { 5_000 }
    }
}

/// The time of a step in this range.
pub(super) fn between(dice: &mut Dice, first: u64, last: u64) -> u64 {
    first + STEP * dice.below(((last - first) / STEP + 1) as usize) as u64
}
