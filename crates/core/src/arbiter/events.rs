//! Events that the arbiter can't apply when they happen, because nothing may be written then.

use super::prolongations::Prolongation;
use crate::fence::Fence;
use crate::key::{Db, KeyBuf};
use crate::owner::Owner;
use crate::request::{Grant, WaiterId};
use crate::session::Client;
use crate::time::Moment;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// An event that the next transaction applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeferredEvent {
    /// Another command may have changed the value of this key.
    Key(KeyBuf),
    /// Another command may have changed a key of this name, in an unknown database.
    Name(Box<[u8]>),
    /// Another command may have changed all keys of a database, or of all databases.
    Database(Option<Db>),
    /// RENAME or MOVE has taken the lock of this key. [`Arrived`](Self::Arrived) follows.
    Departed(KeyBuf),
    /// RENAME, MOVE or RESTORE has brought a lock to this key.
    Arrived {
        /// The new key of the lock.
        key: KeyBuf,
        /// The holders whose leases are bound to a connection.
        bindings: Vec<(Owner, Client)>,
    },
    /// Another command has changed the native TTL of this lock.
    TtlChanged(KeyBuf),
    /// A client's EXPIRE or PERSIST has changed the native TTL of this lock, and renews its leases.
    Prolonged(KeyBuf, Prolongation),
    /// A connection has closed.
    Closed(Client),
    /// A waiter was granted, but its client was gone before it got the answer. The grant is undone, unless a reply has
    /// shown it.
    Undelivered {
        /// The keys.
        keys: Vec<KeyBuf>,
        /// The owner that got them.
        owner: Owner,
        /// The grant.
        grant: Grant,
    },
    /// The replicas have not confirmed this grant, and its client gets an error. It must be undone.
    Unconfirmed {
        /// The keys.
        keys: Vec<KeyBuf>,
        /// The owner that got them.
        owner: Owner,
        /// The grant.
        grant: Grant,
    },
    /// The replicas have confirmed a renewal that shortens this lease.
    Shorten {
        /// The key.
        key: KeyBuf,
        /// The holder.
        owner: Owner,
        /// The new deadline.
        shortening: Shortening,
    },
}

/// The earlier deadline that a renewal has requested. The lease keeps its later one until the replicas confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortening {
    pub(super) renewal: WaiterId,
    pub(super) fence: Fence,
    pub(super) deadline: Moment,
}
