//! What clients and servers send each other. There is one key, and each client is one owner.

use crate::fence::Fence;
use crate::key::{Db, Key};
use crate::lock::{Lease, Mode};
use crate::quorum::tests::group::TrueTime;
use crate::time::{Span, Ttl};

pub(super) const KEY: Key<'static> = Key { name: b"lock", db: Db(0) };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// LOCK.ACQUIRE without WAIT.
    Acquire,
    /// LOCK.ACQUIRE with `WAIT 0`, and VIA a new mailbox.
    Wait,
    /// LOCK.NEXT for that mailbox. It acknowledges nothing.
    Read,
    /// LOCK.RENEW.
    Renew,
    /// LOCK.RENEW with RECLAIM.
    Reclaim,
    /// LOCK.REENTER of a shared holder, without SHARED and with `HOLD 2`.
    Upgrade,
    /// LOCK.DOWNGRADE.
    Downgrade,
    /// LOCK.RELEASE with ALL.
    Release,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) command: Command,
    pub(super) client: usize,
    /// The mode that it asks for.
    pub(super) mode: Mode,
    pub(super) ttl: Span,
    /// The token that a reclaim names.
    pub(super) token: Option<Fence>,
    /// How many releases and downgrades its client had sent. After the next one, the client ignores its reply.
    pub(super) generation: u32,
    pub(super) sent: TrueTime,
    pub(super) loses_reply: bool,
}

impl Request {
    pub(super) fn owner(&self) -> [u8; 1] {
        [u8::try_from(self.client).unwrap()]
    }

    pub(super) fn lease_length(&self) -> Ttl {
        Lease::length(self.ttl).unwrap()
    }
}

/// The client that has this owner.
pub(super) fn client_of(owner: &[u8]) -> usize {
    usize::from(owner[0])
}

/// A reply that says "you hold the lock". No other reply lets a client rely on anything, so the model drops them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reply {
    pub(super) request: Request,
    pub(super) token: Fence,
    pub(super) kind: ReplyKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyKind {
    /// A grant or an upgrade.
    Granted,
    /// A grant in a mailbox, with the time that was left when the read arrived.
    GrantedInMailbox {
        left: Span,
    },
    /// The error `HELD`.
    Held,
    Renewed,
}
