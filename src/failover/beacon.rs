//! Sends *beacons*: records that tell the replicas the primary's state and settings.

use crate::ffi::{WriteCtx, replication};
use crate::state::State;
use redislock_core::Moment;

/// Replicates the beacon if one is due, and returns whether it was. Don't call this while the server is paused.
pub(super) fn send_if_due(ctx: &WriteCtx, state: &mut State, now: Moment) -> bool {
    let Some(beacon) = state.quorum.take_beacon(now) else { return false };

    replication::send_record_without_key(ctx, &beacon.encode());
    true
}
