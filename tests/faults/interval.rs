//! Intervals of time within a run.

use crate::history::{At, Event};

/// The time from `start` to `end`, including both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Interval {
    pub(crate) start: At,
    pub(crate) end: At,
}

impl Interval {
    /// The time from a request to its reply or timeout. If a reply arrived, the server has executed the request in it.
    pub(crate) fn of(event: &Event) -> Self {
        Self { start: event.sent, end: event.ended }
    }

    /// Whether both intervals have at least one moment in common.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.start <= other.end && other.start <= self.end
    }
}

/// Sorts intervals, and merges those that overlap or touch.
pub(crate) fn merge(mut intervals: Vec<Interval>) -> Vec<Interval> {
    intervals.sort();

    let mut merged: Vec<Interval> = Vec::new();
    for interval in intervals {
        match merged.last_mut() {
            Some(previous) if interval.start <= previous.end => previous.end = previous.end.max(interval.end),
            _ => merged.push(interval),
        }
    }

    merged
}
