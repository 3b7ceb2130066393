//! Checks that every part of the queue says the same.

use super::{Positions, Queue};
use crate::owner::Owner;
use std::collections::{BTreeMap, BTreeSet};
use std::vec::Vec;

impl Queue {
    pub(crate) fn audit(&self) {
        let mut places_of: BTreeMap<&Owner, usize> = BTreeMap::new();
        for (index, waiter) in &self.waiters {
            *places_of.entry(&waiter.owner).or_default() += waiter.lines.len();
            assert!(waiter.stopped < waiter.lines.len());
            assert!(waiter.wait.until.is_none_or(|until| self.timeouts.contains(&(until, index))));
            for line in &waiter.lines {
                assert!(self.lines[*line].waiters.contains(&(waiter.place, index)));
                assert_eq!(self.by_owner[&waiter.owner].get(*line), Some(index));
            }
        }
        let mut places = 0;
        for (index, line) in &self.lines {
            assert_eq!(self.line_of(line.key.as_key()), Some(index));
            let standing: Vec<_> = self.waiters(line.key.as_key()).map(|(_, waiter)| waiter).collect();
            assert!(!standing.is_empty(), "a line without waiters");
            let entangled = standing.iter().filter(|waiter| places_of[&waiter.owner] > 1).count();
            assert_eq!(line.entangled.len(), entangled);
            assert!(line.entangled.iter().all(|index| places_of[&self.waiters[*index].owner] > 1));
            assert!(line.due.is_none_or(|due| self.dues.contains(&(due, index))));
            assert!(line.freed.is_none_or(|number| self.freed.contains(&(number, index))));
            assert!(line.holder.as_ref().is_none_or(|holder| self.by_holder[holder].contains(&index)));
            places += standing.len();
        }
        let lines =
            |has: &dyn Fn(&super::Line) -> bool| self.lines.iter().filter(|(_, line)| has(line)).count();
        let holding = self
            .waiters
            .iter()
            .flat_map(|(index, waiter)| waiter.holding.iter().map(move |owner| (owner.clone(), index)));
        assert_eq!(self.by_holding, holding.collect());
        assert_eq!(places, self.places);
        assert_eq!(places, self.by_owner.values().map(Positions::len).sum::<usize>());
        assert!(self.by_owner.values().all(|positions| positions.len() > 0));
        assert_eq!(self.by_key.values().map(BTreeMap::len).sum::<usize>(), self.lines.len());
        assert_eq!(self.dues.len(), lines(&|line| line.due.is_some()));
        assert_eq!(self.freed.len(), lines(&|line| line.freed.is_some()));
        assert_eq!(
            self.by_holder.values().map(BTreeSet::len).sum::<usize>(),
            lines(&|line| line.holder.is_some())
        );
        assert!(self.by_holder.values().all(|lines| !lines.is_empty()));
        assert_eq!(self.timeouts.len(), self.waiters.iter().filter(|(_, w)| w.wait.until.is_some()).count());
    }
}
