//! Decides when each wait is searched: at once while the budget lasts, and otherwise in the deferred work.

use super::budget::{Budget, OutOfSteps, Steps};
use super::pass::Pass;
use super::search::{Finding, search};
use super::view::{Deadlock, View};
use crate::keyspace::Keyspace;
use crate::queue::Waiter;
use crate::request::Arrival;
use crate::time::Moment;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Up to this many deferred waits are searched one by one. More would repeat each other's work, and get a pass.
const ONE_BY_ONE_MAX: usize = 64;

/// The budget, and the searches that are still to be done.
#[derive(Clone, Debug, Default)]
pub(crate) struct Detector {
    budget: Budget,
    /// The waits that may have closed a cycle, and that the running pass does not cover.
    unsearched: BTreeSet<Arrival>,
    pass: Option<Box<Pass>>,
    /// When the next slice can run; `None` without deferred searches.
    due: Option<Moment>,
}

impl Detector {
    /// Searches for a cycle that a new waiter closes. If the budget is used up or keys are out of reach, it returns `None`
    /// and leaves the waiter to [`run_slice`](Self::run_slice).
    pub(crate) fn check<K: Keyspace>(&mut self, view: &mut View<'_, K>, waiter: &Waiter) -> Option<Deadlock> {
        let mut steps = self.budget.for_request(waiter.queues().len(), view.now);
        let finding = search(view, waiter, &mut steps);
        self.budget.charge(&steps);

        match finding {
            Ok(Finding::NoCycle) => None,
            // While searches are deferred, a cycle through another wait of the owner may be older than this request.
            Ok(Finding::Cycle { deadlock, is_direct }) if is_direct || self.due.is_none() => Some(deadlock),
            Ok(Finding::Cycle { .. } | Finding::Partial) | Err(OutOfSteps) => {
                self.defer(waiter.id.arrival);
                None
            }
        }
    }

    /// Leaves the search for a waiter to [`run_slice`](Self::run_slice).
    pub(crate) fn defer(&mut self, waiter: Arrival) {
        self.unsearched.insert(waiter);
        self.due = Some(self.budget.next_slice());
    }

    /// Drops the deferred search for a wait that has ended.
    pub(crate) fn forget(&mut self, waiter: Arrival) {
        self.unsearched.remove(&waiter);
    }

    /// Drops all deferred searches.
    pub(crate) fn clear(&mut self) {
        self.unsearched.clear();
        self.pass = None;
        self.due = None;
    }

    /// When [`run_slice`](Self::run_slice) has work and budget.
    pub(crate) fn due(&self) -> Option<Moment> {
        self.due
    }

    /// Does one slice of the deferred searches, if one is due. All keys must be within reach.
    ///
    /// The caller must end the waits of the victims before the next call.
    pub(crate) fn run_slice<K: Keyspace>(&mut self, view: &mut View<'_, K>) -> Vec<Deadlock> {
        let mut found = Vec::new();
        if self.due.is_none_or(|due| view.now < due) {
            return found;
        }

        let mut steps = self.budget.for_slice(view.now);
        if let Some(pass) = &mut self.pass {
            if pass.run(view, &mut steps, &mut found).is_ok()
                && let Some(pass) = self.pass.take()
            {
                self.unsearched.append(&mut pass.into_undecided());
            }
        } else if self.search_one_by_one(view, &mut steps, &mut found).is_err() {
            let waits = core::mem::take(&mut self.unsearched);
            self.pass = Some(Box::new(Pass::new(waits, view.queues.last_number())));
        }
        self.budget.charge(&steps);

        let has_more = self.pass.is_some() || !self.unsearched.is_empty();
        self.due = has_more.then(|| self.budget.next_slice());
        found
    }

    /// Searches the waits in the order of their arrival, up to the first deadlock. That refuses exactly the waits that
    /// immediate searches would have refused. In a cluster, this is how most cycles across slots are found.
    fn search_one_by_one<K: Keyspace>(
        &mut self,
        view: &mut View<'_, K>,
        steps: &mut Steps,
        found: &mut Vec<Deadlock>,
    ) -> Result<(), OutOfSteps> {
        if self.unsearched.len() > ONE_BY_ONE_MAX {
            return Err(OutOfSteps);
        }

        while found.is_empty()
            && let Some(&arrival) = self.unsearched.first()
        {
            if let Some(waiter) = view.waiter(arrival)
                && let Finding::Cycle { deadlock, .. } = search(view, waiter, steps)?
            {
                found.push(deadlock);
            }

            self.unsearched.remove(&arrival);
        }

        Ok(())
    }

    /// Leaves no budget until this time.
    #[cfg(test)]
    pub(crate) fn use_up_budget(&mut self, until: Moment) {
        self.budget.use_up(until);
    }

    /// How many steps all searches have taken.
    #[cfg(test)]
    pub(crate) fn steps(&self) -> u64 {
        self.budget.total()
    }
}
