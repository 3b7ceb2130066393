//! The queues, their indexes, and how waiters join and leave them.

use super::positions::Positions;
use super::waiter::{Position, QueueId, Waiter};
use crate::key::{Db, Key, KeyBuf};
use crate::lock::Lock;
use crate::owner::Owner;
use crate::request::{AcquireParams, Arrival, User, Wait, WaiterId};
use crate::time::Moment;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound;

/// The waiters of one key, and a summary of its lock.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Queue {
    pub(super) key: KeyBuf,
    pub(super) waiters: BTreeSet<Position>,
    /// The waiters whose owners also wait for other keys.
    pub(super) waiting_elsewhere: BTreeSet<Arrival>,
    /// Set while the arbiter must examine the queue. Later marks have higher numbers.
    pub(super) mark: Option<u64>,
    /// While it is marked: since when its first waiter may have been grantable.
    pub(super) ready_since: Moment,
    /// When the arbiter must examine the queue even without a mark. Usually the next lease of the lock expires then.
    pub(super) due: Option<Moment>,
    /// Who holds the lock. This may be out of date while the queue is marked.
    pub(super) holders: Holders,
    /// The first holders with their leases, if [`Queues::copied_holders`] asks for them.
    pub(super) lock_copy: Option<Box<Lock>>,
}

/// Who holds the lock of a queue.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) enum Holders {
    #[default]
    Nobody,
    One {
        owner: Owner,
        is_exclusive: bool,
    },
    Several,
}

/// A period in which there is more deferred work than one batch can do.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    /// When it began.
    pub(super) since: Moment,
    /// When the latest batch ran.
    pub(super) latest: Moment,
}

/// All queues of the server.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub struct Queues {
    // The values are boxed, because the nodes of a tree with rising keys stay half empty.
    pub(super) waiters: BTreeMap<Arrival, Box<Waiter>>,
    pub(super) all: BTreeMap<QueueId, Box<Queue>>,
    pub(super) by_key: BTreeMap<Db, BTreeMap<Box<[u8]>, QueueId>>,
    pub(super) by_owner: BTreeMap<Owner, Positions>,
    /// Each owner that a waiter names with HOLDING, together with that waiter.
    pub(super) by_holding: BTreeSet<(Owner, User, Arrival)>,
    /// For each owner, how many locks with waiters it holds alone.
    pub(super) sole_holders: BTreeMap<Owner, usize>,
    /// The queues whose lock has several holders.
    pub(super) shared: BTreeSet<QueueId>,
    /// The waiters that have a timeout, by [`Waiter::check_at`].
    pub(super) timeouts: BTreeSet<(Moment, Arrival)>,
    pub(super) by_mark: BTreeMap<u64, QueueId>,
    pub(super) by_due: BTreeSet<(Moment, QueueId)>,
    pub(super) backlog: Option<Backlog>,
    pub(super) positions: usize,
    /// How many holders of its lock each queue copies. Usually none.
    pub(crate) copied_holders: usize,
    /// One counter numbers the requests, the queues and the marks.
    pub(super) last_number: u64,
}

/// Lookups.
impl Queues {
    /// How many requests wait.
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// How many positions all queues have together. A request for several keys takes one position for each key.
    pub fn positions(&self) -> usize {
        self.positions
    }

    /// How many requests wait for a key.
    pub fn waiting(&self, key: Key<'_>) -> usize {
        self.queue_of(key).map_or(0, |queue| self.all[&queue].waiters.len())
    }

    /// The keys of the `count` longest queues, longest first.
    pub fn busiest(&self, count: usize) -> Vec<Key<'_>> {
        let mut lengths: Vec<_> =
            self.all.iter().map(|(id, queue)| (Reverse(queue.waiters.len()), *id)).collect();

        if count < lengths.len() {
            lengths.select_nth_unstable(count);
            lengths.truncate(count);
        }
        lengths.sort_unstable();

        lengths.into_iter().map(|(_, queue)| self.key(queue)).collect()
    }

    /// The first holders of a key with waiters, for a command that can't open the key.
    /// [`Arbiter::copy_holders`](crate::Arbiter::copy_holders) turns these copies on.
    pub fn lock_copy(&self, key: Key<'_>) -> Option<&Lock> {
        self.all[&self.queue_of(key)?].lock_copy.as_deref()
    }

    /// The waiters of a key, in order.
    pub fn waiters(&self, key: Key<'_>) -> impl Iterator<Item = (WaiterId, &Waiter)> {
        let positions = self.queue_of(key).into_iter().flat_map(|queue| &self.all[&queue].waiters);

        positions.map(|position| &*self.waiters[&position.arrival]).map(|waiter| (waiter.id, waiter))
    }

    /// The waiter with this id, while it waits.
    pub fn get(&self, id: WaiterId) -> Option<&Waiter> {
        self.by_arrival(id.arrival).filter(|waiter| waiter.id == id)
    }

    /// The keys of a waiter, in the order of its request.
    pub fn keys(&self, id: WaiterId) -> impl Iterator<Item = Key<'_>> {
        self.get(id).into_iter().flat_map(Waiter::queues).map(|queue| self.key(*queue))
    }

    /// All waiters, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (WaiterId, &Waiter)> {
        self.waiters.values().map(|waiter| (waiter.id, &**waiter))
    }

    /// Keys with waiters: at least one for each slot of a cluster that has waiters.
    ///
    /// All keys of a request are in one slot, so its first key represents the others.
    ///
    /// One call looks at `count` queues, and moves the cursor past them. After the last queue, it is 0 again.
    pub fn first_keys<'a>(
        &'a self,
        cursor: &mut u64,
        count: usize,
    ) -> impl Iterator<Item = Key<'a>> + use<'a> {
        let is_first_key = |queue: &QueueId| self.head(*queue).is_some_and(|head| head.queues[0] == *queue);

        let queues = self.all.range(QueueId(*cursor)..).map(|(queue, _)| *queue);
        *cursor = queues.clone().nth(count).map_or(0, |QueueId(next)| next);

        queues.take(count).filter(is_first_key).map(|queue| self.key(queue))
    }

    #[inline]
    pub(crate) fn queue_of(&self, key: Key<'_>) -> Option<QueueId> {
        if self.has_queues() { self.look_up(key) } else { None }
    }

    /// Whether any key has a queue.
    pub(crate) fn has_queues(&self) -> bool {
        !self.by_key.is_empty()
    }

    #[inline(never)]
    fn look_up(&self, key: Key<'_>) -> Option<QueueId> {
        self.by_key.get(&key.db)?.get(key.name).copied()
    }

    /// Whether a queue still has waiters.
    pub(crate) fn exists(&self, queue: QueueId) -> bool {
        self.all.contains_key(&queue)
    }

    /// The key of a queue that exists.
    pub(crate) fn key(&self, queue: QueueId) -> Key<'_> {
        self.all[&queue].key.as_key()
    }

    /// The waiter that arrived with this number, or the request that has taken over its position.
    pub(crate) fn by_arrival(&self, arrival: Arrival) -> Option<&Waiter> {
        self.waiters.get(&arrival).map(Box::as_ref)
    }

    /// The first waiter of a queue; `None` if the queue no longer exists.
    pub(crate) fn head(&self, queue: QueueId) -> Option<&Waiter> {
        self.by_arrival(self.all.get(&queue)?.waiters.first()?.arrival)
    }

    /// The request of an owner in this queue. There is at most one.
    pub(crate) fn request_of(&self, owner: &[u8], queue: QueueId) -> Option<WaiterId> {
        let arrival = self.by_owner.get(owner)?.get(queue)?;
        Some(self.waiters[&arrival].id)
    }
}

/// Lookups for the deadlock search. It works in batches, so it continues from a cursor instead of holding an iterator.
impl Queues {
    /// The waiter behind the position `after`, or the first waiter for `None`.
    pub(crate) fn next_waiter(&self, queue: QueueId, after: Option<Position>) -> Option<&Waiter> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let position = self.all.get(&queue)?.waiters.range((start, Bound::Unbounded)).next()?;

        self.by_arrival(position.arrival)
    }

    /// The next queue in which an owner waits, and its waiter there.
    pub(crate) fn next_queue_of(&self, owner: &[u8], after: Option<QueueId>) -> Option<(QueueId, &Waiter)> {
        let (queue, arrival) = self.by_owner.get(owner)?.next(after)?;
        Some((queue, self.by_arrival(arrival)?))
    }

    /// In how many queues an owner waits.
    pub(crate) fn positions_of(&self, owner: &[u8]) -> usize {
        self.by_owner.get(owner).map_or(0, Positions::len)
    }

    /// The youngest waiter of this user that names the owner with HOLDING.
    pub(crate) fn waiter_holding(&self, owner: &Owner, user: User) -> Option<&Waiter> {
        if self.by_holding.is_empty() {
            return None;
        }

        let range = (owner.clone(), user, Arrival(0))..=(owner.clone(), user, Arrival(u64::MAX));
        let (_, _, arrival) = self.by_holding.range(range).next_back()?;
        self.by_arrival(*arrival)
    }

    /// The waiters of a queue whose owners also wait for other keys.
    pub(crate) fn waiting_elsewhere(&self, queue: QueueId) -> impl Iterator<Item = &Waiter> {
        self.all[&queue].waiting_elsewhere.iter().map(|arrival| &*self.waiters[arrival])
    }

    /// Whether the owner is the only holder of a lock that has waiters.
    pub(crate) fn is_sole_holder(&self, owner: &[u8]) -> bool {
        self.sole_holders.contains_key(owner)
    }

    /// The queues that [`is_sole_holder`](Self::is_sole_holder) does not cover: their locks have several holders, or
    /// may have changed.
    pub(crate) fn with_unknown_holders(&self) -> impl Iterator<Item = QueueId> {
        self.shared.iter().chain(self.by_mark.values()).copied()
    }
}

/// Adding and removing waiters.
impl Queues {
    /// An id that no other request has.
    pub(crate) fn new_waiter_id(&mut self) -> WaiterId {
        let number = self.next_number();
        WaiterId { arrival: Arrival(number), number }
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Adds a request at the end of its queues, or an upgrade at the head.
    pub(crate) fn push(
        &mut self,
        keys: &[Key<'_>],
        owner: &[u8],
        params: AcquireParams,
        is_upgrade: bool,
        since: Moment,
        wait: Wait,
    ) -> WaiterId {
        let id = self.new_waiter_id();
        let waiter = Box::new(Waiter {
            id,
            owner: Owner::checked(owner),
            params,
            since,
            wait,
            is_upgrade,
            queues: keys.iter().map(|key| self.find_or_create(*key)).collect(),
            blocked_at: 0,
            check_at: wait.until.unwrap_or_default(),
            holding: Box::default(),
        });

        for (queue, arrival) in self.waiting_elsewhere_because_of(&waiter) {
            queue_mut(&mut self.all, queue).waiting_elsewhere.insert(arrival);
        }

        let positions = self.by_owner.entry(waiter.owner.clone()).or_default();
        for queue in &waiter.queues {
            queue_mut(&mut self.all, *queue).waiters.insert(waiter.position());
            positions.insert(*queue, id.arrival);
        }

        self.positions += keys.len();
        self.timeouts.extend(wait.until.map(|until| (until, id.arrival)));
        self.waiters.insert(id.arrival, waiter);
        id
    }

    /// Sets the owners that a waiter names with HOLDING.
    pub(crate) fn set_holding(&mut self, id: WaiterId, owners: &[&[u8]]) {
        let Some(waiter) = self.waiters.get_mut(&id.arrival) else { return };
        let entry = |owner: &Owner| (owner.clone(), waiter.wait.user, id.arrival);

        for owner in &waiter.holding {
            self.by_holding.remove(&entry(owner));
        }

        let holding: Box<[Owner]> = owners.iter().map(|owner| Owner::checked(owner)).collect();
        self.by_holding.extend(holding.iter().map(entry));
        waiter.holding = holding;
    }

    /// Lets a new request of the same owner take over the position of a waiter. Returns the id of the new request, which
    /// names no owners with HOLDING yet.
    pub(crate) fn take_over(&mut self, old: WaiterId, params: AcquireParams, wait: Wait) -> WaiterId {
        let id = WaiterId { arrival: old.arrival, number: self.next_number() };
        self.set_holding(old, &[]);
        let Some(waiter) = self.waiters.get_mut(&id.arrival) else { return id };

        if waiter.wait.until.is_some() {
            self.timeouts.remove(&(waiter.check_at, id.arrival));
        }
        self.timeouts.extend(wait.until.map(|until| (until, id.arrival)));

        waiter.id = id;
        waiter.params = params;
        waiter.wait = wait;
        waiter.check_at = wait.until.unwrap_or_default();
        id
    }

    /// Removes a waiter whose wait has `ended`, and marks the queues in which the next waiter may now be granted.
    pub(crate) fn remove(&mut self, id: WaiterId, ended: Moment) {
        let Some(waiter) = self.waiters.remove(&id.arrival) else { return };

        for owner in &waiter.holding {
            self.by_holding.remove(&(owner.clone(), waiter.wait.user, id.arrival));
        }
        if waiter.wait.until.is_some() {
            self.timeouts.remove(&(waiter.check_at, id.arrival));
        }

        match self.by_owner.get_mut(&waiter.owner) {
            Some(positions) if positions.len() > waiter.queues.len() => {
                waiter.queues.iter().for_each(|queue| positions.remove(*queue));
            }
            _ => drop(self.by_owner.remove(&waiter.owner)),
        }
        for (queue, arrival) in self.waiting_elsewhere_because_of(&waiter) {
            queue_mut(&mut self.all, queue).waiting_elsewhere.remove(&arrival);
        }

        self.positions -= waiter.queues.len();
        for queue in &waiter.queues {
            self.remove_position(*queue, waiter.position(), ended);
        }
    }

    /// The entries of `waiting_elsewhere` that exist only because of this waiter: its own, and that of its owner's only
    /// other position. Call it while `by_owner` does not have the waiter.
    fn waiting_elsewhere_because_of(&self, waiter: &Waiter) -> Vec<(QueueId, Arrival)> {
        let others = self.by_owner.get(&waiter.owner);
        if others.is_none() && waiter.queues.len() == 1 {
            return Vec::new();
        }

        let own = waiter.queues.iter().map(|queue| (*queue, waiter.id.arrival));
        let only_other = others.filter(|others| others.len() == 1).and_then(|others| others.next(None));
        own.chain(only_other).collect()
    }

    /// The queue of a key. The caller must add a waiter to it, since no queue may be empty.
    fn find_or_create(&mut self, key: Key<'_>) -> QueueId {
        if let Some(queue) = self.queue_of(key) {
            return queue;
        }

        let queue = QueueId(self.next_number());
        self.all.insert(queue, Box::new(Queue { key: key.to_buf(), ..Queue::default() }));
        self.by_key.entry(key.db).or_default().insert(key.name.into(), queue);
        queue
    }

    fn remove_position(&mut self, queue: QueueId, position: Position, ended: Moment) {
        let waiters = &mut queue_mut(&mut self.all, queue).waiters;
        if waiters.len() == 1 {
            return self.remove_queue(queue);
        }

        let was_first = waiters.first() == Some(&position);
        waiters.remove(&position);

        if was_first && !self.is_head_excluded(queue) {
            self.mark(queue, ended);
        }
    }

    /// Whether another owner holds the lock exclusively, so that the first waiter can't be granted.
    fn is_head_excluded(&self, queue: QueueId) -> bool {
        let Holders::One { owner, is_exclusive: true } = &self.all[&queue].holders else { return false };

        self.head(queue).is_some_and(|head| head.owner != *owner)
    }

    fn remove_queue(&mut self, queue: QueueId) {
        self.unmark(queue);
        self.watch(queue, None);
        let Some(Queue { key, .. }) = self.all.remove(&queue).map(|queue| *queue) else { return };

        if let Some(names) = self.by_key.get_mut(&key.db) {
            names.remove(&key.name);
            if names.is_empty() {
                self.by_key.remove(&key.db);
            }
        }
    }
}

/// Waiters for several keys.
impl Queues {
    /// The queue to check at this attempt, and its index among the waiter's keys. The first attempt checks the key that
    /// was not available last time.
    pub(crate) fn nth_to_check(&self, id: WaiterId, attempt: usize) -> Option<(usize, QueueId)> {
        let waiter = self.get(id)?;
        let index = (waiter.blocked_at + attempt) % waiter.queues.len();

        Some((index, waiter.queues[index]))
    }

    /// Remembers which of a waiter's keys was not available.
    pub(crate) fn set_blocked_at(&mut self, id: WaiterId, index: usize) {
        if let Some(waiter) = self.waiters.get_mut(&id.arrival) {
            waiter.blocked_at = index;
        }
    }
}

/// A queue that must exist. This takes the map alone, so that the caller can change the indexes meanwhile.
pub(super) fn queue_mut(all: &mut BTreeMap<QueueId, Box<Queue>>, queue: QueueId) -> &mut Queue {
    let Some(queue) = all.get_mut(&queue) else { unreachable!("an index names a queue that is gone") };
    queue
}
