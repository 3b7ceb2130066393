//! Locks that arrive with their slot.
//!
//! In an atomic migration, Redis ignores errors of the commands that carry the keys. It would take the slot over without
//! a lock that the module has refused, and grant that lock again.

use super::role;
use crate::ffi::string::OwnedStr;
use crate::ffi::{Ctx, detached, inner_call};
use redislock_core::Key;
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Whether another node of the cluster serves this key: its slot has not arrived yet, or has left.
pub(crate) fn is_elsewhere(key: Key<'_>) -> bool {
    role::is_cluster()
        && detached::with(|ctx| {
            ctx.select(key.db);
            !inner_call::serves(ctx, OwnedStr::new(key.name).as_str())
        })
}

/// A lock that arrives can't be read. The server can't cancel a migration from within one of its commands.
pub(crate) fn fail() {
    HAS_FAILED.store(true, Ordering::Relaxed);
}

/// Cancels the migration after [`fail`], so that the slot stays with the node that has all its locks.
pub(crate) fn cancel_failed(ctx: Ctx<'_>) {
    if HAS_FAILED.swap(false, Ordering::Relaxed) {
        inner_call::cancel_migrations(ctx);
    }
}
