//! The table with the entries of LOCK.LOG from all nodes.

use super::numbering::{Numbering, refusal_notes};
use crate::format::short_duration;
use crate::top::log::Entry;
use crate::top::subject::Subject;
use crate::top::table::{Column, Table};
use crate::top::view::{LockId, View};

pub(crate) fn table(view: &View) -> Table<Subject> {
    let numbering = Numbering::new(view.nodes.len());
    let mut table = numbering.table(vec![
        Column::number("AGO"),
        Column::text("EVENT"),
        Column::text("KEY"),
        Column::text("WHAT WENT WRONG"),
    ]);

    for (node, entry) in merge_logs(view) {
        table.push(Subject::Entry { node, entry: entry.clone() }, numbering.row(&[node], cells(entry)));
    }

    table.notes = refusal_notes(view, |snapshot| &snapshot.log);
    if view.is_complete() {
        table.placeholder = "nothing went wrong";
    }

    table
}

/// All entries, newest first, each with the index of its node.
fn merge_logs(view: &View) -> Vec<(usize, &Entry)> {
    let mut entries = Vec::new();
    for (node, snapshot) in view.snapshots() {
        entries.extend(snapshot.log.iter().flatten().map(|entry| (node, entry)));
    }

    entries.sort_by_key(|(_, entry)| entry.age());
    entries
}

fn cells(entry: &Entry) -> Vec<String> {
    let key = LockId::of_entry(entry).to_cell();

    vec![short_duration(entry.age()), entry.event_with_count(), key, entry.summary()]
}
