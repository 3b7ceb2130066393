//! Lays out a table as lines of text that fit a width.

use std::cmp::Ordering;

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

const COLUMN_GAP: &str = " ";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    title: String,
    is_right_aligned: bool,
    may_shrink: bool,
}

impl Column {
    /// A column that shrinks if the table is too wide.
    pub(crate) fn text(title: &str) -> Self {
        Self { title: title.to_owned(), is_right_aligned: false, may_shrink: true }
    }

    /// A column for numbers or durations.
    pub(crate) fn number(title: &str) -> Self {
        Self { title: title.to_owned(), is_right_aligned: true, may_shrink: false }
    }

    /// A column that keeps its width, since a part of an address is useless.
    pub(crate) fn address(title: &str) -> Self {
        Self { title: title.to_owned(), is_right_aligned: false, may_shrink: false }
    }

    /// Shortens or pads a cell to this width.
    fn fit(&self, cell: &str, width: usize) -> String {
        let cell = shorten(cell, width);
        let padding = " ".repeat(width.saturating_sub(cell.width()));

        if self.is_right_aligned { padding + &cell } else { cell + &padding }
    }
}

/// One way to sort the items of a table, with the title of the column that it sorts by.
pub(crate) struct SortOrder<Item> {
    pub(crate) column: &'static str,
    pub(crate) compare: fn(&Item, &Item) -> Ordering,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row<T> {
    pub(crate) cells: Vec<String>,
    /// What the row is about. It does not affect the layout.
    pub(crate) subject: T,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table<T> {
    columns: Vec<Column>,
    pub(crate) rows: Vec<Row<T>>,
    /// Warnings to show above the rows, such as the error of a refused command.
    pub(crate) notes: Vec<String>,
    /// The text to show if there are neither rows nor notes.
    pub(crate) placeholder: &'static str,
}

impl<T> Table<T> {
    pub(crate) fn new(columns: Vec<Column>) -> Self {
        Self { columns, rows: Vec::new(), notes: Vec::new(), placeholder: "" }
    }

    pub(crate) fn push(&mut self, subject: T, cells: impl IntoIterator<Item = String>) {
        self.rows.push(Row { cells: cells.into_iter().collect(), subject });
    }

    /// Adds an arrow to the title of this column.
    pub(crate) fn mark_sorted_by(&mut self, title: &str) {
        if let Some(column) = self.columns.iter_mut().find(|column| column.title == title) {
            column.title.push('▾');
        }
    }

    /// Removes the column with this title, if no row has anything in it.
    pub(crate) fn remove_if_empty(&mut self, title: &str) {
        let Some(index) = self.columns.iter().position(|column| column.title == title) else { return };

        if self.rows.iter().all(|row| row.cells[index].is_empty()) {
            self.columns.remove(index);
            for row in &mut self.rows {
                row.cells.remove(index);
            }
        }
    }

    /// A row with fewer cells than columns ends with an error message, which spans the remaining columns.
    pub(crate) fn ends_with_message(&self, cells: &[String]) -> bool {
        cells.len() < self.columns.len()
    }

    /// Returns the header and one line for each row. Text is shortened to fit `max_width`.
    pub(crate) fn lines(&self, max_width: usize) -> (String, Vec<String>) {
        let mut widths = self.content_widths();
        self.shrink(&mut widths, max_width);

        let titles: Vec<_> = self.columns.iter().map(|column| column.title.clone()).collect();
        let header = self.line(&titles, &widths, max_width);
        let rows = self.rows.iter().map(|row| self.line(&row.cells, &widths, max_width)).collect();

        (header, rows)
    }

    /// The width that each column needs for its title and cells. Messages don't count.
    fn content_widths(&self) -> Vec<usize> {
        let mut widths: Vec<_> = self.columns.iter().map(|column| column.title.width()).collect();

        for Row { cells, .. } in &self.rows {
            let counted = if self.ends_with_message(cells) { cells.len() - 1 } else { cells.len() };

            for (width, cell) in widths.iter_mut().zip(&cells[..counted]) {
                *width = cell.width().max(*width);
            }
        }

        widths
    }

    /// Narrows the widest text column again and again, until the table fits or no column can shrink.
    fn shrink(&self, widths: &mut [usize], max_width: usize) {
        let gaps = COLUMN_GAP.len() * widths.len().saturating_sub(1);
        let available = max_width.saturating_sub(gaps);

        while widths.iter().sum::<usize>() > available {
            let shrinkable = (0..widths.len()).filter(|&index| self.columns[index].may_shrink);

            match shrinkable.max_by_key(|&index| widths[index]) {
                Some(widest) if widths[widest] > 1 => widths[widest] -= 1,
                _ => break,
            }
        }
    }

    fn line(&self, cells: &[String], widths: &[usize], max_width: usize) -> String {
        let mut line = String::new();

        for (index, cell) in cells.iter().enumerate() {
            if index > 0 {
                line += COLUMN_GAP;
            }

            let column = &self.columns[index];
            let is_last = index + 1 == cells.len();
            let takes_rest_of_line = is_last && (!column.is_right_aligned || self.ends_with_message(cells));

            if takes_rest_of_line {
                let rest = max_width.saturating_sub(line.width());
                line += &shorten(cell, rest);
            } else {
                line += &column.fit(cell, widths[index]);
            }
        }

        line
    }
}

/// Replaces the middle of a text by `…` if it is too wide. A key is easier to recognize by both its ends than by one.
pub(crate) fn shorten(text: &str, max_width: usize) -> String {
    if text.width() <= max_width {
        return text.to_owned();
    }

    // The ellipsis takes one column.
    let Some(available) = max_width.checked_sub(1) else { return String::new() };

    let head = take_width(text.chars(), available.div_ceil(2));
    let reversed_tail = take_width(text.chars().rev(), available / 2);
    let tail: String = reversed_tail.chars().rev().collect();

    format!("{head}…{tail}")
}

/// The first characters that fit this width. Some characters take two columns of a terminal.
fn take_width(characters: impl Iterator<Item = char>, max_width: usize) -> String {
    let mut taken = String::new();
    let mut width = 0;

    for character in characters {
        width += character.width().unwrap_or(0);
        if width > max_width {
            break;
        }
        taken.push(character);
    }

    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table<()> {
        let mut table = Table::new(vec![Column::text("KEY"), Column::number("HELD"), Column::text("OWNER")]);
        table.push((), ["orders:2026:customer:42".into(), "12s".into(), "web-7".into()]);
        table.push((), ["鎖".into(), "3m20s".into(), "a longer owner".into()]);
        table.push((), ["node".into(), "one sentence".into()]);
        table
    }

    #[test]
    fn a_table_takes_what_it_needs() {
        let (titles, lines) = table().lines(usize::MAX);
        assert_eq!(titles, "KEY                      HELD OWNER");
        assert_eq!(lines[0], "orders:2026:customer:42   12s web-7");
        assert_eq!(lines[1], "鎖                      3m20s a longer owner");
    }

    #[test]
    fn a_narrow_table_cuts_the_longest_texts() {
        let (_, lines) = table().lines(30);
        assert_eq!(lines[0], "orders…er:42   12s web-7");
        assert_eq!(lines[1], "鎖           3m20s a lon…owner");

        let mut table = Table::new(vec![Column::text("NODE"), Column::number("HELD")]);
        table.push((), ["10.0.0.1:6379".into(), "out of reach".into()]);
        let (_, lines) = table.lines(80);
        assert_eq!(lines, ["10.0.0.1:6379 out of reach"]);
    }

    #[test]
    fn no_width_is_too_small_to_try() {
        let (_, lines) = table().lines(3);
        assert!(lines.iter().all(|line| !line.is_empty()));
    }

    #[test]
    fn text_is_cut_in_its_middle() {
        for (width, expected) in [(5, "abcde"), (4, "ab…e"), (3, "a…e"), (1, "…"), (0, "")] {
            assert_eq!(shorten("abcde", width), expected);
        }
        assert_eq!(shorten("鎖鎖鎖", 5), "鎖…鎖");
    }
}
