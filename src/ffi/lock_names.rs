//! Tells from a key's name alone that it has no lock, so that the events of other keys need no lookup.
//!
//! Each name is hashed to a counter of locks. A counter can be too high, since FLUSHDB does not name the keys that it
//! deletes. That costs only a lookup, and so does a name that shares its counter with a lock.

use super::main_thread::MainThread;
use std::cell::RefMut;

/// With 100,000 locks, a tenth of the counters is in use. The system provides their memory only when it is written.
const BITS: u32 = 20;

/// 2^64 divided by the golden ratio, which spreads similar names evenly.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

static NAMES: MainThread<LockNames> =
    MainThread::new(LockNames { counters: [0; 1 << BITS], total: 0, last_removed: 0, is_moving: false });

pub(crate) struct LockNames {
    /// A counter that has reached its maximum stays there.
    counters: [u8; 1 << BITS],
    /// The sum of all counters.
    total: usize,
    /// The index of the name that a lock has left last.
    last_removed: usize,
    /// Whether the value that RENAME or MOVE has just taken from its key may be a lock.
    is_moving: bool,
}

pub(crate) fn get() -> RefMut<'static, LockNames> {
    NAMES.borrow()
}

impl LockNames {
    /// Whether a key of this name may have a lock, in any database.
    pub(crate) fn may_contain(&self, name: &[u8]) -> bool {
        self.total > 0 && self.counters[index(name)] > 0
    }

    pub(super) fn add(&mut self, name: &[u8]) {
        let counter = &mut self.counters[index(name)];

        if *counter < u8::MAX {
            *counter += 1;
            self.total += 1;
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        self.last_removed = index(name);

        let counter = &mut self.counters[self.last_removed];
        debug_assert!(*counter > 0, "a lock has come to its key uncounted");

        if (1..u8::MAX).contains(counter) {
            *counter -= 1;
            self.total -= 1;
        }
    }

    /// RENAME or MOVE has taken a value of any type from this key.
    pub(crate) fn moved_from(&mut self, name: &[u8]) {
        self.is_moving = index(name) == std::mem::take(&mut self.last_removed);
    }

    /// That value has come to this key.
    pub(crate) fn moved_to(&mut self, name: &[u8]) {
        if self.is_moving {
            self.add(name);
        }
    }

    /// No lock exists, so all counts are left over.
    pub(super) fn clear(&mut self) {
        if std::mem::take(&mut self.total) > 0 {
            self.counters.fill(0);
        }
    }
}

fn index(name: &[u8]) -> usize {
    let mix = |hash: u64, word: u64| (hash.rotate_left(26) ^ word).wrapping_mul(MULTIPLIER);
    let (words, rest) = name.as_chunks();

    // The last word overlaps the others, which is quicker than a loop over its bytes.
    let last = match name.last_chunk() {
        Some(word) => u64::from_be_bytes(*word),
        None => rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    let hash = words.iter().map(|word| u64::from_le_bytes(*word)).fold(mix(0, last), mix);

    (hash >> (u64::BITS - BITS)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn few_other_names_share_a_counter_with_100_000_locks() {
        for pattern in ["#", "lock:#", "{#}:a:longer:name", "a:longer:name:#"] {
            let index_of = |number: u32| index(pattern.replace('#', &number.to_string()).as_bytes());
            let used: BTreeSet<usize> = (0..100_000).map(index_of).collect();

            let shared = (100_000..110_000).filter(|number| used.contains(&index_of(*number))).count();
            assert!(shared < 1_500, "{pattern}: {shared} of 10,000");
        }
    }
}
