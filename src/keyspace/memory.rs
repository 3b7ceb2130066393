//! Whether locks fill the server's memory.
//!
//! The server believes that evicting a lock frees memory, so it goes on accepting commands. But the module keeps the lock
//! and restores it. So the module itself must refuse new locks, and must stop restoring locks for which there is no room.

use crate::ffi::inner_call::server_setting;
use crate::ffi::{Ctx, data_type, detached};
use redislock_core::Db;

/// Above this share of `maxmemory`, new locks are refused even if the server has other keys left. Its eviction policy
/// prefers the locks then.
const FAR_OVER_LIMIT: f32 = 1.1;

/// Below this share of `maxmemory`, there is room to restore locks again. The margin keeps the server from evicting them
/// right away.
const ROOM_AGAIN: f32 = 0.9;

/// Whether a server that evicts locks has no memory for another one.
pub(crate) fn refuses_new_locks() -> bool {
    let usage = Ctx::memory_usage();

    usage > FAR_OVER_LIMIT || (usage > 1.0 && has_only_locks())
}

/// Whether the server would evict a restored lock again, because it has nothing else to evict. `was_full` is the previous
/// answer.
pub(super) fn is_full_of_locks(was_full: bool) -> bool {
    let limit = if was_full { ROOM_AGAIN } else { 1.0 };

    Ctx::memory_usage() > limit && has_only_locks()
}

/// Whether a rewrite of the AOF keeps the evicted locks. They are in the module's part of the RDB preamble.
pub(super) fn rewrite_keeps_evicted_locks(ctx: Ctx<'_>) -> bool {
    !ctx.flags().has_aof() || server_setting(ctx, c"aof-use-rdb-preamble").is_some_and(|value| value == "yes")
}

fn has_only_locks() -> bool {
    detached::with(|ctx| {
        let exists = |db: &Db| {
            ctx.select(*db);
            ctx.db() == *db
        };
        let keys: u64 = (0..).map(Db).take_while(exists).map(|_| ctx.key_count()).sum();

        keys <= data_type::count() as u64
    })
}
