//! What EXPIRE and PERSIST on a lock's key have promised.
//!
//! The server replies 1 without asking the module, and the sender may rely on that reply. So each lease that is running
//! must last for the time that was asked for. The callback that reports the command must not write, so the arbiter keeps
//! the request until its next transaction, in which `prolong.rs` applies it.

use crate::key::{Db, KeyBuf};
use crate::lock::Lease;
use crate::time::{Moment, Span};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// What one EXPIRE or PERSIST has promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prolongation {
    /// When the command ran. It revives no lease that had expired by then.
    at: Moment,
    /// No other lease may end earlier.
    pub(super) until: Moment,
}

impl Prolongation {
    /// For a command that ran at `at`, and has set the key to expire after `end`. PERSIST has no `end`. Returns `None`
    /// if that time is over.
    pub fn new(at: Moment, end: Option<Moment>, max_ttl: Span) -> Option<Self> {
        let asked = end.map_or(max_ttl, |end| end.since(at).min(max_ttl));

        Some(Self { at, until: at.after(Lease::length(asked)?) })
    }

    /// Whether it makes this lease longer.
    pub fn renews(self, lease: &Lease) -> bool {
        lease.runs(self.at) && lease.deadline < self.until
    }

    pub(super) fn apply(self, lease: Lease) -> Lease {
        if self.renews(&lease) { Lease { deadline: self.until, ..lease } } else { lease }
    }
}

/// The prolongations that no transaction has applied yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Prolongations {
    /// The prolongations of each key, in the order of their commands.
    pub(super) by_key: BTreeMap<KeyBuf, Vec<Prolongation>>,
    /// The prolongations of the lock that RENAME or MOVE is taking to another key.
    moving: Option<Vec<Prolongation>>,
}

impl Prolongations {
    pub(super) fn add(&mut self, key: KeyBuf, prolongation: Prolongation) {
        self.by_key.entry(key).or_default().push(prolongation);
    }

    /// The lock of this key is on its way to another one.
    pub(super) fn depart(&mut self, key: &KeyBuf) {
        self.moving = self.by_key.remove(key);
    }

    /// A lock has come to this key. What was promised for the key's previous lock does not concern it.
    pub(super) fn arrive(&mut self, key: &KeyBuf) {
        match self.moving.take() {
            Some(moved) => self.by_key.insert(key.clone(), moved),
            None => self.by_key.remove(key),
        };
    }

    /// Follows the locks when SWAPDB swaps two databases.
    pub(super) fn swap(&mut self, one: Db, other: Db) {
        for (mut key, prolongations) in core::mem::take(&mut self.by_key) {
            key.swap(one, other);
            self.by_key.insert(key, prolongations);
        }
    }
}
