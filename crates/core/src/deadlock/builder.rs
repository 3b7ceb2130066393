//! Copies into a graph all holders and waiters on which some waits depend.
//!
//! The builder can stop after any holder or waiter, and continue in a later transaction. It ignores the waits that arrive
//! meanwhile, since those get a search of their own. Leaving out a wait never adds a deadlock, so each deadlock of the
//! copy did exist.
//!
//! Each ACL user has a separate part of the graph, because two users may use the same owner name.

use super::budget::{OutOfSteps, Steps, VISIT};
use super::graph::Graph;
use super::view::{View, blocking_wait};
use crate::keyspace::Keyspace;
use crate::owner::Owner;
use crate::queue::{Position, QueueId, Queues, Waiter};
use crate::request::{Arrival, User};
use alloc::collections::{BTreeMap, VecDeque};

/// A list that is being copied, and the last item that was copied from it.
#[derive(Clone, Debug)]
enum Cursor {
    /// The queues in which an owner waits.
    Queues { user: User, owner: Owner, after: Option<QueueId> },
    /// The waiters of a key. Its holders follow, so that no waiter is missed that becomes a holder in between.
    Waiters { user: User, key: usize, after: Option<Position> },
    /// The holders of a key.
    Holders { user: User, key: usize, after: Option<Owner> },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Builder {
    pub(super) graph: Graph,
    /// Whether a key was out of reach, so that its holders are missing.
    pub(super) is_partial: bool,
    /// Waits that arrived after this request number are ignored.
    last_number: u64,
    /// The owner whose request is checked, if the graph is for one request.
    requester: Option<Owner>,
    cursors: VecDeque<Cursor>,
    tasks: BTreeMap<(User, Owner), usize>,
    waits: BTreeMap<Arrival, usize>,
    keys: BTreeMap<(User, QueueId), usize>,
}

impl Builder {
    pub(super) fn new(last_number: u64, requester: Option<Owner>) -> Self {
        Self { last_number, requester, ..Self::default() }
    }

    /// Adds the task of a waiter, and returns its index. [`run`](Self::run) copies what it depends on.
    pub(super) fn add_task(&mut self, user: User, waiter: &Waiter) -> usize {
        *self.tasks.entry((user, waiter.owner.clone())).or_insert_with(|| {
            self.cursors.push_back(Cursor::Queues { user, owner: waiter.owner.clone(), after: None });
            self.graph.add_task(waiter.id.number)
        })
    }

    /// Copies until the graph is complete, or the steps are used up.
    pub(super) fn run<K: Keyspace>(
        &mut self,
        view: &mut View<'_, K>,
        steps: &mut Steps,
    ) -> Result<(), OutOfSteps> {
        while !self.cursors.is_empty() {
            steps.take(VISIT)?;

            let next = match self.cursors.pop_front() {
                Some(Cursor::Queues { user, owner, after }) => self.copy_queue(view, user, owner, after),
                Some(Cursor::Waiters { user, key, after }) => self.copy_waiter(view, user, key, after),
                Some(Cursor::Holders { user, key, after }) => {
                    self.copy_holder(view, user, key, after.as_ref())
                }
                None => None,
            };

            if let Some(next) = next {
                self.cursors.push_front(next);
            }
        }

        Ok(())
    }

    fn copy_queue<K: Keyspace>(
        &mut self,
        view: &View<'_, K>,
        user: User,
        owner: Owner,
        after: Option<QueueId>,
    ) -> Option<Cursor> {
        let (queue, waiter) = view.queues.next_queue_of(owner.as_bytes(), after)?;

        if self.includes(view, user, waiter) {
            self.keys.entry((user, queue)).or_insert_with(|| {
                let key = self.graph.add_key(queue);
                self.cursors.push_back(Cursor::Waiters { user, key, after: None });
                key
            });
        }

        let has_more = view.queues.positions_of(owner.as_bytes()) > 1;
        has_more.then_some(Cursor::Queues { user, owner, after: Some(queue) })
    }

    fn copy_waiter<K: Keyspace>(
        &mut self,
        view: &mut View<'_, K>,
        user: User,
        key: usize,
        after: Option<Position>,
    ) -> Option<Cursor> {
        let queue = self.graph.keys[key].queue;
        let Some(waiter) = view.queues.next_waiter(queue, after) else {
            return self.copy_holder(view, user, key, None);
        };

        // An upgrade whose shared lease has expired is about to be refused.
        if self.includes(view, user, waiter) && (!waiter.is_upgrade() || view.may_hold(queue, &waiter.owner))
        {
            let task = self.add_task(user, waiter);
            let add_wait = || self.graph.add_wait(waiter.id, task, waiter.params.mode.limit());
            let wait = *self.waits.entry(waiter.id.arrival).or_insert_with(add_wait);

            self.graph.enqueue(wait, key);
        }

        Some(Cursor::Waiters { user, key, after: Some(waiter.position()) })
    }

    /// A holder that waits for nothing is left out, since it would release at once.
    fn copy_holder<K: Keyspace>(
        &mut self,
        view: &mut View<'_, K>,
        user: User,
        key: usize,
        after: Option<&Owner>,
    ) -> Option<Cursor> {
        let (queues, now) = (view.queues, view.now);
        let queue = Some(self.graph.keys[key].queue).filter(|queue| queues.exists(*queue))?;
        if !view.reaches(queue) {
            self.is_partial = true;
            return None;
        }

        let lock = view.lock(queue)?;
        let (holder, lease) = lock.next_holder(after)?;

        if lease.runs(now)
            && let Some(waiter) = blocking_wait(queues, holder, user, self.requester.as_ref())
        {
            let task = self.add_task(user, waiter);
            let is_named = waiter.owner != *holder;

            if is_named || !self.was_granted_since_copy(queues, task, key) {
                self.graph.add_lease(key, task, lease.mode.limit(), is_named);
            }
        }

        (lock.len() > 1).then(|| Cursor::Holders { user, key, after: Some(holder.clone()) })
    }

    /// Whether the task was copied as a waiter for this key, and has left the queue since. It must not count twice.
    fn was_granted_since_copy(&self, queues: &Queues, task: usize, key: usize) -> bool {
        let Some(wait) = self.graph.tasks[task].waits.last().map(|wait| &self.graph.waits[*wait]) else {
            return false;
        };

        wait.positions.last().is_some_and(|position| position.key == key)
            && queues.by_arrival(wait.id.arrival).is_none()
    }

    fn includes<K: Keyspace>(&self, view: &View<'_, K>, user: User, waiter: &Waiter) -> bool {
        waiter.wait.user == user && waiter.id.arrival <= Arrival(self.last_number) && view.still_waits(waiter)
    }
}
