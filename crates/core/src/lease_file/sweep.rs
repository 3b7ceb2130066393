//! Work on all entries, in batches.
//!
//! A snapshot, a flush, a first replica or a full sync can outdate a million entries, and erasing those takes over a second. So
//! such an event only notes which entries are outdated. The *sweep* then looks at a [batch](BATCH) of them each time the writes
//! are taken. Until it has erased an entry, a crash leaves that one in the file, as it does with any change that is not written
//! yet.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::{self, Vec};
use core::fmt;
use core::iter::Flatten;
use core::ops::Bound;

/// How many entries one batch looks at. Erasing them all takes about half a millisecond.
pub(super) const BATCH: usize = 500;

/// The progress of a pass over a map that changes between the batches. The default of `K` must be the first key.
#[derive(Debug, Default)]
pub(super) struct Pass<K> {
    /// Where the next batch begins; `None` if no pass is due.
    next: Option<K>,
    /// Whether another pass must follow, because this one may have kept entries that are outdated by now.
    is_repeated: bool,
}

impl<K: Copy + Default + Ord> Pass<K> {
    /// Any entry that is in the map now may be outdated.
    pub(super) fn request<V>(&mut self, map: &BTreeMap<K, V>) {
        // To start again would starve the last entries while requests keep coming.
        match self.next {
            Some(next) => self.is_repeated = next != K::default(),
            None => self.next = (!map.is_empty()).then(K::default),
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.next.is_some()
    }

    /// Looks at the next batch, and takes its outdated entries out of the map.
    pub(super) fn advance<V>(
        &mut self,
        map: &mut BTreeMap<K, V>,
        is_outdated: impl Fn(&K, &V) -> bool,
    ) -> Vec<V> {
        let Some(first) = self.next else { return Vec::new() };
        let end = map.range(first..).nth(BATCH).map(|(key, _)| *key);

        self.next = end.or_else(|| core::mem::take(&mut self.is_repeated).then(K::default));

        let batch = (Bound::Included(first), end.map_or(Bound::Unbounded, Bound::Excluded));
        map.extract_if(batch, |key, value| is_outdated(key, value)).map(|(_, value)| value).collect()
    }
}

/// Collections that are out of use, and are taken apart in batches. Even to free a large one at once would stall the server.
pub(super) struct Backlog<T> {
    collections: Vec<Box<dyn Iterator<Item = T> + Send>>,
}

impl<T: Send + 'static> Backlog<T> {
    pub(super) fn new() -> Self {
        Self { collections: Vec::new() }
    }

    pub(super) fn add(&mut self, items: impl Iterator<Item = T> + Send + 'static) {
        let mut items = items.peekable();

        if items.peek().is_some() {
            self.collections.push(Box::new(items));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.collections.is_empty()
    }

    /// Takes out the next batch.
    pub(super) fn advance(&mut self) -> Vec<T> {
        let Some(items) = self.collections.last_mut() else { return Vec::new() };
        let batch: Vec<T> = items.take(BATCH).collect();

        if batch.len() < BATCH {
            self.collections.pop();
        }
        batch
    }
}

impl<T> IntoIterator for Backlog<T> {
    type Item = T;
    type IntoIter = Flatten<vec::IntoIter<Box<dyn Iterator<Item = T> + Send>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.collections.into_iter().flatten()
    }
}

impl<T> fmt::Debug for Backlog<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backlog of {} collections", self.collections.len())
    }
}
