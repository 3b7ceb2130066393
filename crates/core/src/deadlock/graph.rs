//! The wait-for graph, and the simulation of its best case.
//!
//! A task releases its leases when none of its waits is pending. A wait is granted when it is the first in all of its
//! queues, and the remaining holders admit it. No grant prevents another one, so the order does not matter. Each lease
//! and each position is handled a constant number of times.
//!
//! The graph is a copy. Tasks, waits and keys refer to each other by their indexes.

use super::view::{Deadlock, View};
use crate::keyspace::Keyspace;
use crate::lock::Limit;
use crate::log::CycleMember;
use crate::queue::QueueId;
use crate::request::WaiterId;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// An owner that waits, together with the owners that it names with HOLDING.
#[derive(Clone, Debug, Default)]
pub(super) struct Task {
    pub(super) waits: SmallVec<usize, 1>,
    /// How many of its waits are neither granted nor cancelled.
    pub(super) pending: usize,
    /// The request number of one of its waits. A higher number is younger.
    age: u64,
    leases: SmallVec<Lease, 1>,
}

/// One waiting request.
#[derive(Clone, Debug)]
pub(super) struct Wait {
    pub(super) id: WaiterId,
    pub(super) task: usize,
    /// How many permits it takes, and how many it allows in all.
    pub(super) limit: Limit,
    pub(super) positions: SmallVec<Position, 1>,
    /// How many of its keys could not be granted to it yet.
    missing_keys: usize,
    pub(super) is_pending: bool,
}

/// Where a wait is queued.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) key: usize,
    pub(super) index: usize,
}

/// A key with waiters.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) queue: QueueId,
    pub(super) waits: SmallVec<usize, 2>,
    /// The index in `waits` of the first pending wait.
    pub(super) head: usize,
    /// Whether the holders admit that wait, so that it only waits for other keys.
    is_head_admitted: bool,
    /// How many permits the remaining holders have.
    permits: u64,
}

/// A lease that is not released yet. The order puts the smallest limit of each key first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lease {
    key: usize,
    limit: Limit,
    age: u64,
    task: usize,
    /// `None` if the waiting owner itself is the holder. Otherwise a number that tells the named owners apart.
    named: Option<usize>,
    permits: u64,
}

/// One link of a cycle: a wait, and the key at which the next wait of the cycle blocks it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub(super) wait: usize,
    pub(super) key: usize,
    /// Whether the next task holds the key. Otherwise it waits further ahead in the queue.
    pub(super) is_held: bool,
}

/// Work that the simulation has still to do.
#[derive(Clone, Copy, Debug)]
enum Work {
    /// Check whether the first wait of a key can be granted.
    Examine { key: usize },
    /// Release the leases of a task, unless it has pending waits.
    Release { task: usize },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Graph {
    pub(super) tasks: Vec<Task>,
    pub(super) waits: Vec<Wait>,
    pub(super) keys: Vec<Key>,
    leases: BTreeSet<Lease>,
    work: Vec<Work>,
}

/// Building. The graph must be complete before the simulation begins.
impl Graph {
    pub(super) fn add_task(&mut self, age: u64) -> usize {
        let task = self.tasks.len();

        self.tasks.push(Task { age, ..Task::default() });
        self.work.push(Work::Release { task });
        task
    }

    pub(super) fn add_key(&mut self, queue: QueueId) -> usize {
        let key = self.keys.len();

        self.keys.push(Key { queue, waits: SmallVec::new(), head: 0, is_head_admitted: false, permits: 0 });
        self.work.push(Work::Examine { key });
        key
    }

    pub(super) fn add_wait(&mut self, id: WaiterId, task: usize, limit: Limit) -> usize {
        let wait = self.waits.len();

        self.waits.push(Wait {
            id,
            task,
            limit,
            positions: SmallVec::new(),
            missing_keys: 0,
            is_pending: true,
        });
        self.tasks[task].waits.push(wait);
        self.tasks[task].pending += 1;
        wait
    }

    /// Appends a wait to the queue of a key.
    pub(super) fn enqueue(&mut self, wait: usize, key: usize) {
        let index = self.keys[key].waits.len();

        self.keys[key].waits.push(wait);
        self.waits[wait].positions.push(Position { key, index });
        self.waits[wait].missing_keys += 1;
    }

    /// Adds a lease of the task's waiting owner, or of an owner that it names with HOLDING.
    pub(super) fn add_lease(&mut self, key: usize, task: usize, limit: Limit, is_named: bool) {
        let named = is_named.then_some(self.leases.len());
        let permits = limit.permits().into();
        let lease = Lease { key, limit: limit.unweighted(), age: self.tasks[task].age, task, named, permits };

        if self.leases.insert(lease) {
            self.keys[key].permits += permits;
            self.tasks[task].leases.push(lease);
        }
    }
}

/// The simulation.
impl Graph {
    /// Takes one step. Returns `false` when nothing can change any more: all pending waits are then deadlocked.
    pub(super) fn simulate_step(&mut self) -> bool {
        match self.work.pop() {
            Some(Work::Examine { key }) => self.examine(key),
            Some(Work::Release { task }) => self.release_one(task),
            None => return false,
        }

        true
    }

    /// Removes a pending wait from its queues.
    pub(super) fn end_wait(&mut self, wait: usize) {
        let Wait { task, positions, is_pending, .. } = &mut self.waits[wait];
        *is_pending = false;

        self.work.extend(positions.iter().map(|position| Work::Examine { key: position.key }));
        self.tasks[*task].pending -= 1;
        self.work.push(Work::Release { task: *task });
    }

    fn examine(&mut self, key: usize) {
        let Key { waits, head, is_head_admitted, .. } = &mut self.keys[key];
        let Some(&wait) = waits.get(*head) else { return };

        if !self.waits[wait].is_pending {
            *head += 1;
            *is_head_admitted = false;
            return self.work.push(Work::Examine { key });
        }
        if *is_head_admitted || !self.admits(key, wait) {
            return;
        }

        self.keys[key].is_head_admitted = true;
        self.waits[wait].missing_keys -= 1;
        if self.waits[wait].missing_keys == 0 {
            self.grant(wait);
        }
    }

    fn grant(&mut self, wait: usize) {
        let Wait { task, limit, .. } = self.waits[wait];

        // A task that has other waits keeps the new leases until those end.
        if self.tasks[task].pending > 1 {
            for position in self.waits[wait].positions.clone() {
                self.add_lease(position.key, task, limit, false);
            }
        }

        self.end_wait(wait);
    }

    fn release_one(&mut self, task: usize) {
        if self.tasks[task].pending > 0 {
            return;
        }
        let Some(lease) = self.tasks[task].leases.pop() else { return };

        self.leases.remove(&lease);
        self.keys[lease.key].permits -= lease.permits;
        self.work.extend([Work::Release { task }, Work::Examine { key: lease.key }]);
    }
}

/// Who blocks whom.
impl Graph {
    /// Whether the remaining holders of a key admit a wait. An upgrade is admitted when only its own lease remains.
    pub(super) fn admits(&self, key: usize, wait: usize) -> bool {
        let in_use = self.keys[key].permits;
        if in_use == 0 {
            return true;
        }

        let limit = self.waits[wait].limit;
        let smallest = self.leases_of(key).next().map_or(limit, |lease| lease.limit.min(limit));
        smallest.allows(in_use + u64::from(limit.permits())) || self.other_holders(key, wait).next().is_none()
    }

    /// The tasks that hold a key, except for the waiting owner itself. Among equal limits, the youngest is the last.
    pub(super) fn other_holders(&self, key: usize, wait: usize) -> impl DoubleEndedIterator<Item = usize> {
        let task = self.waits[wait].task;
        let others = self.leases_of(key).filter(move |lease| lease.task != task || lease.named.is_some());

        others.map(|lease| lease.task)
    }

    fn leases_of(&self, key: usize) -> impl DoubleEndedIterator<Item = &Lease> {
        let first_of = |key| Lease { key, limit: Limit::ONE, age: 0, task: 0, named: None, permits: 0 };

        self.leases.range(first_of(key)..first_of(key + 1))
    }

    /// Describes a cycle for the error message and the log. `None` if one of its waits has ended since it was copied.
    pub(super) fn describe<K: Keyspace>(
        &self,
        view: &View<'_, K>,
        victim: WaiterId,
        edges: &[Edge],
    ) -> Option<Deadlock> {
        let key_of = |edge: &Edge| view.queues.key(self.keys[edge.key].queue).to_buf();
        let waiters: Vec<_> =
            edges.iter().map(|edge| view.waiter(self.waits[edge.wait].id.arrival)).collect::<Option<_>>()?;

        let previous_edges = edges.last().into_iter().chain(edges);
        let members =
            waiters.iter().zip(edges).zip(previous_edges).map(|((waiter, edge), previous)| CycleMember {
                owner: waiter.owner.clone(),
                client: waiter.params.client,
                holds: previous.is_held.then(|| key_of(previous)),
                wants: key_of(edge),
            });

        Some(Deadlock { victim: view.waiter(victim.arrival)?.id, cycle: members.collect() })
    }
}
