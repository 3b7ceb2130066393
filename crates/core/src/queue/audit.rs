//! Checks that every part of the queue says the same.

use super::{Positions, Queues};
use crate::owner::Owner;
use std::collections::{BTreeMap, BTreeSet};
use std::vec::Vec;

impl Queues {
    pub(crate) fn audit(&self) {
        let mut places_of: BTreeMap<&Owner, usize> = BTreeMap::new();
        for (index, waiter) in &self.waiters {
            *places_of.entry(&waiter.owner).or_default() += waiter.queue_ids.len();
            assert!(waiter.stopped < waiter.queue_ids.len());
            assert!(waiter.wait.until.is_none_or(|until| self.timeouts.contains(&(until, index))));
            for queue in &waiter.queue_ids {
                assert!(self.all[*queue].waiters.contains(&(waiter.place, index)));
                assert_eq!(self.by_owner[&waiter.owner].get(*queue), Some(index));
            }
        }
        let mut places = 0;
        for (index, queue) in &self.all {
            assert_eq!(self.queue_of(queue.key.as_key()), Some(index));
            let standing: Vec<_> = self.waiters(queue.key.as_key()).map(|(_, waiter)| waiter).collect();
            assert!(!standing.is_empty(), "a queue without waiters");
            let waiting_elsewhere = standing.iter().filter(|waiter| places_of[&waiter.owner] > 1).count();
            assert_eq!(queue.waiting_elsewhere.len(), waiting_elsewhere);
            assert!(queue.waiting_elsewhere.iter().all(|index| places_of[&self.waiters[*index].owner] > 1));
            assert!(queue.due.is_none_or(|due| self.by_next_check.contains(&(due, index))));
            assert!(queue.freed.is_none_or(|number| self.freed.contains(&(number, index))));
            assert!(queue.holder.as_ref().is_none_or(|holder| self.by_holder[holder].contains(&index)));
            places += standing.len();
        }
        let queue_ids =
            |has: &dyn Fn(&super::Queue) -> bool| self.all.iter().filter(|(_, queue)| has(queue)).count();
        let holding = self
            .waiters
            .iter()
            .flat_map(|(index, waiter)| waiter.holding.iter().map(move |owner| (owner.clone(), index)));
        assert_eq!(self.by_holding, holding.collect());
        assert_eq!(places, self.places);
        assert_eq!(places, self.by_owner.values().map(Positions::len).sum::<usize>());
        assert!(self.by_owner.values().all(|positions| positions.len() > 0));
        assert_eq!(self.by_key.values().map(BTreeMap::len).sum::<usize>(), self.all.len());
        assert_eq!(self.by_next_check.len(), queue_ids(&|queue| queue.due.is_some()));
        assert_eq!(self.freed.len(), queue_ids(&|queue| queue.freed.is_some()));
        assert_eq!(
            self.by_holder.values().map(BTreeSet::len).sum::<usize>(),
            queue_ids(&|queue| queue.holder.is_some())
        );
        assert!(self.by_holder.values().all(|queue_ids| !queue_ids.is_empty()));
        assert_eq!(self.timeouts.len(), self.waiters.iter().filter(|(_, w)| w.wait.until.is_some()).count());
    }
}
