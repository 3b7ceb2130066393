//! The waiters: one queue for each key, first in, first out.
//!
//! Every operation takes logarithmic time, so a release costs nearly the same with ten waiters or ten thousand.
//!
//! The queue also knows which queues must be looked at: [`Queues::free`] marks a queue, [`Queues::looked_at`] removes the
//! mark, and [`Queues::watch`] says when a lease of its lock ends.

use crate::key::{Db, Key, KeyBuf};
use crate::lock::Lock;
use crate::owner::Owner;
use crate::request::{Ask, User, Wait, WaiterId};
use crate::time::Millis;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use positions::Positions;
use slab::Slab;

#[cfg(test)]
mod audit;
mod positions;

/// A request that waits.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub struct Waiter {
    number: u64,
    /// The owner.
    pub owner: Owner,
    /// What it asks for.
    pub ask: Ask,
    /// When the wait began.
    pub since: Millis,
    /// When the wait ends, and who waits.
    pub wait: Wait,
    /// Its place in each of its queues: a number that rises, or 0 for an upgrade, which stands first.
    place: u64,
    /// The queue of each key, in the order of the request.
    queue_ids: Vec<QueueId>,
    /// The index of the queue that stopped it last time.
    stopped: usize,
    /// Other owners of the same task, which can't release while this request waits.
    holding: Box<[Owner]>,
}

impl Waiter {
    /// Whether the owner is a shared holder that waits for the exclusive mode.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.place == 0
    }

    /// The other owners of its task.
    pub(crate) fn holding(&self) -> &[Owner] {
        &self.holding
    }

    /// How many keys it waits for.
    pub(crate) fn key_count(&self) -> usize {
        self.queue_ids.len()
    }
}

pub(crate) type QueueId = usize;

/// The waiters of one key, and what the queue must know of the lock.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
struct Queue {
    key: KeyBuf,
    /// The waiters, by their places.
    waiters: BTreeSet<(u64, usize)>,
    /// Those of its waiters whose owners also wait for other keys.
    waiting_elsewhere: BTreeSet<usize>,
    /// The queue must be looked at. Queues that are freed later have higher numbers.
    freed: Option<u64>,
    /// When the next lease of the lock ends.
    due: Option<Millis>,
    /// The only holder of the lock, or `Some(None)` for several. `None` without a lock.
    holder: Option<Option<Owner>>,
    is_exclusive: bool,
}

/// All queues of the server.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub struct Queues {
    waiters: Slab<Waiter>,
    all: Slab<Queue>,
    by_key: BTreeMap<Db, BTreeMap<Box<[u8]>, QueueId>>,
    /// The queues of each owner, and its waiter there.
    by_owner: BTreeMap<Owner, Positions>,
    /// The queues whose key has a lock, by its only holder, or by `None` for several.
    by_holder: BTreeMap<Option<Owner>, BTreeSet<QueueId>>,
    /// The owners that a waiter has named as part of its task, each with that waiter.
    by_holding: BTreeSet<(Owner, usize)>,
    timeouts: BTreeSet<(Millis, usize)>,
    freed: BTreeSet<(u64, QueueId)>,
    by_next_check: BTreeSet<(Millis, QueueId)>,
    /// How many places all queues have together.
    places: usize,
    /// The last number of a waiter, a place or a freed queue.
    number: u64,
}

/// Questions.
impl Queues {
    /// How many requests wait.
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// How many places all queues have together. A request for several keys takes one in each.
    pub fn places(&self) -> usize {
        self.places
    }

    /// How many wait for a key.
    pub fn waiting(&self, key: Key<'_>) -> usize {
        self.queue_of(key).map_or(0, |queue| self.all[queue].waiters.len())
    }

    pub(crate) fn queue_of(&self, key: Key<'_>) -> Option<QueueId> {
        self.by_key.get(&key.db)?.get(key.name).copied()
    }

    pub(crate) fn key(&self, queue: QueueId) -> Key<'_> {
        self.all[queue].key.as_key()
    }

    /// The keys with the longest queues, at most so many, longest first.
    pub fn busiest(&self, most: usize) -> Vec<Key<'_>> {
        let mut queue_ids: Vec<&Queue> = self.all.iter().map(|(_, queue)| queue).collect();
        let longest = |queue: &&Queue| core::cmp::Reverse(queue.waiters.len());
        if most < queue_ids.len() {
            queue_ids.select_nth_unstable_by_key(most, longest);
            queue_ids.truncate(most);
        }
        queue_ids.sort_by_key(longest);
        queue_ids.into_iter().map(|queue| queue.key.as_key()).collect()
    }

    /// The waiters of a key, in order.
    pub fn waiters(&self, key: Key<'_>) -> impl Iterator<Item = (WaiterId, &Waiter)> {
        let queue_ids = self.queue_of(key).into_iter();
        queue_ids.flat_map(|queue| &self.all[queue].waiters).map(|(_, index)| self.entry(*index))
    }

    /// The waiter with this id, while it waits.
    pub fn get(&self, id: WaiterId) -> Option<&Waiter> {
        self.waiters.get(id.index as usize).filter(|waiter| waiter.number == id.number)
    }

    /// The keys of a waiter, in the order of its request.
    pub fn keys(&self, id: WaiterId) -> impl Iterator<Item = Key<'_>> {
        self.get(id).into_iter().flat_map(|waiter| &waiter.queue_ids).map(|queue| self.key(*queue))
    }

    /// All waiters, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (WaiterId, &Waiter)> {
        self.waiters.iter().map(|(index, _)| self.entry(index))
    }

    /// The first key of each waiter that is at the head of the queue there. In a cluster these keys cover every slot
    /// that has waiters, since all keys of a request are in one slot.
    pub fn samples(&self) -> impl Iterator<Item = Key<'_>> {
        let is_first = |queue| self.head(queue).is_some_and(|(_, waiter)| waiter.queue_ids[0] == queue);
        self.all.iter().filter(move |(queue, _)| is_first(*queue)).map(|(_, queue)| queue.key.as_key())
    }

    fn entry(&self, index: usize) -> (WaiterId, &Waiter) {
        let waiter = &self.waiters[index];
        (WaiterId { index: u32::try_from(index).unwrap_or(u32::MAX), number: waiter.number }, waiter)
    }

    pub(crate) fn queues_of_owner(&self, owner: &[u8]) -> impl Iterator<Item = QueueId> {
        self.by_owner.get(owner).into_iter().flat_map(Positions::iter).map(|(queue, _)| queue)
    }

    /// The request of an owner in this queue. There is one at most.
    pub(crate) fn own(&self, owner: &[u8], queue: QueueId) -> Option<WaiterId> {
        let index = self.by_owner.get(owner)?.get(queue)?;
        Some(self.entry(index).0)
    }

    /// The requests of an owner, once for each of their keys.
    pub(crate) fn requests_of(&self, owner: &[u8]) -> impl Iterator<Item = &Waiter> {
        let positions = self.by_owner.get(owner).into_iter().flat_map(Positions::iter);
        positions.map(|(_, index)| &self.waiters[index])
    }

    /// Whether a request of this user keeps an owner from releasing its locks, and which: its own, or one that has named
    /// it as part of its task. Returns the queue's copy of the name, and the owner of that request.
    pub(crate) fn blocked_owner(&self, owner: &[u8], user: User) -> Option<(&Owner, &Owner)> {
        if let Some(own) = self.requests_of(owner).find(|waiter| waiter.wait.user == user) {
            return Some((&own.owner, &own.owner));
        }
        if self.by_holding.is_empty() {
            return None;
        }

        self.by_holding
            .range((Owner::checked(owner), 0)..)
            .take_while(|(named, _)| named.as_bytes() == owner)
            .map(|(named, index)| (named, &self.waiters[*index]))
            .find(|(_, waiter)| waiter.wait.user == user)
            .map(|(named, waiter)| (named, &waiter.owner))
    }

    /// Every owner that waits, or that a waiter has named as part of its task. An owner may come more than once.
    pub(crate) fn blocked_owners(&self) -> impl Iterator<Item = &Owner> {
        self.by_owner.keys().chain(self.by_holding.iter().map(|(named, _)| named))
    }

    /// How many [`blocked_owners`](Self::blocked_owners) there are at most.
    pub(crate) fn blocked_count(&self) -> usize {
        self.places + self.by_holding.len()
    }

    /// The waiters of this key whose owners also wait for other keys.
    pub(crate) fn waiting_elsewhere(&self, key: Key<'_>) -> impl Iterator<Item = &Waiter> {
        let indexes = self.queue_of(key).into_iter().flat_map(|queue| &self.all[queue].waiting_elsewhere);
        indexes.map(|index| &self.waiters[*index])
    }

    /// The keys that have waiters, and this owner as their only holder.
    pub(crate) fn held_alone_by(&self, owner: &[u8]) -> impl Iterator<Item = Key<'_>> + use<'_> {
        let queue_ids = self.by_holder.get(&Some(Owner::checked(owner)));
        queue_ids.into_iter().flatten().map(|queue| self.key(*queue))
    }

    /// The keys that have waiters and several holders.
    pub(crate) fn crowded(&self) -> impl Iterator<Item = Key<'_>> {
        self.by_holder.get(&None).into_iter().flatten().map(|queue| self.key(*queue))
    }

    /// The first waiter of a queue; `None` if the queue no longer exists.
    pub(crate) fn head(&self, queue: QueueId) -> Option<(WaiterId, &Waiter)> {
        let (_, index) = self.all.get(queue)?.waiters.first()?;
        Some(self.entry(*index))
    }

    /// The queue in which a waiter is checked at this attempt, and its index. Attempt 0 is the queue that stopped it last time.
    pub(crate) fn nth_to_check(&self, id: WaiterId, attempt: usize) -> Option<(usize, QueueId)> {
        let waiter = self.get(id)?;
        let nth = (waiter.stopped + attempt) % waiter.queue_ids.len();
        Some((nth, waiter.queue_ids[nth]))
    }

    /// Remembers which queue stopped a waiter.
    pub(crate) fn stop(&mut self, id: WaiterId, nth: usize) {
        self.waiters[id.index as usize].stopped = nth;
    }
}

/// Adding and removing waiters.
impl Queues {
    /// An id that no waiter has, or will have.
    pub(crate) fn unqueued_id(&mut self) -> WaiterId {
        WaiterId { index: u32::MAX, number: self.next_number() }
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Adds a request at the end of its queues, or an upgrade at the head.
    pub(crate) fn push(
        &mut self,
        keys: &[Key<'_>],
        owner: &[u8],
        ask: Ask,
        is_upgrade: bool,
        since: Millis,
        wait: Wait,
    ) -> WaiterId {
        let (number, owner) = (self.next_number(), Owner::checked(owner));
        let place = if is_upgrade { 0 } else { number };
        let queue_ids: Vec<QueueId> = keys.iter().map(|key| self.queue_for(*key)).collect();

        for (queue, index) in self.positions_waiting_elsewhere(&owner, &queue_ids, self.waiters.vacant_key())
        {
            self.all[queue].waiting_elsewhere.insert(index);
        }
        self.places += queue_ids.len();

        let holding = Box::default();
        let waiter =
            Waiter { number, owner: owner.clone(), ask, since, wait, place, queue_ids, stopped: 0, holding };
        let index = self.waiters.insert(waiter);
        let own = self.by_owner.entry(owner).or_default();
        for queue in &self.waiters[index].queue_ids {
            self.all[*queue].waiters.insert((place, index));
            own.insert(*queue, index);
        }
        self.timeouts.extend(wait.until.map(|until| (until, index)));
        self.entry(index).0
    }

    /// Records the other owners of a waiter's task. Returns whether they differ from those that it had.
    pub(crate) fn set_holding(&mut self, id: WaiterId, owners: &[&[u8]]) -> bool {
        let index = id.index as usize;
        let holding: Box<[Owner]> = owners.iter().map(|owner| Owner::checked(owner)).collect();

        let old = core::mem::replace(&mut self.waiters[index].holding, holding);
        let new = &self.waiters[index].holding;
        if old == *new {
            return false;
        }

        for owner in old {
            self.by_holding.remove(&(owner, index));
        }
        self.by_holding.extend(new.iter().map(|owner| (owner.clone(), index)));
        true
    }

    /// The positions that are entangled only because of the request with this index: its own, and that of its owner's
    /// only other request. `by_owner` is without the request.
    fn positions_waiting_elsewhere(
        &self,
        owner: &Owner,
        queue_ids: &[QueueId],
        index: usize,
    ) -> Vec<(QueueId, usize)> {
        let others = self.by_owner.get(owner);
        if others.is_none() && queue_ids.len() == 1 {
            return Vec::new();
        }

        let own = queue_ids.iter().map(|queue| (*queue, index));
        let lone = others.filter(|others| others.len() == 1).into_iter().flat_map(Positions::iter);
        own.chain(lone).collect()
    }

    /// Puts a request in the place of an older one: the same owner asks for the same from another connection.
    pub(crate) fn replace(&mut self, id: WaiterId, ask: Ask, wait: Wait) -> WaiterId {
        let index = id.index as usize;
        let number = self.next_number();
        let waiter = &mut self.waiters[index];
        if let Some(old) = core::mem::replace(&mut waiter.wait, wait).until {
            self.timeouts.remove(&(old, index));
        }
        self.timeouts.extend(wait.until.map(|until| (until, index)));
        (waiter.number, waiter.ask) = (number, ask);
        self.entry(index).0
    }

    /// The queue of a key. If there is none, it is made, and must get a waiter.
    fn queue_for(&mut self, key: Key<'_>) -> QueueId {
        self.queue_of(key).unwrap_or_else(|| {
            let queue = self.all.insert(Queue { key: key.to_buf(), ..Queue::default() });
            self.by_key.entry(key.db).or_default().insert(key.name.into(), queue);
            queue
        })
    }

    /// Removes a waiter, and frees the queues whose head it was. Returns whether it still waited.
    pub(crate) fn remove(&mut self, id: WaiterId) -> bool {
        if self.get(id).is_none() {
            return false;
        }
        let index = id.index as usize;
        let Waiter { owner, wait, place, queue_ids, holding, .. } = self.waiters.remove(index);
        for named in holding {
            self.by_holding.remove(&(named, index));
        }
        if let Some(until) = wait.until {
            self.timeouts.remove(&(until, index));
        }
        match self.by_owner.get_mut(&owner) {
            Some(own) if own.len() > queue_ids.len() => queue_ids.iter().for_each(|queue| own.remove(*queue)),
            _ => drop(self.by_owner.remove(&owner)),
        }
        for (queue, index) in self.positions_waiting_elsewhere(&owner, &queue_ids, index) {
            self.all[queue].waiting_elsewhere.remove(&index);
        }
        self.places -= queue_ids.len();
        queue_ids.into_iter().for_each(|queue| self.remove_position(queue, (place, index)));
        true
    }

    fn remove_position(&mut self, queue: QueueId, place: (u64, usize)) {
        let waiters = &mut self.all[queue].waiters;
        if waiters.len() == 1 {
            return self.drop_queue(queue);
        }
        let was_first = waiters.first() == Some(&place);
        waiters.remove(&place);
        if was_first && !self.is_blocked(queue) {
            self.free(queue);
        }
    }

    /// Whether another owner holds the lock exclusively, so that the head of the queue can't be granted.
    fn is_blocked(&self, queue: QueueId) -> bool {
        let Queue { holder, is_exclusive, .. } = &self.all[queue];
        *is_exclusive
            && holder.as_ref().and_then(Option::as_ref) != self.head(queue).map(|(_, head)| &head.owner)
    }

    fn drop_queue(&mut self, queue: QueueId) {
        self.looked_at(queue);
        self.watch(queue, None);
        let Queue { key, .. } = self.all.remove(queue);
        if let Some(names) = self.by_key.get_mut(&key.db) {
            names.remove(&key.name);
            if names.is_empty() {
                self.by_key.remove(&key.db);
            }
        }
    }
}

/// The queues that must be looked at.
impl Queues {
    /// Marks a queue: something that blocked it is gone.
    pub(crate) fn free(&mut self, queue: QueueId) {
        if self.all[queue].freed.is_none() {
            let number = self.next_number();
            self.all[queue].freed = Some(number);
            self.freed.insert((number, queue));
        }
    }

    /// Frees the queues of this name in all databases.
    pub(crate) fn free_name(&mut self, name: &[u8]) {
        let queue_ids: Vec<QueueId> =
            self.by_key.values().filter_map(|names| names.get(name)).copied().collect();
        queue_ids.into_iter().for_each(|queue| self.free(queue));
    }

    /// Frees all queues of a database; of all databases for `None`.
    pub(crate) fn free_all(&mut self, db: Option<Db>) {
        let queue_ids = self.all.iter().filter(|(_, queue)| db.is_none_or(|db| queue.key.db == db));
        let queue_ids: Vec<QueueId> = queue_ids.map(|(queue, _)| queue).collect();
        queue_ids.into_iter().for_each(|queue| self.free(queue));
    }

    /// Updates what the queue knows of the lock before a queue.
    pub(crate) fn watch(&mut self, queue: QueueId, lock: Option<&Lock>) {
        self.all[queue].is_exclusive = lock.is_some_and(Lock::is_exclusive);
        self.set_due(queue, lock.map(Lock::earliest));
        let holder = lock.map(Lock::only);
        if self.all[queue].holder.as_ref().map(Option::as_ref) == holder {
            return;
        }
        let holder = holder.map(Option::<&Owner>::cloned);
        if let Some(old) = core::mem::replace(&mut self.all[queue].holder, holder.clone())
            && let Some(queue_ids) = self.by_holder.get_mut(&old)
        {
            queue_ids.remove(&queue);
            if queue_ids.is_empty() {
                self.by_holder.remove(&old);
            }
        }
        if let Some(holder) = holder {
            self.by_holder.entry(holder).or_default().insert(queue);
        }
    }

    /// Whether there is a time at which a queue must be looked at.
    pub(crate) fn has_due(&self, queue: QueueId) -> bool {
        self.all[queue].due.is_some()
    }

    /// Sets when a queue must be looked at, even if it was not freed.
    pub(crate) fn set_due(&mut self, queue: QueueId, due: Option<Millis>) {
        let old = core::mem::replace(&mut self.all[queue].due, due);
        if old != due {
            old.map(|old| self.by_next_check.remove(&(old, queue)));
            self.by_next_check.extend(due.map(|due| (due, queue)));
        }
    }

    /// Removes the mark of a queue.
    pub(crate) fn looked_at(&mut self, queue: QueueId) {
        if let Some(number) = self.all[queue].freed.take() {
            self.freed.remove(&(number, queue));
        }
    }

    /// The last number. Queues that are freed from now on have higher ones.
    pub(crate) fn last_number(&self) -> u64 {
        self.number
    }

    /// The freed queues with higher numbers than this, in the order in which they were freed.
    pub(crate) fn freed_after(&self, number: u64) -> impl Iterator<Item = QueueId> {
        self.freed.range((number + 1, 0)..).map(|(_, queue)| *queue)
    }

    /// The queues whose lock has a lease that is over at `now`, earliest first.
    pub(crate) fn due(&self, now: Millis) -> impl Iterator<Item = QueueId> {
        self.by_next_check.iter().take_while(move |(due, _)| *due <= now).map(|(_, queue)| *queue)
    }

    /// Whether a queue must be looked at before a request for its key is decided.
    pub(crate) fn is_open(&self, queue: QueueId, now: Millis) -> bool {
        let queue = &self.all[queue];
        queue.freed.is_some() || queue.due.is_some_and(|due| due <= now)
    }

    pub(crate) fn has_open(&self, now: Millis) -> bool {
        !self.freed.is_empty() || self.due(now).next().is_some()
    }

    /// When the next wait ends, or the next lease that has waiters behind it.
    pub fn next_due(&self) -> Option<Millis> {
        let due = self.by_next_check.first().map(|(due, _)| *due);
        let timeout = self.timeouts.first().map(|(until, _)| *until);
        due.into_iter().chain(timeout).min()
    }

    /// A waiter whose wait is over at `now`.
    pub(crate) fn timed_out(&self, now: Millis) -> Option<WaiterId> {
        let (_, index) = self.timeouts.first().filter(|(until, _)| *until <= now)?;
        Some(self.entry(*index).0)
    }
}
