//! Keeps a lock that has left its key without a LOCK command, until the server tells why.
//!
//! When a lock leaves its key, the server first calls `unlink`, while the value is still there. Usually a keyspace event
//! follows, such as `del` or `evicted`, with the same string object as its key. If none follows, another value has
//! replaced the lock.

use crate::ffi::Str;
use crate::ffi::str_identity::StrIdentity;
use redislock_core::{Db, Lock};

/// A lock that has left its key.
pub(crate) struct UnlinkedLock {
    /// The key's database. It is known from Redis 7.0 on.
    pub(crate) db: Option<Db>,
    pub(crate) name: Box<[u8]>,
    /// The string by which the server has named the key.
    pub(crate) identity: StrIdentity,
    pub(crate) lock: Lock,
    /// Whether the key's native TTL is known not to have run out yet. Only Valkey 8.0 is asked.
    pub(crate) had_ttl_left: bool,
    /// Whether the lock was encoded right before, as by MIGRATE.
    pub(crate) was_encoded: bool,
}

/// The lock that was unlinked last, unless a keyspace event has explained why.
pub(crate) struct Unexplained {
    last: Option<UnlinkedLock>,
}

impl Unexplained {
    pub(super) const fn new() -> Self {
        Self { last: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    /// Keeps a lock that is leaving its key. Returns the previous one if no event has explained it.
    pub(crate) fn replace(&mut self, unlinked: UnlinkedLock) -> Option<UnlinkedLock> {
        self.last.replace(unlinked)
    }

    /// Whether a keyspace event for this key explains why the lock has left.
    pub(crate) fn is_explained_by(&self, name: Str<'_>) -> bool {
        self.last.as_ref().is_some_and(|unlinked| unlinked.identity.is(name))
    }

    /// Takes the lock out.
    pub(crate) fn take(&mut self) -> Option<UnlinkedLock> {
        self.last.take()
    }
}
