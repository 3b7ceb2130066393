//! What the history checker reports.

use std::time::Duration;

use crate::history::{At, History};

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) key: String,
    pub(crate) at: At,
    pub(crate) what: String,
}

impl Violation {
    pub(crate) fn new(key: &str, at: At, what: String) -> Self {
        Self { key: key.to_owned(), at, what }
    }

    /// Describes the violation, with the surrounding history of its key.
    pub(crate) fn report(&self, history: &History) -> String {
        let second = Duration::from_secs(1);
        let excerpt = history.excerpt(&self.key, self.at.saturating_sub(second), self.at + second / 20);

        format!("{} at {:.2} ms: {}\n{excerpt}", self.key, self.at.as_secs_f64() * 1e3, self.what)
    }
}
