//! Tables in Markdown, whose rows are measured one beside the other.

use std::thread;

/// Most of the time goes by in waiting for callgrind, so that three rows fit on two processors.
const AT_ONCE: usize = 3;

pub(crate) struct Table {
    /// The first is that of the names.
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Row>,
}

pub(crate) struct Row {
    pub(crate) name: &'static str,
    /// Gives the cells behind the name.
    pub(crate) measure: Box<dyn Fn() -> Vec<String> + Sync>,
}

impl Table {
    /// Measures the rows whose names are wanted, and prints them.
    pub(crate) fn print(self, is_wanted: impl Fn(&str) -> bool) {
        let rows: Vec<_> = self.rows.iter().filter(|row| is_wanted(row.name)).collect();
        if rows.is_empty() {
            return;
        }
        println!("\n| {} |\n|---|{}", self.columns.join(" | "), "---:|".repeat(self.columns.len() - 1));
        for rows in rows.chunks(AT_ONCE) {
            let measured = thread::scope(|scope| {
                let rows: Vec<_> = rows.iter().map(|row| scope.spawn(|| row.line())).collect();
                rows.into_iter().map(|row| row.join().expect("it was measured")).collect::<Vec<_>>()
            });
            println!("{}", measured.join("\n"));
        }
    }
}

impl Row {
    fn line(&self) -> String {
        format!("| {} | {} |", self.name, (self.measure)().join(" | "))
    }
}

/// A number with its thousands set apart: 12,345.
pub(crate) fn grouped(number: impl ToString) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}
