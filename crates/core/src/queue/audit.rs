//! For tests: checks that the indexes of the queues agree with the waiters.

use super::positions::Positions;
use super::queues::{Holders, Queues};
use crate::owner::Owner;
use std::collections::{BTreeMap, BTreeSet};

impl Queues {
    pub(crate) fn audit(&self) {
        self.audit_waiters();
        self.audit_queues();
        self.audit_schedule();
    }

    fn audit_waiters(&self) {
        let mut timeouts = BTreeSet::new();
        let mut by_holding = BTreeSet::new();
        let mut positions = 0;

        for (arrival, waiter) in &self.waiters {
            assert_eq!(waiter.id.arrival, *arrival);
            assert!(waiter.blocked_at < waiter.queues.len());

            for queue in &waiter.queues {
                assert!(self.all[queue].waiters.contains(&waiter.position()));
                assert_eq!(self.by_owner[&waiter.owner].get(*queue), Some(*arrival));
            }

            timeouts.extend(waiter.wait.until.map(|_| (waiter.check_at, *arrival)));
            by_holding.extend(waiter.holding.iter().map(|owner| (owner.clone(), waiter.wait.user, *arrival)));
            positions += waiter.queues.len();
        }

        assert_eq!(self.timeouts, timeouts);
        assert_eq!(self.by_holding, by_holding);
        assert_eq!(self.positions, positions);
        assert_eq!(self.by_owner.values().map(Positions::len).sum::<usize>(), positions);
        assert!(self.by_owner.values().all(|positions| positions.len() > 0));
    }

    fn audit_queues(&self) {
        for (id, queue) in &self.all {
            assert_eq!(self.queue_of(queue.key.as_key()), Some(*id));
            assert!(!queue.waiters.is_empty(), "a queue without waiters");

            let arrivals = queue.waiters.iter().map(|position| position.arrival);
            let elsewhere = arrivals.filter(|arrival| self.by_owner[&self.waiters[arrival].owner].len() > 1);
            assert_eq!(queue.waiting_elsewhere, elsewhere.collect());
        }

        assert_eq!(self.all.values().map(|queue| queue.waiters.len()).sum::<usize>(), self.positions);
        assert_eq!(self.by_key.values().map(BTreeMap::len).sum::<usize>(), self.all.len());
    }

    fn audit_schedule(&self) {
        let mut by_due = BTreeSet::new();
        let mut by_mark = BTreeMap::new();
        let mut shared = BTreeSet::new();
        let mut sole_holders: BTreeMap<Owner, usize> = BTreeMap::new();

        for (id, queue) in &self.all {
            by_due.extend(queue.due.map(|due| (due, *id)));
            by_mark.extend(queue.mark.map(|mark| (mark, *id)));

            match &queue.holders {
                Holders::Nobody => {}
                Holders::One { owner, .. } => *sole_holders.entry(owner.clone()).or_default() += 1,
                Holders::Several => _ = shared.insert(*id),
            }
        }

        assert_eq!(self.by_due, by_due);
        assert_eq!(self.by_mark, by_mark);
        assert_eq!(self.shared, shared);
        assert_eq!(self.sole_holders, sole_holders);
    }
}
