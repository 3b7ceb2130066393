//! Without the setting `replicas`: a single fault gives no two holders, and a false alarm costs no holder its lock.
//!
//! The old primary has the real [`Contact`](crate::quorum::Contact), and its successor the real [`Quorum`]. The voters, the
//! replication and the locks are models. The histories stay within the assumptions that ARCHITECTURE.md lists.
//!
//! `history.rs` draws the usual faults, and `rare.rs` adds the events for which `Contact` has a clause of its own.

mod history;
mod locks;
mod old_primary;
mod rare;

use super::dice::Dice;
use super::group::TrueTime;
use crate::quorum::{QuarantineMode, Quorum, Settings};
use crate::time::shorthand::{ms, secs};
use crate::time::{Moment, Span};
use core::ops::Range;
use history::{Circumstances, Deployment, Fault, History, STEP, between};
use locks::{Habit, Lock, Promises, Servers};
use old_primary::{OldPrimary, clock};
use std::string::String;
use std::vec::Vec;
use std::{format, vec};

/// A bug that the simulation must find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// The successor's quarantine ends five seconds early.
    ShorterMargin,
    /// A refusing primary renews every lease.
    RenewsOn,
    /// A refusing primary renews none.
    RenewsNothing,
    /// A primary grants only every other second.
    PausesNeedlessly,
}

/// Returns what went wrong in the first bad history.
fn search(draw: fn(&mut Dice) -> History, bug: Option<Bug>) -> Result<(), String> {
    (0..super::walks()).try_for_each(|seed| {
        let mut dice = Dice::new(seed);
        let history = draw(&mut dice);
        let locks = draw_locks(&history, &mut dice);

        run(&history, locks, bug).map_err(|finding| format!("{finding}, with seed {seed}: {history:?}"))
    })
}

fn draw_locks(history: &History, dice: &mut Dice) -> Vec<Lock> {
    let longest = history.quarantine_time;
    let mut locks = vec![Lock::new(Habit::Stays, longest, TrueTime::ZERO)];

    for ttl in [longest, longest / 2, longest / 3] {
        locks.push(Lock::new(Habit::Stays, ttl, between(dice, STEP, ttl)));

        if ttl >= history.shortest_ttl() {
            locks.push(Lock::new(Habit::FollowsVoters, ttl, between(dice, STEP, ttl)));
            locks.push(Lock::new(Habit::MovesWhenRefused, ttl, between(dice, STEP, ttl)));
        }
    }

    locks
}

fn run(history: &History, mut locks: Vec<Lock>, bug: Option<Bug>) -> Result<(), String> {
    let mut old = OldPrimary::new(history);
    let quarantine_end = history.promotion.map(|promotion| quarantine_end(history, promotion, bug));
    let end = history.end() + history.quarantine_time.times(2) + secs(30);

    for time in (0..).map(|step| STEP.times(step)).take_while(|time| *time < end) {
        let is_promoted = history.is_promoted_for(Span::ZERO, time);
        let servers = Servers {
            old: old.is_serving(time).then(|| promises(old.renewal_limit(time), bug, time)),
            successor: quarantine_end
                .filter(|_| is_promoted)
                .map(|end| Promises { grants: end <= clock(time), longest_renewal: Span::MAX }),
            is_replicating: !is_promoted && !history.is_partitioned(time) && !history.are_links_closed(time),
            is_partitioned: history.is_partitioned(time),
            is_demoted: old.is_demoted(time),
            do_voters_name_successor: history.is_promoted_for(history.switches[1], time),
        };

        for lock in &mut locks {
            if lock.step(&servers, time) {
                return Err(format!("two holders at {time:?} of {lock:?}"));
            }
        }

        let is_refused = servers.old.is_some_and(|old| old.longest_renewal < history.quarantine_time);
        if is_refused && must_renew(history, time) {
            return Err(format!("a refused renewal at {time:?}"));
        }

        if old.is_serving(time)
            && old.renewal_limit(time) != Some(Span::ZERO)
            && must_send_holders_away(history, time)
        {
            return Err(format!("a renewal that keeps its holder from moving at {time:?}"));
        }
        if servers.old.is_some_and(|old| !old.grants) && must_grant(history, time) {
            return Err(format!("a refused grant at {time:?}"));
        }

        old.step(time);
    }

    match history.promotion.is_none() && old.renewal_limit(end).is_some() {
        true => Err("a refusal without an end".into()),
        false => Ok(()),
    }
}

/// A stall without a failover may refuse no renewal for 20 seconds, less the time of two surveys. A series of short
/// stalls may refuse none, and neither may a fault of a replica.
fn must_renew(history: &History, time: TrueTime) -> bool {
    match history.fault {
        _ if history.promotion.is_some() => false,
        Fault::Stalls(1) => time <= history.begin + secs(19),
        Fault::Stalls(_) | Fault::ReplicaLeaves | Fault::ScaleIn | Fault::MachineDown => true,
        Fault::Partition | Fault::Crash | Fault::Failover => false,
    }
}

/// A primary that has seen a partition, or a replica that has left during a stall, must renew nothing. Otherwise a holder would
/// move only when its lease has expired at the successor.
fn must_send_holders_away(history: &History, time: TrueTime) -> bool {
    let Some(promotion) = history.promotion else { return false };

    match history.fault {
        Fault::Partition => history.is_partitioned(time) && time >= history.begin + secs(6),
        Fault::Stalls(1) => promotion < history.end() && time >= history.end() + STEP.times(2),
        _ => false,
    }
}

/// Without a failover, the primary may refuse grants only in its [`allowed_pause`].
fn must_grant(history: &History, time: TrueTime) -> bool {
    history.promotion.is_none() && !allowed_pause(history).is_some_and(|pause| pause.contains(&time))
}

/// When a primary that was not replaced may refuse grants; `None` if the fault gives it no reason.
fn allowed_pause(history: &History) -> Option<Range<TrueTime>> {
    let circumstances = &history.circumstances;

    // The replicas end a refusal at once. The voters need 12 seconds in which they are heard.
    let after_fault = match history.fault {
        _ if history.replicas == 0 => return None,
        Fault::ReplicaLeaves | Fault::MachineDown => return None,
        Fault::Stalls(_) if history.length <= ms(4_500) => return None,
        Fault::Crash if history.deployment == Deployment::Cluster => secs(1),
        _ if circumstances.has_slow_commands => secs(25),
        _ if history.is_replica_off => secs(14),
        Fault::ScaleIn => secs(15),
        Fault::Crash => history.reconnection + secs(1),
        Fault::Stalls(_) | Fault::Partition | Fault::Failover => secs(1),
    };

    let end = circumstances.resumption.map_or(history.end() + after_fault, |resumption| resumption + STEP);
    Some(history.begin..end)
}

fn promises(renewal_limit: Option<Span>, bug: Option<Bug>, time: TrueTime) -> Promises {
    let longest_renewal = match (renewal_limit, bug) {
        (None, _) | (_, Some(Bug::RenewsOn)) => Span::MAX,
        (Some(_), Some(Bug::RenewsNothing)) => Span::ZERO,
        (Some(limit), _) => limit,
    };

    let is_pausing = bug == Some(Bug::PausesNeedlessly) && time.as_millis() % 2_000 >= 1_000;

    Promises { grants: renewal_limit.is_none() && !is_pausing, longest_renewal }
}

/// When the successor begins to grant.
fn quarantine_end(history: &History, promotion: TrueTime, bug: Option<Bug>) -> Moment {
    let settings = Settings { replicas: 0, max_ttl: secs(86_400), quarantine_time: history.quarantine_time };
    let mut successor = Quorum::<()>::new(settings, false);

    successor.configure(settings, QuarantineMode::Auto, clock(TrueTime::ZERO));
    successor.linked(clock(TrueTime::ZERO));
    successor.set_primary_may_run(!history.are_links_closed(promotion));
    successor.promoted(clock(promotion), false);

    let end = successor.quarantine_end().expect("a promotion begins a quarantine");
    let has_margin = end > clock(promotion + history.quarantine_time);

    if bug == Some(Bug::ShorterMargin) && has_margin { end.minus(secs(5)) } else { end }
}

#[test]
fn a_single_fault_gives_no_two_holders_and_a_stall_costs_no_renewal() {
    assert_eq!(search(History::draw, None), Ok(()));
}

#[test]
fn a_rare_event_gives_no_two_holders_and_no_needless_refusal() {
    assert_eq!(search(rare::draw, None), Ok(()));
}

/// The rule assumes that the Sentinels can reach the old primary within three seconds of a promotion. Here the replicas return to
/// a restarted primary just before one of them is promoted. If no Sentinel connects soon, that looks like a replica that has died.
#[test]
fn sentinels_that_reach_a_replaced_primary_too_late_allow_two_holders() {
    let run_with = |sentinel_delay| {
        let history = History {
            deployment: Deployment::Sentinel,
            quarantine_time: secs(30),
            replicas: 2,
            is_replica_off: false,
            fault: Fault::Crash,
            begin: ms(21_500),
            length: ms(3_500),
            breath: STEP,
            promotion: Some(ms(26_500)),
            reconfiguration: ms(600),
            switches: [secs(1), ms(900), ms(5_800)],
            reconnection: ms(1_100),
            circumstances: Circumstances { sentinel_delay, ..Circumstances::default() },
        };
        let lock = |deadline| Lock::new(Habit::FollowsVoters, secs(10), STEP.times(deadline));

        run(&history, (1..=100).map(lock).collect(), None)
    };

    assert_eq!(run_with(secs(2)), Ok(()));
    assert!(run_with(ms(4_800)).unwrap_err().starts_with("two holders"));
}

#[test]
fn a_primary_that_refuses_grants_without_a_reason_is_found() {
    assert!(search(rare::draw, Some(Bug::PausesNeedlessly)).unwrap_err().starts_with("a refused grant"));
}

#[test]
fn a_shorter_margin_gives_two_holders() {
    assert!(search(History::draw, Some(Bug::ShorterMargin)).unwrap_err().starts_with("two holders"));
}

#[test]
fn a_replaced_primary_that_goes_on_renewing_gives_two_holders() {
    assert!(search(History::draw, Some(Bug::RenewsOn)).unwrap_err().starts_with("two holders"));
}

#[test]
fn a_primary_in_doubt_that_renews_nothing_is_found() {
    assert!(search(History::draw, Some(Bug::RenewsNothing)).unwrap_err().starts_with("a refused renewal"));
}
