//! A replication stream, and Redis's condition for a partial resync.

use crate::quorum::Beacon;
use std::vec::Vec;

/// One command in a stream. `R` is the record of a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Entry<R> {
    Record(R),
    Beacon(Beacon),
}

/// A replication stream, with a backlog that reaches back to its beginning.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Stream<R> {
    pub(crate) entries: Vec<Entry<R>>,
    /// The replication id.
    pub(crate) id: u32,
    /// The id before the last promotion, and up to which offset it holds.
    pub(crate) previous: Option<(u32, usize)>,
}

impl<R> Default for Stream<R> {
    fn default() -> Self {
        Self { entries: Vec::new(), id: 0, previous: None }
    }
}

impl<R> Stream<R> {
    pub(super) fn offset(&self) -> usize {
        self.entries.len()
    }

    /// Whether a replica with that stream gets a partial resync from a server with this one.
    pub(super) fn can_resume(&self, replica: &Self) -> bool {
        let is_within = |(id, end)| replica.id == id && replica.offset() <= end;
        is_within((self.id, self.offset())) || self.previous.is_some_and(is_within)
    }

    pub(super) fn take_id(&mut self, id: u32) {
        self.previous = Some((self.id, self.offset()));
        self.id = id;
    }
}
