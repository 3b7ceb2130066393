//! Two cheap proofs that a wait closes no cycle. They spare ordinary requests the walk through whole queues.
//!
//! A new wait is the last in its queues. So a cycle through it needs somebody who waits for the requester's task, and a
//! path from the wanted keys back to that task. Each shortcut rules out one of the two.

use super::budget::{OutOfSteps, Steps, VISIT};
use super::view::{View, blocking_wait};
use crate::keyspace::Keyspace;
use crate::queue::Waiter;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// How many locks [`nobody_waits_for`] may open.
const LOCKS_MAX: usize = 8;

/// What the shortcuts have proved.
pub(super) enum Proof {
    NoCycle,
    /// There is no cycle among the keys within reach, but other keys are involved.
    NoCycleWithinReach,
    Nothing,
}

/// Tries to prove that the wait closes no cycle.
pub(super) fn exclude_cycle<K: Keyspace>(
    view: &mut View<'_, K>,
    waiter: &Waiter,
    steps: &mut Steps,
) -> Result<Proof, OutOfSteps> {
    let is_only_wait = view.queues.positions_of(waiter.owner.as_bytes()) == waiter.queues().len();
    if is_only_wait && nobody_waits_for(view, waiter) {
        return Ok(Proof::NoCycle);
    }

    // HOLDING blocks more owners, and can so close a cycle through another wait of the requester.
    if !is_only_wait && !waiter.holding().is_empty() {
        return Ok(Proof::Nothing);
    }

    walk_from_wanted_keys(view, waiter, steps)
}

/// Whether the requester's task holds no lock that has waiters.
fn nobody_waits_for<K: Keyspace>(view: &mut View<'_, K>, waiter: &Waiter) -> bool {
    let queues = view.queues;
    let task = || waiter.holding().iter().chain([&waiter.owner]);

    if task().any(|owner| queues.is_sole_holder(owner.as_bytes())) {
        return false;
    }
    if queues.with_unknown_holders().nth(LOCKS_MAX).is_some() {
        return false;
    }

    !queues.with_unknown_holders().any(|queue| task().any(|owner| view.may_hold(queue, owner)))
}

/// Tries to prove that no path leads from the wanted keys back to the requester.
///
/// A key depends on the keys for which its holders wait, and on the other keys of its waiters. A waiter for a single key
/// leads nowhere, so the length of a queue costs nothing.
fn walk_from_wanted_keys<K: Keyspace>(
    view: &mut View<'_, K>,
    waiter: &Waiter,
    steps: &mut Steps,
) -> Result<Proof, OutOfSteps> {
    let queues = view.queues;
    let mut open = waiter.queues().to_vec();
    let mut seen_queues: BTreeSet<_> = open.iter().copied().collect();
    let mut seen_owners = BTreeSet::new();
    let mut proof = Proof::NoCycle;

    while let Some(queue) = open.pop() {
        let mut blockers: Vec<&Waiter> = Vec::new();

        if !view.reaches(queue) {
            proof = Proof::NoCycleWithinReach;
        } else if let Some(lock) = view.lock(queue) {
            steps.take(lock.len() as u64 * VISIT)?;

            let blocked = |(holder, _)| blocking_wait(queues, holder, waiter.wait.user, Some(&waiter.owner));
            blockers.extend(lock.iter().filter_map(blocked));
        }
        for other in queues.waiting_elsewhere(queue).filter(|other| other.id != waiter.id) {
            steps.take(VISIT)?;
            blockers.push(other);
        }

        if blockers.iter().any(|blocker| blocker.owner == waiter.owner) {
            return Ok(Proof::Nothing);
        }

        for blocker in blockers.into_iter().filter(|blocker| seen_owners.insert(&blocker.owner)) {
            let mut after = None;
            while let Some((next, _)) = queues.next_queue_of(blocker.owner.as_bytes(), after) {
                steps.take(VISIT)?;
                after = Some(next);

                if seen_queues.insert(next) {
                    open.push(next);
                }
            }
        }
    }

    Ok(proof)
}
