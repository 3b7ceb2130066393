//! Reasons why a request closes no cycle, found without walking a queue.
//!
//! A new request is the last in its queues, so nobody waits behind it. Others can only wait for a lock that its task
//! holds. It therefore closes no cycle if nobody waits for such a lock, or if its own keys don't depend on one.

use super::Search;
use crate::key::Key;
use crate::keyspace::Keyspace;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// How many locks with several holders are looked at in any case.
const FEW_LOCKS: usize = 32;

impl<'a, K: Keyspace> Search<'a, K> {
    /// Whether a shortcut shows that the request closes no cycle among the keys within reach. `names` are its keys, or
    /// none if it is queued already.
    ///
    /// Others may wait behind a request that is queued already. They came later, so a cycle through them is theirs to
    /// find.
    pub(super) fn excludes_cycle(&mut self, names: &[Key<'a>]) -> bool {
        let queue = self.queue;
        let Some(request) = queue.requests_of(self.asker).next() else {
            return self.excludes_cycle_at(names);
        };

        let queued_keys: Vec<Key<'a>> =
            queue.lines_of_owner(self.asker).map(|line| queue.key(line)).collect();
        let is_only_request = names.is_empty() && queued_keys.len() == request.key_count();

        is_only_request && !request.is_upgrade() && self.excludes_cycle_at(&queued_keys)
    }

    /// The same, for an asker that waits for these keys and no others. The cheapest checks come first.
    fn excludes_cycle_at(&mut self, keys: &[Key<'a>]) -> bool {
        if keys.iter().any(|key| self.is_held_by_task(*key)) {
            return false;
        }

        let waiters = keys.iter().map(|key| self.queue.waiting(*key)).sum();

        !self.may_be_waited_for(FEW_LOCKS)
            || keys.iter().all(|key| self.is_clear(*key))
            || !self.may_be_waited_for(waiters)
            || self.depends_on_asker(keys) == Some(false)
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

    /// Whether somebody may wait for a key that the asker or its task holds. Locks with several holders must be looked
    /// at for that. If there are more than `most`, the answer is yes.
    fn may_be_waited_for(&mut self, most: usize) -> bool {
        let (queue, asker) = (self.queue, self.asker);

        queue.is_waited_for(asker)
            || self.holding.iter().any(|owner| queue.is_waited_for(owner))
            // The holder of a freed key may be another one than the queue knows.
            || queue.freed_after(0).next().is_some()
            || queue.crowded().nth(most).is_some()
            || queue.crowded().any(|key| {
                !self.keys.reaches(key)
                    || self.lock(key).is_some_and(|lock| lock.get(asker).is_some())
                    || self.is_held_by_task(key)
            })
    }

    /// Whether no holder is blocked, and no waiter waits for another key. Then all waiters are granted in order.
    fn is_clear(&mut self, key: Key<'_>) -> bool {
        if self.queue.entangled(key).next().is_some() {
            return false;
        }

        let asker = self.asker;
        self.holders(key).is_some_and(|holders| holders.iter().all(|holder| holder.owner == asker))
    }

    /// Whether these keys depend on a key that the asker or its task holds; `None` if there is too much to visit.
    ///
    /// A key depends on the keys that its blocked holders wait for, and on the other keys of its waiters. A waiter for
    /// one key leads nowhere else, so the length of a queue costs nothing.
    fn depends_on_asker(&mut self, keys: &[Key<'a>]) -> Option<bool> {
        let queue = self.queue;
        let mut seen_keys: BTreeSet<Key<'a>> = keys.iter().copied().collect();
        let mut seen_owners: BTreeSet<&[u8]> = BTreeSet::new();
        let mut open = keys.to_vec();
        self.visits = 0;

        while let Some(key) = open.pop() {
            let holders = self.holders(key)?;
            if holders.iter().any(|holder| holder.waiter == self.asker) {
                return Some(true);
            }

            let blocked_holders = holders.iter().map(|holder| holder.waiter);
            let entangled_waiters = queue.entangled(key).map(|waiter| waiter.owner.as_bytes());

            for owner in blocked_holders.chain(entangled_waiters) {
                self.visit(1)?;

                if seen_owners.insert(owner) {
                    let wanted = queue.lines_of_owner(owner).map(|line| queue.key(line));
                    open.extend(wanted.filter(|key| seen_keys.insert(*key)));
                }
            }
        }

        Some(false)
    }
}
