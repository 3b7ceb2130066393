//! The steps of a model test. They use plain numbers, which both the model and the arbiter's driver understand.

use std::vec::Vec;

/// The mode of a request: exclusive, or shared with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Kind {
    Exclusive,
    Shared(u32),
    /// Shared, with more than one permit.
    Weighted {
        limit: u32,
        permits: u32,
    },
}

impl Kind {
    pub(super) fn limit(self) -> u32 {
        match self {
            Self::Exclusive => 1,
            Self::Shared(limit) | Self::Weighted { limit, .. } => limit,
        }
    }

    pub(super) fn permits(self) -> u32 {
        if let Self::Weighted { permits, .. } = self { permits } else { 1 }
    }
}

/// Without limit.
pub(super) const ANY: u32 = u32::MAX;

/// A request for a lock.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Request {
    pub(super) owner: u8,
    pub(super) keys: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) ttl: u64,
    /// `None` if it does not wait, `Some(None)` without a timeout, and otherwise the timeout.
    pub(super) wait: Option<Option<u64>>,
    pub(super) session: Option<u8>,
    /// `Some` for LOCK.REENTER, with its option HOLD.
    pub(super) nests: Option<Option<u32>>,
}

/// Which holds a release ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    One,
    Nth(u32),
    All,
}

/// The token of a LOCK.FENCE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A token this far above the counter.
    Above(u64),
    /// A token this far below the counter.
    Below(u64),
    /// Further above than the clock allows.
    TooFar,
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Op {
    Acquire(Request),
    Renew {
        owner: u8,
        key: u8,
        ttl: u64,
        session: Option<u8>,
        only_extends: bool,
    },
    Release {
        owner: u8,
        key: u8,
        part: Scope,
    },
    Raise {
        owner: u8,
        key: u8,
        token: Token,
    },
    Downgrade {
        owner: u8,
        key: u8,
    },
    Break {
        key: u8,
        owner: Option<u8>,
    },
    /// DEL. This and the next three steps are commands of the server, which the arbiter only learns of by events.
    Delete {
        key: u8,
    },
    Overwrite {
        key: u8,
    },
    Rename {
        from: u8,
        to: u8,
    },
    SwapDatabases,
    /// A connection closes.
    Close {
        session: u8,
    },
    /// A waiter's client is gone.
    Forget {
        nth: usize,
    },
    /// CLIENT UNBLOCK ends a wait.
    Dismiss {
        nth: usize,
    },
    /// The reply to one of the latest hand-offs could not be delivered.
    Undelivered {
        nth: usize,
    },
    /// Time passes, but no timer fires.
    Pass {
        millis: u64,
    },
    /// The deferred work runs.
    Drain,
}
