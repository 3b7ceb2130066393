//! Tables of text that fit a width.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// What stands between two columns.
const GAP: usize = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    pub(crate) title: String,
    /// Numbers and times stand at the right.
    pub(crate) is_number: bool,
    /// What is worth nothing when it is cut: numbers, and addresses.
    is_whole: bool,
}

/// A line of a table. What the last cell has to say may reach over the columns that follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row<T> {
    pub(crate) cells: Vec<String>,
    /// What the row stands for.
    pub(crate) subject: T,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table<T> {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<Row<T>>,
    /// What is to be known about the table: what was refused, what is missing.
    pub(crate) notes: Vec<String>,
    /// What it means that there are no rows.
    pub(crate) empty: &'static str,
}

impl<T> Table<T> {
    /// Titles that begin with `>` are those of numbers, and with `=` of other things that are never cut.
    pub(crate) fn new(titles: &[&str]) -> Self {
        let column = |title: &&str| Column {
            title: title.trim_start_matches(['>', '=']).to_owned(),
            is_number: title.starts_with('>'),
            is_whole: title.starts_with(['>', '=']),
        };
        Self { columns: titles.iter().map(column).collect(), rows: Vec::new(), notes: Vec::new(), empty: "" }
    }

    pub(crate) fn push(&mut self, subject: T, cells: impl IntoIterator<Item = String>) {
        self.rows.push(Row { cells: cells.into_iter().collect(), subject });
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

    /// The titles and all rows as lines of this width. Where not all fits, text is cut in its middle, the longest
    /// first.
    pub(crate) fn lines(&self, width: usize) -> (String, Vec<String>) {
        let mut widths: Vec<_> = self.columns.iter().map(|column| column.title.width()).collect();
        for row in &self.rows {
            // The last cell of a shorter row has more room than its column.
            let in_columns = row.cells.len() - usize::from(row.cells.len() < self.columns.len());
            for (width, cell) in widths.iter_mut().zip(&row.cells[..in_columns]) {
                *width = (*width).max(cell.width());
            }
        }
        let room = width.saturating_sub(GAP * (widths.len().saturating_sub(1)));
        while widths.iter().sum::<usize>() > room {
            let texts = widths.iter_mut().zip(&self.columns).filter(|(_, column)| !column.is_whole);
            match texts.map(|(width, _)| width).max_by_key(|width| **width) {
                Some(longest) if *longest > 1 => *longest -= 1,
                _ => break,
            }
        }
        let titles: Vec<_> = self.columns.iter().map(|column| column.title.clone()).collect();
        let line = |cells: &[String]| self.line(cells, &widths, width);
        (line(&titles), self.rows.iter().map(|row| line(&row.cells)).collect())
    }

    fn line(&self, cells: &[String], widths: &[usize], width: usize) -> String {
        let mut line = String::new();
        for (index, cell) in cells.iter().enumerate() {
            if index > 0 {
                line.push_str(&" ".repeat(GAP));
            }
            let is_last = index + 1 == cells.len();
            if is_last && (!self.columns[index].is_number || cells.len() < self.columns.len()) {
                line.push_str(&cut(cell, width.saturating_sub(line.width())));
                break;
            }
            let cell = cut(cell, widths[index]);
            let space = " ".repeat(widths[index].saturating_sub(cell.width()));
            line.push_str(&if self.columns[index].is_number { space + &cell } else { cell + &space });
        }
        line
    }
}

/// Text of this width at most, without its middle where it is too long: both ends of a key say more than one.
pub(crate) fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let Some(room) = width.checked_sub(1) else { return String::new() };
    let take = |chars: &mut dyn Iterator<Item = char>, room: usize| {
        let mut left = room;
        let fits = |char: &char| {
            let rest = left.checked_sub(char.width().unwrap_or(0));
            left = rest.unwrap_or(0);
            rest.is_some()
        };
        chars.take_while(fits).collect::<Vec<_>>()
    };
    let tail = take(&mut text.chars().rev(), room / 2);
    let head = take(&mut text.chars(), room - room / 2);
    head.into_iter().chain(['…']).chain(tail.into_iter().rev()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table<()> {
        let mut table = Table::new(&["KEY", ">HELD", "OWNER"]);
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
        let mut table = Table::new(&["NODE", ">HELD"]);
        table.push((), ["10.0.0.1:6379".into(), "out of reach".into()]);
        let (_, lines) = table.lines(80);
        assert_eq!(lines, ["10.0.0.1:6379 out of reach"]);
    }

    #[test]
    fn no_width_is_too_small_to_try() {
        assert!(table().lines(3).1.iter().all(|line| !line.is_empty()));
    }

    #[test]
    fn text_is_cut_in_its_middle() {
        for (width, expected) in [(5, "abcde"), (4, "ab…e"), (3, "a…e"), (1, "…"), (0, "")] {
            assert_eq!(cut("abcde", width), expected);
        }
        assert_eq!(cut("鎖鎖鎖", 5), "鎖…鎖");
    }
}
