//! With several nodes, each row and note begins with the numbers of the nodes that it is about, such as `1,3`.
//! With one node, the numbers are left out.

use std::collections::BTreeMap;

use crate::query::Answer;
use crate::top::subject::Subject;
use crate::top::table::{Column, Table};
use crate::top::view::{Snapshot, View};

#[derive(Clone, Copy)]
pub(super) struct Numbering {
    is_shown: bool,
}

impl Numbering {
    pub(super) fn new(node_count: usize) -> Self {
        Self { is_shown: node_count > 1 }
    }

    /// An empty table that has the column NODE before these columns, if it is needed.
    pub(super) fn table(self, mut columns: Vec<Column>) -> Table<Subject> {
        if self.is_shown {
            columns.insert(0, Column::text("NODE"));
        }

        Table::new(columns)
    }

    /// The cells of a row for [`Self::table`]. `nodes` has indexes.
    pub(super) fn row(self, nodes: &[usize], mut cells: Vec<String>) -> Vec<String> {
        if self.is_shown {
            cells.insert(0, numbers(nodes));
        }

        cells
    }

    pub(super) fn note(self, nodes: &[usize], message: String) -> String {
        if self.is_shown { format!("{}: {message}", numbers(nodes)) } else { message }
    }

    /// Takes pairs of a node's index and a message, and returns one note for each distinct message.
    pub(super) fn notes(self, messages: impl Iterator<Item = (usize, impl ToString)>) -> Vec<String> {
        let mut nodes_by_message: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (node, message) in messages {
            nodes_by_message.entry(message.to_string()).or_default().push(node);
        }

        nodes_by_message.into_iter().map(|(message, nodes)| self.note(&nodes, message)).collect()
    }
}

/// Notes with the errors that the nodes have returned for one field of their snapshots.
pub(super) fn refusal_notes<T>(view: &View, field: impl Fn(&Snapshot) -> &Answer<T>) -> Vec<String> {
    let errors =
        view.snapshots().filter_map(|(node, snapshot)| Some((node, field(snapshot).as_ref().err()?)));

    Numbering::new(view.nodes.len()).notes(errors)
}

/// Users count the nodes from 1.
fn numbers(nodes: &[usize]) -> String {
    let numbers: Vec<_> = nodes.iter().map(|index| (index + 1).to_string()).collect();
    numbers.join(",")
}
