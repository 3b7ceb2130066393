//! Renders a view as plain text, for `top --once` and for pipes.

use super::subject::Subject;
use super::table::Table;
use super::tables::{durations, holds, incidents, queues, servers};
use super::view::View;
use crate::format::label;

const MAX_PRINTED_ROWS: usize = 20;
const DEFAULT_SORT_INDEX: usize = 0;

/// All tables, one below the other. No cell is shortened.
pub(crate) fn render(view: &View) -> String {
    let tables = [
        servers::table(view),
        durations::table(view),
        queues::table(view, DEFAULT_SORT_INDEX),
        holds::table(view, DEFAULT_SORT_INDEX),
        incidents::table(view),
    ];

    tables.map(render_table).join("\n")
}

fn render_table(table: Table<Subject>) -> String {
    let (header, mut rows) = table.lines(usize::MAX);

    if rows.len() > MAX_PRINTED_ROWS {
        let omitted = rows.split_off(MAX_PRINTED_ROWS);
        rows.push(format!("and {} more", omitted.len()));
    }
    if rows.is_empty() && table.notes.is_empty() {
        rows.push(table.placeholder.to_owned());
    }

    let lines = [vec![header], table.notes, rows].concat();

    // Keys and owners are escaped already, but not the errors of the servers.
    lines.iter().map(|line| format!("{}\n", label(line.trim_end()))).collect()
}
