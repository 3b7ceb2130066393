//! Blocked clients: from the moment when they block until each has its one reply.
//!
//! ```text
//! blocked ------> decided ------> answered ------> done
//!    |               |
//!    |               +-- its connection closed: a grant is undone
//!    +-- gone: closed, or answered by the server (CLIENT UNBLOCK)
//! ```
//!
//! A command only decides that a client is answered. The client is unblocked at the end of the event-loop iteration,
//! right before the server handles it. If it were unblocked earlier, a CLIENT UNBLOCK in between would leave it without
//! any reply. Each client is unblocked exactly once, whatever happened.

use crate::ffi::blocked::Blocked;
use crate::ffi::callbacks::BlockedId;
use crate::ffi::{Ctx, WriteCtx};
use crate::reply::{Error, Reply};
use redislock_core::{Completion, Read, WaiterId};
use std::collections::BTreeMap;

/// What a client is blocked on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// A request that waits for a lock, or for the replicas.
    Request(WaiterId),
    /// LOCK.NEXT.
    Read(Read),
}

/// A reply that is decided, and not written yet.
#[derive(Debug)]
pub(crate) enum PendingReply {
    /// The end of a request for a lock.
    Completion(Completion),
    /// The reply to a holder's request, which has waited for the replicas.
    Ready { id: WaiterId, reply: Result<Reply, Error> },
    /// The outcomes that the mailbox has when the reply is written.
    Read(Read),
}

/// All clients that are blocked, or were answered a moment ago.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    waiting: BTreeMap<Subject, Blocked>,
    subjects: BTreeMap<BlockedId, Subject>,
    /// The answers, until they are written or their clients are gone.
    decided: BTreeMap<BlockedId, PendingReply>,
    /// Clients to be unblocked at the end of this iteration, in the order of their answers.
    due: Vec<Blocked>,
    /// Clients that the server has answered itself. They are unblocked at the end of this iteration, too.
    answered_otherwise: Vec<Blocked>,
    /// Whether CLIENT UNBLOCK may end a wait on this server.
    may_unblock: bool,
}

impl Clients {
    pub(crate) fn new(ctx: &Ctx) -> Self {
        Self { may_unblock: !crashes_on_unblock(ctx), ..Self::default() }
    }

    /// Blocks the caller until it has an answer. Returns whether it could be blocked.
    pub(crate) fn block(&mut self, ctx: &WriteCtx, subject: Subject) -> bool {
        let Some(client) = Blocked::block(ctx, self.may_unblock) else { return false };

        self.subjects.insert(client.id(), subject);
        self.waiting.insert(subject, client);
        true
    }

    /// Keeps an answer for its client. Returns the answer if that client is gone.
    pub(crate) fn decide(&mut self, answer: PendingReply) -> Option<PendingReply> {
        let subject = match &answer {
            PendingReply::Completion(completion) => Subject::Request(completion.waiter),
            PendingReply::Ready { id, .. } => Subject::Request(*id),
            PendingReply::Read(read) => Subject::Read(*read),
        };
        let Some(client) = self.waiting.remove(&subject) else { return Some(answer) };

        self.subjects.remove(&client.id());
        self.decided.insert(client.id(), answer);
        self.due.push(client);
        None
    }

    /// Whether clients are to be unblocked at the end of this event-loop iteration.
    pub(crate) fn has_due(&self) -> bool {
        !self.due.is_empty() || !self.answered_otherwise.is_empty()
    }

    /// Unblocks clients whose answers were decided. Call this only where the server handles them before it runs a command.
    pub(crate) fn unblock_due(&mut self) {
        self.due.drain(..).for_each(Blocked::unblock);
        self.answered_otherwise.drain(..).for_each(Blocked::unblock_silently);
    }

    /// Takes out the answer that was decided for a client.
    pub(crate) fn take_answer(&mut self, client: BlockedId) -> Option<PendingReply> {
        self.decided.remove(&client)
    }

    /// The connection of a client has closed. Returns what it was blocked on, unless its answer was decided before.
    pub(crate) fn gone(&mut self, client: BlockedId) -> Option<Subject> {
        let (subject, client) = self.forget(client)?;

        // The server requires this for a client that is gone. It also wakes an event loop that is about to sleep.
        client.unblock_silently();
        Some(subject)
    }

    /// The server answers a client itself. Returns what it was blocked on.
    pub(crate) fn answered_otherwise(&mut self, client: BlockedId) -> Option<Subject> {
        let (subject, client) = self.forget(client)?;

        self.answered_otherwise.push(client);
        Some(subject)
    }

    fn forget(&mut self, client: BlockedId) -> Option<(Subject, Blocked)> {
        let subject = self.subjects.remove(&client)?;

        self.waiting.remove_entry(&subject)
    }
}

/// Redis 7.2 crashes if CLIENT UNBLOCK finds a client that a module has blocked with a timeout callback. It ignores
/// clients without one. Valkey reports itself as Redis 7.2, and does not crash.
fn crashes_on_unblock(ctx: &Ctx) -> bool {
    let fields = ctx.server_info(c"server", &[c"redis_version", c"valkey_version"]);
    matches!(&fields[..], [Some(redis), None] if redis.starts_with("7.2."))
}
