//! The queues in which one owner waits.

use super::waiter::QueueId;
use crate::request::Arrival;
use alloc::collections::BTreeMap;
use core::ops::Bound;

/// For each queue in which an owner waits, its waiter there.
///
/// Nearly every owner waits for one key. That entry is stored inline, because the smallest tree takes a fifth of all the
/// memory of a waiter.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Positions {
    inline: Option<(QueueId, Arrival)>,
    others: BTreeMap<QueueId, Arrival>,
}

impl Positions {
    pub(super) fn len(&self) -> usize {
        usize::from(self.inline.is_some()) + self.others.len()
    }

    pub(super) fn get(&self, queue: QueueId) -> Option<Arrival> {
        match self.inline {
            Some((inline, waiter)) if inline == queue => Some(waiter),
            _ => self.others.get(&queue).copied(),
        }
    }

    /// The entry with the lowest queue id above `after`, or the lowest of all for `None`.
    pub(super) fn next(&self, after: Option<QueueId>) -> Option<(QueueId, Arrival)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let other = self.others.range((start, Bound::Unbounded)).next();
        let inline = self.inline.filter(|(queue, _)| Some(*queue) > after);

        inline.into_iter().chain(other.map(|(queue, waiter)| (*queue, *waiter))).min()
    }

    /// Adds a queue in which the owner does not wait yet.
    pub(super) fn insert(&mut self, queue: QueueId, waiter: Arrival) {
        if self.inline.is_none() {
            self.inline = Some((queue, waiter));
        } else {
            self.others.insert(queue, waiter);
        }
    }

    pub(super) fn remove(&mut self, queue: QueueId) {
        if self.inline.take_if(|(inline, _)| *inline == queue).is_none() {
            self.others.remove(&queue);
        }
    }
}
