//! Extends the [`Context`] of rounds by what whole locks need: a queue for their events, and the state of connections.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use crate::context::Context;
use crate::error::Error;
use crate::events::{Call, Event, Report};
use crate::terms::Terms;
use crate::time::Moment;
use crate::votes::Votes;

/// How often the log says that requests wait for a server.
const OUTAGE_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// What all locks of a coordinator share. It dereferences to its [`Context`].
pub(crate) struct LockContext {
    base: Context,
    /// For each node: the earliest moment at which it may close the connection for being idle.
    pub(crate) connected_until: Vec<Moment>,
    pub(crate) events: VecDeque<Event>,
    next_outage_report: Moment,
}

impl LockContext {
    pub(crate) fn new(base: Context) -> Self {
        Self {
            connected_until: vec![Moment::default(); base.names.len()],
            base,
            events: VecDeque::new(),
            next_outage_report: Moment::default(),
        }
    }

    pub(crate) fn finish_call(&mut self, call: Call, result: Result<(), Error>) {
        self.events.push_back(Event::Done(call, result));
    }

    pub(crate) fn report(&mut self, report: Report) {
        self.events.push_back(Event::Report(report));
    }

    /// Reports that a request waits for a server. A thousand waiters make one report.
    pub(crate) fn report_outage(&mut self, terms: &Arc<Terms>, votes: Votes) {
        if self.next_outage_report <= self.now {
            self.next_outage_report = self.now.after(OUTAGE_REPORT_INTERVAL);
            self.report(Report::Outage { terms: terms.clone(), votes });
        }
    }
}

impl Deref for LockContext {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.base
    }
}

impl DerefMut for LockContext {
    fn deref_mut(&mut self) -> &mut Context {
        &mut self.base
    }
}
