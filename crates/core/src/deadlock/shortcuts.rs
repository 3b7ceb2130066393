//! Reasons why a request closes no cycle, found without the simulation.
//!
//! A new request is the last in its queues, so nobody waits behind it. Others can only wait for a lock that its task
//! holds. It therefore closes no cycle unless one of its own keys depends on such a lock. A walk from either end can show
//! that none does.

use super::{Search, VISITS_MAX};
use crate::key::Key;
use crate::keyspace::Keyspace;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// How many visits each walk gets at first.
const FEW_VISITS: usize = 32;

impl<'a, K: Keyspace> Search<'a, K> {
    /// Whether a shortcut shows that the request closes no cycle among the keys within reach. `names` are its keys, or
    /// none if it is queued already.
    ///
    /// Others may wait behind a request that is queued already. They came later, so a cycle through them is theirs to
    /// find.
    pub(super) fn excludes_cycle(&mut self, names: &[Key<'a>]) -> bool {
        let queues = self.queues;
        let Some(request) = queues.requests_of(self.asker).next() else {
            return self.excludes_cycle_at(names);
        };

        let queued_keys: Vec<Key<'a>> =
            queues.queues_of_owner(self.asker).map(|queue| queues.key(queue)).collect();
        let is_only_request = names.is_empty() && queued_keys.len() == request.key_count();

        is_only_request && !request.is_upgrade() && self.excludes_cycle_at(&queued_keys)
    }

    /// The same, for an asker that waits for these keys and no others.
    ///
    /// Either walk can be long where the other is short. So they take turns, with a growing limit.
    fn excludes_cycle_at(&mut self, keys: &[Key<'a>]) -> bool {
        if keys.iter().any(|key| self.is_held_by_task(*key)) {
            return false;
        }

        let mut limit = FEW_VISITS;
        loop {
            self.is_partial = false;
            self.visits_left = limit;
            if self.asker_may_hold_up(keys) == Some(false) {
                return true;
            }

            self.visits_left = limit;
            if keys.iter().all(|key| self.is_clear(*key)) {
                return true;
            }

            self.visits_left = limit;
            match self.depends_on_asker(keys) {
                Some(depends) => return !depends,
                None if limit == VISITS_MAX => return false,
                None => limit = (limit * 4).min(VISITS_MAX),
            }
        }
    }

    /// Whether another owner of the asker's task holds this key.
    fn is_held_by_task(&mut self, key: Key<'_>) -> bool {
        if self.holding.is_empty() || !self.keys.reaches(key) {
            return false;
        }

        let key = self.keys.open(key);
        let lock = self.keys.find(key).lock();
        lock.is_some_and(|lock| self.holding.iter().any(|owner| lock.get(owner).is_some()))
    }

    /// Walks backwards from the asker: whether its task may hold up one of these keys; `None` if there is too much to
    /// visit.
    ///
    /// An owner that is held up holds up the keys that it holds or waits for. Each of those holds up its waiters, and
    /// their tasks.
    fn asker_may_hold_up(&mut self, keys: &[Key<'a>]) -> Option<bool> {
        let queues = self.queues;
        let mut open: Vec<Key<'a>> = Vec::new();

        // The holder of a freed key may be another one than the queue knows.
        for queue in queues.freed_after(0) {
            self.visit(1)?;
            open.push(queues.key(queue));
        }
        for owner in self.holding.clone().into_iter().chain([self.asker]) {
            self.add_held_keys(owner, &[], &mut open)?;
        }
        if open.is_empty() {
            return Some(false);
        }

        let wanted: BTreeSet<Key<'a>> = keys.iter().copied().collect();
        let without_queue: Vec<Key<'a>> =
            keys.iter().copied().filter(|key| queues.waiting(*key) == 0).collect();
        let mut seen_keys: BTreeSet<Key<'a>> = BTreeSet::new();

        while let Some(key) = open.pop() {
            if wanted.contains(&key) {
                return Some(true);
            }
            if !seen_keys.insert(key) {
                continue;
            }

            for (_, waiter) in queues.waiters(key) {
                for queue in queues.queues_of_owner(waiter.owner.as_bytes()) {
                    self.visit(1)?;
                    open.push(queues.key(queue));
                }
                for owner in waiter.holding().iter().chain([&waiter.owner]) {
                    self.add_held_keys(owner.as_bytes(), &without_queue, &mut open)?;
                }
            }
        }

        Some(false)
    }

    /// Adds the keys that this owner may hold, among those with waiters and the `others`.
    fn add_held_keys(&mut self, owner: &[u8], others: &[Key<'a>], keys: &mut Vec<Key<'a>>) -> Option<()> {
        let queues = self.queues;
        self.visit(1)?;

        for key in queues.held_alone_by(owner) {
            self.visit(1)?;
            keys.push(key);
        }

        // The queue does not know who holds these.
        for key in queues.crowded().chain(others.iter().copied()) {
            self.visit(1)?;
            if !self.keys.reaches(key) || self.lock(key).is_some_and(|lock| lock.get(owner).is_some()) {
                keys.push(key);
            }
        }

        Some(())
    }

    /// Whether no holder is blocked, and no waiter waits for another key. Then all waiters are granted in order.
    fn is_clear(&mut self, key: Key<'_>) -> bool {
        if self.queues.waiting_elsewhere(key).next().is_some() {
            return false;
        }

        let asker = self.asker;
        self.holders(key).is_some_and(|holders| holders.iter().all(|holder| holder.owner == asker))
    }

    /// Walks forwards: whether these keys depend on a key that the asker or its task holds; `None` if there is too much
    /// to visit.
    ///
    /// A key depends on the keys that its blocked holders wait for, and on the other keys of its waiters. A waiter for
    /// one key leads nowhere else, so the length of a queue costs nothing.
    fn depends_on_asker(&mut self, keys: &[Key<'a>]) -> Option<bool> {
        let queues = self.queues;
        let mut seen_keys: BTreeSet<Key<'a>> = keys.iter().copied().collect();
        let mut seen_owners: BTreeSet<&[u8]> = BTreeSet::new();
        let mut open = keys.to_vec();

        while let Some(key) = open.pop() {
            let holders = self.holders(key)?;
            if holders.iter().any(|holder| holder.waiter == self.asker) {
                return Some(true);
            }

            let blocked_holders = holders.iter().map(|holder| holder.waiter);
            let waiters_elsewhere = queues.waiting_elsewhere(key).map(|waiter| waiter.owner.as_bytes());

            for owner in blocked_holders.chain(waiters_elsewhere) {
                self.visit(1)?;

                if seen_owners.insert(owner) {
                    let wanted = queues.queues_of_owner(owner).map(|queue| queues.key(queue));
                    open.extend(wanted.filter(|key| seen_keys.insert(*key)));
                }
            }
        }

        Some(false)
    }
}
