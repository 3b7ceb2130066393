//! The table of the locks with the most waiters.

use std::collections::BTreeMap;
use std::time::Duration;

use super::numbering::{Numbering, refusal_notes};
use crate::format::{self, short_duration};
use crate::query::Queue;
use crate::top::subject::Subject;
use crate::top::table::{Column, SortOrder, Table};
use crate::top::view::{LockId, View};

const SORT_ORDERS: [SortOrder<MergedQueue>; 4] = [
    SortOrder { column: "WAITING", compare: |a, b| b.waiters.cmp(&a.waiters) },
    SortOrder { column: "LONGEST", compare: |a, b| b.waited.cmp(&a.waited) },
    SortOrder { column: "KEY", compare: |a, b| a.lock.key.cmp(&b.lock.key) },
    SortOrder { column: "FOR", compare: |a, b| b.held.cmp(&a.held) },
];

/// `sort_index` selects one of [`SORT_ORDERS`], and wraps around after the last.
pub(crate) fn table(view: &View, sort_index: usize) -> Table<Subject> {
    let order = &SORT_ORDERS[sort_index % SORT_ORDERS.len()];
    let mut queues = merge_queues(view);
    queues.sort_by(order.compare);

    let numbering = Numbering::new(view.nodes.len());
    let mut table = numbering.table(vec![
        Column::number("WAITING"),
        Column::number("LONGEST"),
        Column::text("KEY"),
        Column::text("HELD BY"),
        Column::number("FOR"),
    ]);
    table.mark_sorted_by(order.column);

    for queue in queues {
        let cells = numbering.row(&queue.nodes, queue.cells());
        table.push(Subject::Lock { id: queue.lock, owner: Vec::new() }, cells);
    }

    table.notes = refusal_notes(view, |snapshot| &snapshot.queues);
    if view.is_complete() {
        table.placeholder = "nobody waits";
    }

    table
}

/// With Redlock, several nodes can have a queue for the same lock. These become one row.
fn merge_queues(view: &View) -> Vec<MergedQueue> {
    let mut by_lock = BTreeMap::new();

    for (node, snapshot) in view.snapshots() {
        for queue in snapshot.queues.iter().flatten() {
            let lock = LockId { db: queue.db, key: queue.key.clone() };
            let merged = by_lock.entry(lock.clone()).or_insert(MergedQueue { lock, ..Default::default() });
            merged.add(node, queue);
        }
    }

    by_lock.into_values().collect()
}

/// The queues of one lock on all nodes. Each number is the highest that any node reports.
#[derive(Default)]
struct MergedQueue {
    lock: LockId,
    nodes: Vec<usize>,
    waiters: u64,
    waited: Duration,
    holders: Vec<Vec<u8>>,
    held: Duration,
}

impl MergedQueue {
    fn add(&mut self, node: usize, queue: &Queue) {
        self.nodes.push(node);
        self.waiters = self.waiters.max(queue.waiters);
        self.waited = self.waited.max(queue.waited);

        for holder in &queue.holders {
            self.held = self.held.max(holder.held);

            if !self.holders.contains(&holder.owner) {
                self.holders.push(holder.owner.clone());
            }
        }
    }

    fn cells(&self) -> Vec<String> {
        let holders = match &self.holders[..] {
            [] => "nobody".to_owned(),
            [owner] => format::owner(owner),
            [owner, others @ ..] => format!("{} and {} more", format::owner(owner), others.len()),
        };

        // The module does not know for how long another library's lock has been held.
        let held = if self.held.is_zero() { "-".to_owned() } else { short_duration(self.held) };

        vec![self.waiters.to_string(), short_duration(self.waited), self.lock.to_cell(), holders, held]
    }
}
