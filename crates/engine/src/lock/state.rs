//! The work that a lock has in progress: requests for holds, renewals, and rounds of votes.

use std::collections::VecDeque;
use std::time::Duration;

use crate::acquisition::Acquisition;
use crate::events::Call;
use crate::holder_round::HolderRound;
use crate::question::{Ask, Id};
use crate::time::Moment;

/// The owner's holds of a reentrant lock, and its requests for further ones. A plain lock has one hold.
#[derive(Default)]
pub(super) struct Holds {
    pub(super) count: u32,
    /// A request names the hold count that it expects, so only one runs at a time.
    pub(super) request: Option<HoldRequest>,
    pub(super) deferred: Vec<DeferredRequest>,
    /// Granted holds that the application has not accepted. They are not renewed, because their caller may be gone.
    pub(super) unaccepted: Vec<Call>,
    /// Whether the last step has found that other clients want the lock, too.
    pub(super) saw_contention: bool,
}

/// The hold that is being acquired.
pub(super) struct HoldRequest {
    pub(super) call: Call,
    pub(super) acquisition: Acquisition,
}

/// A reentrant request that waits for its turn.
pub(super) struct DeferredRequest {
    pub(super) call: Call,
    pub(super) since: Moment,
    pub(super) deadline: Moment,
    /// Whether it may have to wait for other owners. That is true of a first hold, and of an upgrade.
    pub(super) waits_for_others: bool,
}

/// What the next renewal depends on.
#[derive(Default)]
pub(super) struct Renewals {
    /// Renewals run one at a time, since each may have another TTL.
    pub(super) queue: VecDeque<Renewal>,
    /// Whether another `Lock` with the same owner and key has sent a release, which may have ended this lease, too.
    pub(super) may_have_been_released: bool,
    /// Whether a node has a new primary, and no renewal has succeeded since.
    pub(super) is_after_failover: bool,
    /// Questions with a higher serial were asked after the latest attempt to change the TTL.
    pub(super) serial_before_ttl_change: Id,
}

/// A renewal that waits for its turn.
pub(super) struct Renewal {
    pub(super) call: Option<Call>,
    /// A new TTL, or `None` to keep the current one.
    pub(super) ttl: Option<Duration>,
}

impl Renewal {
    /// A renewal that the application has not asked for.
    pub(super) const BACKGROUND: Self = Self { call: None, ttl: None };
}

/// A renewal, a downgrade or a release that is in progress.
pub(super) struct Round {
    pub(super) ask: Ask,
    /// The call that waits for the result, unless the round runs in the background.
    pub(super) call: Option<Call>,
    /// The lock's fencing token when the round began.
    pub(super) fence: u64,
    pub(super) voting: HolderRound,
}
