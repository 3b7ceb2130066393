//! What callbacks learn while a transaction runs. It is taken in when the transaction ends.

use crate::ffi::callbacks::Blocked;
use crate::ffi::main_thread::MainThread;
use redislock_core::{BreakCause, Client, Completion, Db, DeferredEvent, KeyBuf, Lock};

static INBOX: MainThread<Vec<Message>> = MainThread::new(Vec::new());

#[derive(Debug)]
pub(crate) enum Message {
    /// Something for the core to look at.
    DeferredEvent(DeferredEvent),
    /// A lock has left its key by these means, or because its leases were over.
    Removed(KeyBuf, Lock, BreakCause),
    /// The server took a lock away that comes back. It was evicted, or expired too early.
    Restored { key: KeyBuf, lock: Lock, is_evicted: bool },
    /// Two databases have changed places.
    Swapped(Db, Db),
    /// A connection has closed, which may have read a mailbox.
    Disconnected(Client),
    /// A waiter's connection closed before this answer was written.
    Undelivered(Completion),
    /// The connection of a blocked client has closed.
    Gone(Blocked),
    /// The server has answered a blocked client itself.
    Answered(Blocked),
}

pub(crate) fn post(message: Message) {
    INBOX.borrow().push(message);
}

/// Takes all messages out, oldest first.
pub(crate) fn take() -> Vec<Message> {
    std::mem::take(&mut *INBOX.borrow())
}
