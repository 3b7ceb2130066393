//! The search for one wait: does it close a cycle with the waits that came before it?

use super::budget::{OutOfSteps, Steps};
use super::builder::Builder;
use super::graph::{Edge, Graph};
use super::shortcuts::{self, Proof};
use super::view::{Deadlock, View};
use crate::keyspace::Keyspace;
use crate::queue::Waiter;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

/// What the search for one wait has found.
pub(super) enum Finding {
    NoCycle,
    /// No cycle among the keys within reach, but other keys are involved.
    Partial,
    Cycle {
        deadlock: Deadlock,
        /// Whether the cycle goes through this wait. Otherwise it goes through another wait of the same owner.
        is_direct: bool,
    },
}

/// Searches for the shortest cycle through the owner of a waiter.
pub(super) fn search<K: Keyspace>(
    view: &mut View<'_, K>,
    waiter: &Waiter,
    steps: &mut Steps,
) -> Result<Finding, OutOfSteps> {
    match shortcuts::exclude_cycle(view, waiter, steps)? {
        Proof::NoCycle => return Ok(Finding::NoCycle),
        Proof::NoCycleWithinReach => return Ok(Finding::Partial),
        Proof::Nothing => {}
    }

    let mut builder = Builder::new(waiter.id.number, Some(waiter.owner.clone()));
    let requester = builder.add_task(waiter.wait.user, waiter);
    builder.run(view, steps)?;

    // The rest is linear in the size of the graph, so the steps for the copy have paid for it.
    let graph = &mut builder.graph;
    while graph.simulate_step() {}

    let cycle = shortest_cycle(graph, requester).and_then(|edges| {
        let is_direct = graph.waits[edges.first()?.wait].id == waiter.id;
        Some(Finding::Cycle { deadlock: graph.describe(view, waiter.id, &edges)?, is_direct })
    });

    Ok(cycle.unwrap_or(if builder.is_partial { Finding::Partial } else { Finding::NoCycle }))
}

/// A breadth-first search from the requester through the deadlocked tasks back to the requester.
fn shortest_cycle(graph: &Graph, requester: usize) -> Option<Vec<Edge>> {
    // For each task, the edge that led to it first.
    let mut reached_by: Vec<Option<Edge>> = vec![None; graph.tasks.len()];
    // These two make sure that the holders and waiters of each key are followed only once.
    let mut has_followed_holders = vec![false; graph.keys.len()];
    let mut followed_waits: Vec<usize> = graph.keys.iter().map(|key| key.head).collect();
    let mut open = VecDeque::from([requester]);

    while let Some(task) = open.pop_front()
        && reached_by[requester].is_none()
    {
        let mut follow = |next: usize, edge: Edge| {
            if reached_by[next].is_none() {
                reached_by[next] = Some(edge);
                open.push_back(next);
            }
        };

        for &wait in graph.tasks[task].waits.iter().filter(|wait| graph.waits[**wait].is_pending) {
            for position in &graph.waits[wait].positions {
                let key = position.key;

                if !has_followed_holders[key] && !graph.admits(key, wait) {
                    for holder in graph.other_holders(key, wait) {
                        follow(holder, Edge { wait, key, is_held: true });
                    }
                    // The requester's own lease was skipped here, and later tasks must still find it.
                    has_followed_holders[key] = task != requester;
                }

                for ahead in graph.keys[key].waits.get(followed_waits[key]..position.index).unwrap_or(&[]) {
                    follow(graph.waits[*ahead].task, Edge { wait, key, is_held: false });
                }
                followed_waits[key] = followed_waits[key].max(position.index);
            }
        }
    }

    let previous = |edge: &Edge| {
        let task = graph.waits[edge.wait].task;
        reached_by[task].filter(|_| task != requester)
    };
    let mut edges: Vec<Edge> = core::iter::successors(Some(reached_by[requester]?), previous).collect();

    edges.reverse();
    Some(edges)
}
