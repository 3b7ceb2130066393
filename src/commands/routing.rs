//! The cluster's checks of a command with several keys, for servers that route it by its first key alone.
//!
//! Without the `getkeys-api` callback, a server never sees the keys of a guarded command, and on most paths only the
//! first key of a multi-key command. It has checked that this node serves that key. The other keys are checked here, by
//! the server's rules and with its errors.

use crate::ffi::key::Content;
use crate::ffi::{QueryCtx, ReadCtx, Str, detached, inner_call};
use crate::keyspace::slots::slot_of;
use crate::reply::Error;
use redislock_core::Db;

/// Checks that this node may run a command with these keys.
///
/// # Errors
/// `CROSSSLOT` if they are in different slots. `TRYAGAIN` if their slot is migrating and one of them is missing here: it
/// may be a lock that is held on the other node.
pub(super) fn check(ctx: &ReadCtx, db: Db, keys: &[Str<'_>]) -> Result<(), Error> {
    let Some((first, others)) = keys.split_first() else { return Ok(()) };
    if others.iter().all(|key| key.as_bytes() == first.as_bytes()) {
        return Ok(());
    }

    let slot = slot_of(first.as_bytes());
    if others.iter().any(|key| slot_of(key.as_bytes()) != slot) {
        return Err(Error::new("CROSSSLOT Keys in request don't hash to the same slot"));
    }

    let missing = keys.iter().find(|key| matches!(ctx.peek(db, **key).content(), Content::Empty));
    if missing.is_some_and(|key| is_migrating(ctx, db, *key)) {
        return Err(Error::new("TRYAGAIN Multiple keys request during rehashing of slot"));
    }

    Ok(())
}

/// Whether the slot of a missing key is migrating. Both nodes then redirect a client that has not sent ASKING, and the
/// detached context is such a client.
fn is_migrating(caller: &QueryCtx, db: Db, missing: Str<'_>) -> bool {
    detached::like(caller, |ctx| {
        ctx.select(db);
        inner_call::would_redirect(ctx, missing)
    })
}
