//! Makes sure that each key has at most one handle.
//!
//! A handle points to the value of its key. A second handle could free that value: by removing it, by replacing it, or
//! just by opening a key that has expired. Types can't rule that out, since a callback may run inside another one and
//! knows nothing of its handles. So a handle first claims the name of its key.

use super::main_thread::MainThread;
use super::string::Str;
use hashbrown::HashTable;
use redis_module::raw;
use redislock_core::Db;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::sync::LazyLock;

static CLAIMS: MainThread<Claims> = MainThread::new(Claims { first: None, others: HashTable::new() });

/// Hashes the names of keys. It is random, so that nobody can choose two keys that have the same hash.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

const FIRST: NonZeroU64 = NonZeroU64::MAX;

struct Claims {
    /// Nearly always there is one key, which needs no hash.
    first: Option<Name>,
    /// The hashes of further keys.
    others: HashTable<u64>,
}

struct Name {
    db: Db,
    string: *mut raw::RedisModuleString,
}

// SAFETY: the string is read only through `CLAIMS`, and so under the server's lock.
unsafe impl Send for Name {}

/// The right to open a key. Dropping it gives that back.
///
/// It is one word, even in an `Option`: each command moves its handles, and larger ones need a call for that.
pub(super) struct Claim {
    /// [`FIRST`], or the key's entry in [`Claims::others`].
    id: NonZeroU64,
}

/// Whether any key is open.
pub(super) fn exist() -> bool {
    let claims = CLAIMS.borrow();
    claims.first.is_some() || !claims.others.is_empty()
}

impl Claim {
    /// `None` if this key is open already.
    ///
    /// # Safety
    /// The string `name` lives until the claim is dropped.
    pub(super) unsafe fn new(db: Db, name: Str<'_>) -> Option<Self> {
        let mut claims = CLAIMS.borrow();

        if claims.first.is_none() && claims.others.is_empty() {
            claims.first = Some(Name { db, string: name.raw() });
            return Some(Self { id: FIRST });
        }

        claims.add_other(db, name.as_bytes())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claims = CLAIMS.borrow();

        if self.id == FIRST {
            claims.first = None;
        } else {
            claims.remove_other(self.id.get());
        }
    }
}

impl Claims {
    #[cold]
    fn add_other(&mut self, db: Db, name: &[u8]) -> Option<Claim> {
        // SAFETY: the promise of `Claim::new`.
        let is_meant =
            |first: &Name| first.db == db && unsafe { Str::from_raw(first.string) }.as_bytes() == name;

        let hash = HASHER.hash_one((db.get(), name)).clamp(1, FIRST.get() - 1);

        if self.first.as_ref().is_some_and(is_meant)
            || self.others.find(hash, |other| *other == hash).is_some()
        {
            return None;
        }

        self.others.insert_unique(hash, hash, |other| *other);
        NonZeroU64::new(hash).map(|id| Claim { id })
    }

    #[cold]
    fn remove_other(&mut self, hash: u64) {
        if let Ok(entry) = self.others.find_entry(hash, |other| *other == hash) {
            entry.remove();
        }

        // A drain may have opened thousands of keys, whose table would keep its memory.
        if self.others.is_empty() {
            self.others = HashTable::new();
        }
    }
}
