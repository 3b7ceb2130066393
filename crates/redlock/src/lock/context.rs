//! What the machines of locks know of the world, and where they leave what is to be done.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use redislock_redlock::{Error, Id, Moment, Terms, Vote, Votes};

use super::report::Report;

/// How often the log says that requests wait for a server.
const OUTAGE_REPORTS: Duration = Duration::from_secs(10);

/// How a call ends.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Done(Result<(), Error>),
    /// The owner's holds have changed while a nested request waited. It has to be made again.
    Again,
    Replies(Result<Vec<Value>, Vote>),
}

/// The context of the coordinator, and what the engine needs beyond it.
pub(crate) struct Context {
    coordinator: redislock_redlock::Context,
    /// For each node: the earliest moment at which it may close the shared connection for being idle.
    pub(crate) connected_until: Vec<Moment>,
    pub(crate) outcomes: Vec<(Id, Outcome)>,
    pub(crate) reports: Vec<Report>,
    reports_outage_at: Moment,
}

impl Context {
    pub(crate) fn new(coordinator: redislock_redlock::Context) -> Self {
        Self {
            connected_until: vec![Moment::NEVER; coordinator.names.len()],
            coordinator,
            outcomes: Vec::new(),
            reports: Vec::new(),
            reports_outage_at: Moment::default(),
        }
    }

    /// Logs that a request waits for a server. A thousand waiters make one line.
    pub(crate) fn report_outage(&mut self, terms: &Arc<Terms>, votes: Votes) {
        if self.reports_outage_at <= self.now {
            self.reports_outage_at = self.now.after(OUTAGE_REPORTS);
            self.reports.push(Report::Outage(terms.clone(), votes));
        }
    }

    pub(crate) fn done(&mut self, call: Id, result: Result<(), Error>) {
        self.outcomes.push((call, Outcome::Done(result)));
    }
}

impl Deref for Context {
    type Target = redislock_redlock::Context;

    fn deref(&self) -> &Self::Target {
        &self.coordinator
    }
}

impl DerefMut for Context {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.coordinator
    }
}
