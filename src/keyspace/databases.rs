//! Which databases the server has, and how many keys.

use crate::ffi::detached;
use redislock_core::Db;

/// Each database of the server, with the number of its keys.
pub(super) fn key_counts() -> Vec<(Db, u64)> {
    detached::with(|ctx| {
        let selected = ctx.db();
        let count = |db: Db| ctx.try_select(db).then(|| (db, ctx.key_count()));
        let counts = (0..).map(Db).map_while(count).collect();

        // Timers start in this context's database, and Redis 6.2 replicates the EXEC after a timer's writes there. It has 16
        // databases in a cluster too, but its replicas and its AOF then refuse every SELECT other than 0.
        ctx.select(selected);
        counts
    })
}

/// Whether the server has this database.
pub(crate) fn exists(db: Db) -> bool {
    detached::with(|ctx| {
        let selected = ctx.db();
        let exists = ctx.try_select(db);

        ctx.select(selected);
        exists
    })
}
