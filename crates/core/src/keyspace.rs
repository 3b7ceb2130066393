//! How the core reaches the server's keys.

use crate::fence::Fence;
use crate::key::Key;
use crate::lock::{Change, Lock};

/// A key that a transaction has opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId(pub usize);

/// What lies at a key.
#[derive(Debug)]
pub enum Found<'a> {
    /// Nothing.
    Nothing,
    /// A lock.
    Lock(&'a mut Lock),
    /// A value of another type.
    OtherType,
    /// A value of another type that counts as a lock with an unknown holder.
    Foreign,
    /// Nothing, and another node of the cluster serves the key.
    Elsewhere,
}

impl<'a> Found<'a> {
    pub(crate) fn lock(self) -> Option<&'a mut Lock> {
        if let Self::Lock(lock) = self { Some(lock) } else { None }
    }
}

/// The keys of one transaction.
pub trait Keyspace {
    /// Whether this transaction may use the key. On a node of a cluster, a command reaches only the keys of its own
    /// slot.
    fn reaches(&self, key: Key<'_>) -> bool;
    /// Whether this transaction may use every key.
    fn reaches_all(&self) -> bool;
    /// Opens a key. It gets the same id each time.
    fn open(&mut self, key: Key<'_>) -> KeyId;
    /// The name of an open key.
    fn name(&self, key: KeyId) -> Key<'_>;
    /// What lies at the key now.
    fn find(&mut self, key: KeyId) -> Found<'_>;
    /// Puts a lock where nothing is.
    fn create(&mut self, key: KeyId, lock: Lock);
    /// Removes the lock at the key. Its last holder is gone.
    fn free(&mut self, key: KeyId);
    /// Called after each change of a holder: replicates the record, sets the key's native TTL to the latest deadline,
    /// and tells clients that watch the key.
    fn record(&mut self, key: KeyId, owner: &[u8], change: Change, event: Event, counter: Fence);
}

/// Why a holder has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A new grant, a hand-off or an upgrade.
    Granted,
    /// One more hold.
    Reentered,
    /// A new deadline.
    Renewed,
    /// One or all holds were given back.
    Released,
    /// From exclusive to shared.
    Downgraded,
    /// A higher token.
    Fenced,
    /// The lease ended by time.
    Expired,
    /// An operator ended the lease.
    Revoked,
    /// The lease ended with its connection.
    Closed,
    /// Nothing. The record corrects a native TTL that another command had changed.
    Mirrored,
}
