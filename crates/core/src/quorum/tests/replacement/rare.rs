//! Histories with the events that [`History::draw`] leaves out. Each function changes a usual history under Sentinel.

use super::history::{Circumstances, Deployment, Fault, History, STEP, between};
use crate::quorum::tests::dice::Dice;
use crate::time::Span;
use crate::time::shorthand::{ms, secs};

const EVENTS: [fn(History, &mut Dice) -> History; 11] = [
    long_partition,
    excused_partition,
    late_sentinels_after_a_crash,
    full_sync_after_a_crash,
    fault_while_a_replica_hangs,
    slow_commands_after_a_stall,
    failover_in_two_long_stalls,
    stall_without_replicas,
    replica_leaves,
    previous_primary_leaves,
    machine_down,
];

pub(super) fn draw(dice: &mut Dice) -> History {
    let usual = History {
        deployment: Deployment::Sentinel,
        is_replica_off: false,
        length: between(dice, STEP, secs(45)),
        promotion: None,
        ..History::draw(dice)
    };
    let event = dice.pick(&EVENTS);

    event(usual, dice)
}

/// The partition lasts until the server has closed its silent connections.
fn long_partition(usual: History, dice: &mut Dice) -> History {
    let mut history = History {
        deployment: with_voters(dice),
        fault: Fault::Partition,
        length: between(dice, secs(60), secs(120)),
        circumstances: late_sentinels(dice),
        ..usual
    };

    history.promotion = history.draw_promotion(dice).filter(|_| !dice.one_in(4));
    history
}

/// No failover follows the partition, and an administrator tells the primary so.
fn excused_partition(usual: History, dice: &mut Dice) -> History {
    let resumption = Some(usual.begin + between(dice, secs(6), secs(20)));

    History {
        deployment: with_voters(dice),
        fault: Fault::Partition,
        length: between(dice, secs(20), secs(45)),
        circumstances: Circumstances { resumption, ..Circumstances::default() },
        ..usual
    }
}

fn late_sentinels_after_a_crash(usual: History, dice: &mut Dice) -> History {
    let mut history = History { fault: Fault::Crash, circumstances: late_sentinels(dice), ..usual };

    history.promotion = history.draw_promotion(dice);
    history
}

fn full_sync_after_a_crash(usual: History, dice: &mut Dice) -> History {
    let full_sync = between(dice, STEP, secs(30));

    History {
        fault: Fault::Crash,
        circumstances: Circumstances { full_sync, ..Circumstances::default() },
        ..usual
    }
}

/// Only the voters can end the refusal then.
fn fault_while_a_replica_hangs(usual: History, dice: &mut Dice) -> History {
    History {
        deployment: with_voters(dice),
        is_replica_off: true,
        fault: dice.pick(&[Fault::Partition, Fault::Crash]),
        ..usual
    }
}

/// After each slow command, the voters seem silent.
fn slow_commands_after_a_stall(usual: History, dice: &mut Dice) -> History {
    History {
        deployment: with_voters(dice),
        is_replica_off: true,
        fault: Fault::Stalls(1),
        circumstances: Circumstances { has_slow_commands: true, ..Circumstances::default() },
        ..usual
    }
}

/// The replicas answer between the stalls, and the primary reads that only after the second one.
fn failover_in_two_long_stalls(usual: History, dice: &mut Dice) -> History {
    let mut history = History {
        deployment: with_voters(dice),
        fault: Fault::Stalls(2),
        length: between(dice, secs(6), secs(30)),
        breath: dice.pick(&[STEP, STEP.times(2)]),
        ..usual
    };

    history.promotion = Some(between(dice, history.begin + secs(5), history.end()));
    history
}

fn stall_without_replicas(usual: History, _: &mut Dice) -> History {
    History { replicas: 0, fault: Fault::Stalls(1), ..usual }
}

fn replica_leaves(usual: History, dice: &mut Dice) -> History {
    History { fault: dice.pick(&[Fault::ReplicaLeaves, Fault::ScaleIn]), length: Span::ZERO, ..usual }
}

/// After a switch by the stop hook, the previous primary follows for a moment. The Sentinels' connections are still young then.
fn previous_primary_leaves(usual: History, dice: &mut Dice) -> History {
    History {
        fault: Fault::ReplicaLeaves,
        begin: between(dice, ms(600), secs(3)),
        length: Span::ZERO,
        circumstances: Circumstances { is_newly_promoted: true, ..Circumstances::default() },
        ..usual
    }
}

/// The primary needs a second replica to tell this fault from a partition.
fn machine_down(usual: History, _: &mut Dice) -> History {
    History { replicas: usual.replicas.max(2), fault: Fault::MachineDown, ..usual }
}

fn with_voters(dice: &mut Dice) -> Deployment {
    dice.pick(&[Deployment::Sentinel, Deployment::Cluster])
}

/// A Sentinel tries to connect once a second. A test in `mod.rs` shows what a much longer delay can do.
fn late_sentinels(dice: &mut Dice) -> Circumstances {
    Circumstances { sentinel_delay: between(dice, STEP, secs(2)), ..Circumstances::default() }
}
