//! Without the setting `replicas`: a single fault gives no two holders, and a false alarm costs no holder its lock.
//!
//! The old primary has the real [`Contact`](crate::quorum::Contact), and its successor the real [`Quorum`]. The voters, the
//! replication and the locks are models. The histories stay within the assumptions that ARCHITECTURE.md lists.

mod history;
mod locks;
mod old_primary;

use super::dice::Dice;
use super::group::TrueTime;
use crate::quorum::{QuarantineMode, Quorum, Settings};
use crate::time::shorthand::secs;
use crate::time::{Moment, Span};
use history::{Fault, History, STEP, between};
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
}

/// Returns what went wrong in the first bad history.
fn search(bug: Option<Bug>) -> Result<(), String> {
    (0..super::walks()).try_for_each(|seed| {
        let mut dice = Dice::new(seed);
        let history = History::draw(&mut dice);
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
            old: old.is_serving(time).then(|| promises(old.renewal_limit(time), bug)),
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

        old.step(time);
    }

    match history.promotion.is_none() && old.renewal_limit(end).is_some() {
        true => Err("a refusal without an end".into()),
        false => Ok(()),
    }
}

/// A stall without a failover may refuse no renewal for 20 seconds, less the time of two surveys. A series of short
/// stalls may refuse none.
fn must_renew(history: &History, time: TrueTime) -> bool {
    match history.fault {
        _ if history.promotion.is_some() => false,
        Fault::Stalls(1) => time <= history.begin + secs(19),
        Fault::Stalls(_) => true,
        Fault::Partition | Fault::Crash | Fault::Failover => false,
    }
}

fn promises(renewal_limit: Option<Span>, bug: Option<Bug>) -> Promises {
    let longest_renewal = match (renewal_limit, bug) {
        (None, _) | (_, Some(Bug::RenewsOn)) => Span::MAX,
        (Some(_), Some(Bug::RenewsNothing)) => Span::ZERO,
        (Some(limit), _) => limit,
    };

    Promises { grants: renewal_limit.is_none(), longest_renewal }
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
    assert_eq!(search(None), Ok(()));
}

#[test]
fn a_shorter_margin_gives_two_holders() {
    assert!(search(Some(Bug::ShorterMargin)).unwrap_err().starts_with("two holders"));
}

#[test]
fn a_replaced_primary_that_goes_on_renewing_gives_two_holders() {
    assert!(search(Some(Bug::RenewsOn)).unwrap_err().starts_with("two holders"));
}

#[test]
fn a_primary_in_doubt_that_renews_nothing_is_found() {
    assert!(search(Some(Bug::RenewsNothing)).unwrap_err().starts_with("a refused renewal"));
}
