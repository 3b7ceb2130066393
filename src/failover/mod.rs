//! Keeps a failover from giving a lock two holders. The core's [`quorum`](redislock_core::quorum) has the rules, and these
//! files connect it to the server's replication. [`update`] drives them.
//!
//! | file | the setting `replicas` | job |
//! |---|---|---|
//! | `majority.rs` | on | reads the replicas' acknowledgements |
//! | `unconfirmed.rs` | on or off | answers waiters; with the setting, holds a reply back until a majority has its writes |
//! | `contact.rs` | off | finds out whether this primary may have been replaced |
//! | `next_start.rs` | on or off | tells the lease file whether a replica could replace this server while it is down |
//! | `beacon.rs` | on or off | tells the replicas the primary's state |
//! | `wakeups.rs` | on or off | registers the command filter, and schedules surveys |

mod beacon;
mod contact;
pub(crate) mod majority;
mod next_start;
pub(crate) mod unconfirmed;
mod wakeups;

use crate::ffi::{Ctx, WriteCtx};
use crate::server::settings::RETIRE;
use crate::state::shared::clock;
use crate::state::{self, State};
use redislock_core::quorum::Protection;

/// Brings the quorum up to date with the server's replication, and carries out its decisions.
///
/// Call this at most once in a callback of the server, and before that callback writes: only then
/// does the offset of the replication stream cover every write so far.
pub(crate) fn update(ctx: &WriteCtx) {
    let Some(mut state) = state::borrow() else { return };

    if state.quorum.protection() == Protection::Majority {
        // A forced full sync makes the server call the module, so the state must not stay borrowed.
        drop(state);
        majority::update(ctx);
    } else {
        update_without_majority(ctx, &mut state);
    }
}

fn update_without_majority(ctx: &WriteCtx, state: &mut State) {
    let has_had_locks = state.arbiter.counter.last().get() > 0 || state.restart.has_had_leases;
    let now = clock().now();

    state.quorum.allow_automatic_beacons(has_had_locks && !RETIRE.is_on(), now);
    contact::update(ctx, state, now);

    // Even without the setting `replicas`, a beacon can be due: the replicas must drop the last one that they got.
    if state.quorum.has_work() && !Ctx::must_not_replicate() {
        beacon::send_if_due(ctx, state, now);
    }
}
