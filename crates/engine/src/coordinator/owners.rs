//! An index from owners to their locks.
//!
//! A release ends whatever its owner holds on a key. So before the coordinator starts a request or repeats a release, it
//! has to find the other locks of that owner. An owner is *generated* for one request, or *custom*: set by the application.

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;

use crate::events::LockId;
use crate::question::Id;
use crate::terms::{OwnerId, Terms};

#[derive(Default)]
pub(super) struct Owners {
    /// One entry for each key of each lock. They are sorted, so the locks of one owner and key are adjacent.
    custom: BTreeSet<OwnedKey>,
    /// The coordinator adds a lock here when the application receives it, and can begin to reuse its owner.
    generated: FxHashMap<OwnerId, LockId>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OwnedKey {
    owner: OwnerId,
    key: Vec<u8>,
    lock: LockId,
}

impl OwnedKey {
    fn new(owner: &OwnerId, key: &[u8], lock: LockId) -> Self {
        Self { owner: owner.clone(), key: key.to_vec(), lock }
    }
}

impl Owners {
    pub(super) fn insert(&mut self, lock: LockId, terms: &Terms) {
        if terms.has_generated_owner() {
            self.generated.insert(terms.owner.clone(), lock);
        } else {
            self.custom.extend(terms.keys.iter().map(|key| OwnedKey::new(&terms.owner, key, lock)));
        }
    }

    pub(super) fn remove(&mut self, lock: LockId, terms: &Terms) {
        if terms.has_generated_owner() {
            self.generated.remove(&terms.owner);
        } else {
            for key in terms.keys.iter() {
                self.custom.remove(&OwnedKey::new(&terms.owner, key, lock));
            }
        }
    }

    /// Returns the lock for which this owner was generated.
    pub(super) fn lock_of_generated_owner(&self, owner: &OwnerId) -> Option<LockId> {
        self.generated.get(owner).copied()
    }

    /// Returns the locks that have the custom owner of these terms, once for each key that they have in common.
    pub(super) fn locks_of_custom_owner(&self, terms: &Terms) -> Vec<LockId> {
        let on_key = |key: &Vec<u8>| {
            let bound = |id| OwnedKey::new(&terms.owner, key, LockId(id));
            self.custom.range(bound(0)..bound(Id::MAX))
        };
        terms.keys.iter().flat_map(on_key).map(|entry| entry.lock).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.custom.is_empty() && self.generated.is_empty()
    }
}
