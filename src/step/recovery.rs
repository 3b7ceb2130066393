//! Recovers the leases of the [lease file](redislock_core::lease_file) after a start.
//!
//! The drain recovers them in batches, so that many leases stall no client and fill no buffer. A command that comes earlier
//! first recovers those of its own keys.

use crate::ffi::{Str, WriteCtx};
use crate::keyspace::databases;
use crate::keyspace::keys::Keys;
use crate::server::lease_file;
use crate::state::State;
use redislock_core::lease_file::Unrecovered;
use redislock_core::{Db, Key, Now};

/// How many leases one drain recovers.
const BATCH: usize = 1_000;

/// Takes out the next batch.
pub(crate) fn next_batch() -> Vec<Unrecovered> {
    lease_file::with(|leases| leases.take_unrecovered(BATCH)).unwrap_or_default()
}

/// Takes out the leases of a command's keys.
pub(crate) fn of_command(ctx: &WriteCtx, named: &[Str<'_>]) -> Vec<Unrecovered> {
    let db = ctx.db();
    let keys = named.iter().map(|name| Key { db, name: name.as_bytes() });

    lease_file::with(|leases| keys.flat_map(|key| leases.take_unrecovered_at(key)).collect())
        .unwrap_or_default()
}

/// Writes these leases to their keys, the replicas and the AOF. Those that can't be recovered leave the file.
pub(crate) fn recover(state: &mut State, keys: &mut Keys<'_>, now: Now, batch: &[Unrecovered]) {
    // The server may have fewer databases than before its restart.
    let exists = |db: Db| db == Db(0) || databases::exists(db);
    let mut transaction = state.arbiter.begin(keys, now);

    for unrecovered in batch {
        let Unrecovered { key, owner, .. } = unrecovered;

        if exists(key.db) && transaction.recover(unrecovered) {
            state.restart.recovered += 1;
        } else {
            lease_file::with(|leases| leases.erase(key.as_key(), owner.as_bytes()));
        }
    }

    transaction.end();
}
