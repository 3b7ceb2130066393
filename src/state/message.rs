//! What a callback reports to the arbiter. `step/dispatch.rs` applies these messages.

use crate::ffi::callbacks::BlockedId;
use redislock_core::{BreakCause, Client, Completion, Db, DeferredEvent, KeyBuf, Lock};

#[derive(Debug)]
pub(crate) enum Message {
    /// An event that the core handles in its next transaction.
    Deferred(DeferredEvent),
    /// A lock was removed from its key: by this cause, or because its leases had expired.
    Removed { key: KeyBuf, lock: Lock, cause: BreakCause },
    /// The server has evicted a lock, or expired it too early. It will be restored.
    Restored { key: KeyBuf, lock: Lock, is_evicted: bool },
    /// SWAPDB has swapped two databases.
    Swapped(Db, Db),
    /// A connection has closed. It may have been reading a mailbox.
    Disconnected(Client),
    /// A waiter's connection has closed before its reply was written.
    Undelivered(Completion),
    /// The connection of a blocked client has closed.
    Gone(BlockedId),
    /// The server has answered a blocked client itself, after CLIENT UNBLOCK.
    Answered(BlockedId),
}
