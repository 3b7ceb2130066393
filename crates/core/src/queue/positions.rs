//! The queues in which one owner waits.

use super::LineId;
use alloc::collections::BTreeMap;

/// For each queue in which an owner waits, the index of its waiter there.
///
/// Nearly every owner waits for one key. That entry is stored inline, because the smallest tree takes a fifth of all the
/// memory of a waiter.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Positions {
    inline: Option<(LineId, usize)>,
    others: BTreeMap<LineId, usize>,
}

impl Positions {
    pub(super) fn len(&self) -> usize {
        usize::from(self.inline.is_some()) + self.others.len()
    }

    pub(super) fn get(&self, line: LineId) -> Option<usize> {
        match self.inline {
            Some((inline, waiter)) if inline == line => Some(waiter),
            _ => self.others.get(&line).copied(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (LineId, usize)> {
        self.inline.into_iter().chain(self.others.iter().map(|(line, waiter)| (*line, *waiter)))
    }

    /// Adds a queue in which the owner does not wait yet.
    pub(super) fn insert(&mut self, line: LineId, waiter: usize) {
        if self.inline.is_none() {
            self.inline = Some((line, waiter));
        } else {
            self.others.insert(line, waiter);
        }
    }

    pub(super) fn remove(&mut self, line: LineId) {
        if self.inline.take_if(|(inline, _)| *inline == line).is_none() {
            self.others.remove(&line);
        }
    }
}
