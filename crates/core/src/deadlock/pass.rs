//! One search for many waits together. It works in slices, and ends the youngest wait of each cycle.
//!
//! After the simulation, every pending wait is blocked by another pending wait. So a walk from blocker to blocker must
//! run into a cycle. The pass removes the youngest wait of that cycle, continues the simulation, and walks again, until
//! no wait is pending. The cost is linear in the size of the graph and in the lengths of the reported cycles.

use super::budget::{OutOfSteps, Steps, VISIT};
use super::builder::Builder;
use super::graph::{Edge, Graph};
use super::view::{Deadlock, View};
use crate::keyspace::Keyspace;
use crate::request::Arrival;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

/// The steps that it costs to describe, log and answer one deadlock, apart from the length of its cycle.
const REPORT: u64 = 100;

#[derive(Clone, Debug)]
pub(super) struct Pass {
    /// The waits that were queued unsearched.
    waits: BTreeSet<Arrival>,
    /// The last of them that the builder has got.
    last_added: Arrival,
    builder: Builder,
    /// `None` until the graph is complete.
    walk: Option<Walk>,
}

/// The walk from blocker to blocker.
#[derive(Clone, Debug)]
struct Walk {
    graph: Graph,
    states: Vec<WaitState>,
    path: Vec<Edge>,
    /// The wait to which the last edge of the path leads.
    current: Option<usize>,
    /// The waits of earlier paths. The next path begins at the last one, so a long way to a cycle is walked only once.
    resume_at: Vec<usize>,
    /// The waits below this index are no longer pending.
    finished: usize,
    /// Whether a cycle of the copy had dissolved in the live queues.
    is_stale: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct WaitState {
    /// The wait's index in the path.
    on_path: Option<usize>,
    is_in_resume_list: bool,
    /// The keys before this index don't block it.
    first_blocked: usize,
}

impl Pass {
    /// Begins a pass over these waits. `last_number` is the number of the latest request.
    pub(super) fn new(waits: BTreeSet<Arrival>, last_number: u64) -> Self {
        Self { waits, last_added: Arrival(0), builder: Builder::new(last_number, None), walk: None }
    }

    /// Continues until the pass is finished, or the steps are used up.
    pub(super) fn run<K: Keyspace>(
        &mut self,
        view: &mut View<'_, K>,
        steps: &mut Steps,
        found: &mut Vec<Deadlock>,
    ) -> Result<(), OutOfSteps> {
        if self.walk.is_none() {
            self.build(view, steps)?;
        }

        let walk = self.walk.get_or_insert_with(|| Walk::new(core::mem::take(&mut self.builder).graph));
        walk.run(view, steps, found)
    }

    /// The waits that must be searched again after this pass: all, if its copy was too old to be trusted.
    pub(super) fn into_undecided(self) -> BTreeSet<Arrival> {
        if self.walk.is_some_and(|walk| walk.is_stale) { self.waits } else { BTreeSet::new() }
    }

    fn build<K: Keyspace>(&mut self, view: &mut View<'_, K>, steps: &mut Steps) -> Result<(), OutOfSteps> {
        let added = self.last_added;

        for &arrival in self.waits.range(added..).skip_while(|arrival| **arrival == added) {
            steps.take(VISIT)?;
            self.last_added = arrival;

            if let Some(waiter) = view.waiter(arrival) {
                self.builder.add_task(waiter.wait.user, waiter);
            }
        }

        self.builder.run(view, steps)
    }
}

impl Walk {
    fn new(graph: Graph) -> Self {
        Self {
            states: vec![WaitState::default(); graph.waits.len()],
            graph,
            path: Vec::new(),
            current: None,
            resume_at: Vec::new(),
            finished: 0,
            is_stale: false,
        }
    }

    fn run<K: Keyspace>(
        &mut self,
        view: &View<'_, K>,
        steps: &mut Steps,
        found: &mut Vec<Deadlock>,
    ) -> Result<(), OutOfSteps> {
        while self.finished < self.graph.waits.len() {
            steps.take(1)?;
            if self.graph.simulate_step() {
                continue;
            }

            match self.current {
                None => self.begin_path(),
                Some(wait) => {
                    if let Some(start) = self.states[wait].on_path {
                        steps.take(REPORT)?;
                        found.extend(self.break_cycle(view, start));
                    } else {
                        steps.take(VISIT)?;
                        self.follow_blocker(wait);
                    }
                }
            }
        }

        Ok(())
    }

    /// Tries the next wait as the start of a path.
    fn begin_path(&mut self) {
        let wait = self.resume_at.pop().unwrap_or(self.finished);
        self.states[wait].is_in_resume_list = false;

        if self.graph.waits[wait].is_pending {
            self.current = Some(wait);
        } else if wait == self.finished {
            self.finished += 1;
        }
    }

    /// Extends the path by what blocks a wait at one of its keys: a holder, or else the first waiter.
    fn follow_blocker(&mut self, wait: usize) {
        let position = self.graph.waits[wait].positions[self.states[wait].first_blocked];
        let key = position.key;
        let is_held = !self.graph.admits(key, wait);

        let blocker = if is_held {
            // A semaphore was not deadlocked before its last holder began to wait, so the youngest holder is followed.
            let holder = self.graph.other_holders(key, wait).next_back();
            holder.and_then(|task| self.pending_wait_of(task))
        } else {
            let key = &self.graph.keys[key];
            key.waits.get(key.head).copied().filter(|head| *head != wait)
        };

        if blocker.is_none() {
            self.states[wait].first_blocked += 1;
            return;
        }

        self.states[wait].on_path = Some(self.path.len());
        self.path.push(Edge { wait, key, is_held });
        self.current = blocker;
    }

    fn pending_wait_of(&mut self, task: usize) -> Option<usize> {
        let waits = &mut self.graph.tasks[task].waits;

        while waits.last().is_some_and(|wait| !self.graph.waits[*wait].is_pending) {
            waits.pop();
        }
        waits.last().copied()
    }

    /// Removes one wait of the cycle that begins at this index of the path, and ends the path.
    fn break_cycle<K: Keyspace>(&mut self, view: &View<'_, K>, start: usize) -> Option<Deadlock> {
        let mut cycle = self.path[start..].to_vec();
        self.end_path();

        // If a wait has ended by itself meanwhile, its removal breaks the cycle, and nobody is refused.
        let ids = cycle.iter().map(|edge| self.graph.waits[edge.wait].id);
        let (index, victim) =
            ids.enumerate().max_by_key(|(_, id)| (view.waiter(id.arrival).is_none(), id.number))?;

        cycle.rotate_left(index);
        self.graph.end_wait(cycle[0].wait);

        let deadlock = self.graph.describe(view, victim, &cycle);
        self.is_stale |= deadlock.is_none();
        deadlock
    }

    fn end_path(&mut self) {
        self.current = None;

        for Edge { wait, .. } in self.path.drain(..) {
            let state = &mut self.states[wait];
            state.on_path = None;

            if !core::mem::replace(&mut state.is_in_resume_list, true) {
                self.resume_at.push(wait);
            }
        }
    }
}
