//! The queues in which one owner waits.

use super::QueueId;
use alloc::collections::BTreeMap;

/// For each queue in which an owner waits, the index of its waiter there.
///
/// Nearly every owner waits for one key. That entry is stored inline, because the smallest tree takes a fifth of all the
/// memory of a waiter.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Positions {
    inline: Option<(QueueId, usize)>,
    others: BTreeMap<QueueId, usize>,
}

impl Positions {
    pub(super) fn len(&self) -> usize {
        usize::from(self.inline.is_some()) + self.others.len()
    }

    pub(super) fn get(&self, queue: QueueId) -> Option<usize> {
        match self.inline {
            Some((inline, waiter)) if inline == queue => Some(waiter),
            _ => self.others.get(&queue).copied(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (QueueId, usize)> {
        self.inline.into_iter().chain(self.others.iter().map(|(queue, waiter)| (*queue, *waiter)))
    }

    /// Adds a queue in which the owner does not wait yet.
    pub(super) fn insert(&mut self, queue: QueueId, waiter: usize) {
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
