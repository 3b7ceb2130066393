//! Restores a [missing](super::missing) lock when a transaction opens its key and finds it empty.
//!
//! From Redis 7.2 on, that happens before the next command; on older servers, in the same event-loop iteration. Replicas
//! and the AOF get the server's deletion first, and the records of the lock after it.

use super::missing::Missing;
use super::open::Open;
use super::records::Records;
use super::tracker::Tracker;
use crate::ffi::Ctx;
use crate::ffi::clock::wall_millis;
use redislock_core::Offset;

/// Puts a lock back at its key, on replicas and in the AOF.
pub(super) fn restore(
    ctx: Ctx<'_>,
    open: &mut Open<'_>,
    missing: Missing,
    offset: Offset,
    records: &Records<'_>,
    tracker: &Tracker,
) {
    let Missing { lock, is_evicted, .. } = missing;
    let native_end = offset.to_wall(lock.last_millisecond());
    let end = lock.latest();

    records.send_restored(open.name.as_str(), &lock);
    open.key.put(*lock);
    open.is_changed = true;

    let is_over_by_wall_clock = native_end <= wall_millis();
    if is_evicted || is_over_by_wall_clock {
        tracker.missing().mark_restored(open.as_key());
    }

    // In both cases, a native TTL would make the server remove the lock again.
    let must_watch = is_over_by_wall_clock || (is_evicted && tracker.missing().is_policy_volatile(ctx));

    if must_watch {
        tracker.missing().watch(open.as_key(), end);
        open.watched_end = Some(end);
    } else {
        open.key.expire_at(native_end);
    }
}
