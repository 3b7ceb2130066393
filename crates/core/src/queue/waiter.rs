//! One request that waits.

use crate::owner::Owner;
use crate::request::{AcquireParams, Arrival, Wait, WaiterId};
use crate::time::Moment;
use alloc::boxed::Box;
use smallvec::SmallVec;

/// The id of a queue. No id is used twice, so a stale id finds nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueId(pub(super) u64);

/// The sort key of a waiter in its queues: an upgrade comes first, and the others follow in the order of their arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(super) is_newcomer: bool,
    pub(crate) arrival: Arrival,
}

/// A request that waits.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub struct Waiter {
    pub(crate) id: WaiterId,
    /// The owner.
    pub owner: Owner,
    /// The ttl, the mode and the connection of the request.
    pub params: AcquireParams,
    /// When the wait began.
    pub since: Moment,
    /// When the wait times out, and which user waits.
    pub wait: Wait,
    /// When its timeout is checked, if it has one. That is later than the timeout while a hand-off to it may be pending.
    pub(super) check_at: Moment,
    pub(super) is_upgrade: bool,
    /// The queue of each key, in the order of the request.
    pub(super) queues: SmallVec<QueueId, 1>,
    /// The index in `queues` of the key that was not available at the last attempt.
    pub(super) blocked_at: usize,
    /// The owners that the request names with HOLDING.
    pub(super) holding: Box<[Owner]>,
}

impl Waiter {
    /// Whether the owner is a shared holder that waits for the exclusive mode.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.is_upgrade
    }

    /// The other owners of the same task. They can't release their locks while this request waits.
    pub(crate) fn holding(&self) -> &[Owner] {
        &self.holding
    }

    /// The queue of each key, in the order of the request.
    pub(crate) fn queues(&self) -> &[QueueId] {
        &self.queues
    }

    pub(crate) fn position(&self) -> Position {
        Position { is_newcomer: !self.is_upgrade, arrival: self.id.arrival }
    }
}
