//! A sorted set of keys with deadlines, in little more memory than their names take.
//!
//! It lists evicted locks, so it grows while the server is out of memory. A tree with an allocation for each name would
//! take about as much as the locks themselves, and the server would evict other keys to make room for it. So
//! neighboring entries share one allocation.

use redislock_core::{Db, Key, KeyBuf, Moment};
use std::collections::BTreeMap;

/// The most entries in one chunk. Each change copies a chunk.
const CHUNK_MAX: usize = 32;

/// The bytes of an entry before its name: the deadline, the database, and the length of the name.
const HEADER: usize = 8 + 4 + 4;

type Entry<'a> = (Moment, Key<'a>);

pub(super) struct Deadlines {
    /// The packed entries in their order, by the first one of each chunk. No chunk is empty.
    chunks: BTreeMap<(Moment, KeyBuf), Box<[u8]>>,
}

impl Deadlines {
    pub(super) const fn new() -> Self {
        Self { chunks: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// All entries, earliest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        self.chunks.values().flat_map(|chunk| unpack(chunk))
    }

    pub(super) fn insert(&mut self, deadline: Moment, key: Key<'_>) {
        let chunk = self.take_chunk(deadline, key);
        let mut entries: Vec<_> = unpack(&chunk).collect();

        if let Err(position) = entries.binary_search(&(deadline, key)) {
            entries.insert(position, (deadline, key));
        }

        self.put(&entries);
    }

    pub(super) fn remove(&mut self, deadline: Moment, key: Key<'_>) {
        let chunk = self.take_chunk(deadline, key);
        let entries: Vec<_> = unpack(&chunk).filter(|entry| *entry != (deadline, key)).collect();
        self.put(&entries);
    }

    /// Takes out the keys whose deadlines have come, but not many more than `most`.
    pub(super) fn take_due(&mut self, now: Moment, most: usize) -> Vec<KeyBuf> {
        let mut keys = Vec::new();

        while keys.len() < most
            && self.iter().next().is_some_and(|(deadline, _)| deadline <= now)
            && let Some((_, chunk)) = self.chunks.pop_first()
        {
            let (due, later): (Vec<_>, Vec<_>) = unpack(&chunk).partition(|(deadline, _)| *deadline <= now);
            keys.extend(due.into_iter().map(|(_, key)| key.to_buf()));
            self.put(&later);
        }

        keys
    }

    /// Moves each entry to the database that `new_db` gives for its own, or drops it for `None`.
    pub(super) fn move_all(&mut self, new_db: impl Fn(Db) -> Option<Db>) {
        let old = std::mem::replace(self, Self::new());

        for (deadline, key) in old.iter() {
            if let Some(db) = new_db(key.db) {
                self.insert(deadline, Key { db, ..key });
            }
        }
    }

    /// Takes out the chunk in which an entry belongs.
    fn take_chunk(&mut self, deadline: Moment, key: Key<'_>) -> Box<[u8]> {
        let before = self.chunks.range(..=(deadline, key.to_buf())).next_back();
        let first = before.or_else(|| self.chunks.first_key_value()).map(|(first, _)| first.clone());

        first.and_then(|first| self.chunks.remove(&first)).unwrap_or_default()
    }

    /// Puts back the entries of a chunk, as two if there are too many.
    fn put(&mut self, entries: &[Entry<'_>]) {
        let size = if entries.len() > CHUNK_MAX { entries.len().div_ceil(2) } else { CHUNK_MAX };

        for part in entries.chunks(size) {
            let (deadline, key) = part[0];
            self.chunks.insert((deadline, key.to_buf()), pack(part));
        }
    }
}

fn pack(entries: &[Entry<'_>]) -> Box<[u8]> {
    let size = entries.iter().map(|(_, key)| HEADER + key.name.len()).sum();
    let mut bytes = Vec::with_capacity(size);

    for (deadline, Key { db: Db(db), name }) in entries {
        let length = u32::try_from(name.len()).expect("no server takes a key of 4 GB");
        bytes.extend_from_slice(&deadline.as_millis().to_ne_bytes());
        bytes.extend_from_slice(&db.to_ne_bytes());
        bytes.extend_from_slice(&length.to_ne_bytes());
        bytes.extend_from_slice(name);
    }

    bytes.into()
}

fn unpack(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        let (deadline, rest) = bytes.split_first_chunk()?;
        let (db, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (name, rest) = rest.split_at(u32::from_ne_bytes(*length) as usize);
        bytes = rest;

        Some((
            Moment::from_millis(u64::from_ne_bytes(*deadline)),
            Key { db: Db(u32::from_ne_bytes(*db)), name },
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use redislock_core::Span;
    use std::collections::BTreeSet;

    fn entries(set: &Deadlines) -> Vec<(Moment, KeyBuf)> {
        set.iter().map(|(deadline, key)| (deadline, key.to_buf())).collect()
    }

    #[test]
    fn it_is_a_sorted_set() {
        let mut set = Deadlines::new();
        let mut model = BTreeSet::new();

        let mut seed = 1_u64;
        let mut below = |limit: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % limit
        };

        for _ in 0..5_000 {
            let deadline = Moment::from_millis(below(50));
            let key = KeyBuf { db: Db(below(2) as u32), name: vec![7; below(5) as usize].into() };

            match below(500) {
                0 => {
                    let later = model.split_off(&(deadline.plus(Span::MILLISECOND), KeyBuf::default()));
                    let due: Vec<_> = model.into_iter().map(|(_, key)| key).collect();
                    assert_eq!(set.take_due(deadline, usize::MAX), due);
                    model = later;
                }
                1 => {
                    set.move_all(|db| (db == Db(0)).then_some(Db(1)));
                    let stay = model.into_iter().filter(|(_, key)| key.db == Db(0));
                    model = stay.map(|(deadline, key)| (deadline, KeyBuf { db: Db(1), ..key })).collect();
                }
                2..150 => {
                    set.remove(deadline, key.as_key());
                    model.remove(&(deadline, key));
                }
                _ => {
                    set.insert(deadline, key.as_key());
                    model.insert((deadline, key));
                }
            }
            assert!(entries(&set).iter().eq(&model));
        }
    }

    #[test]
    fn what_is_due_comes_in_batches() {
        let mut set = Deadlines::new();
        for number in 0..1_000_u32 {
            set.insert(Moment::from_millis(5), Key { db: Db(0), name: &number.to_be_bytes() });
        }

        let taken = set.take_due(Moment::from_millis(5), 100).len();
        assert!((100..100 + CHUNK_MAX).contains(&taken), "{taken}");
        assert_eq!(set.iter().count(), 1_000 - taken);
    }
}
