//! Whether this server is a node of a cluster, and which keys it serves.

use crate::ffi::string::OwnedStr;
use crate::ffi::{Ctx, detached, inner_call};
use once_cell::sync::OnceCell;
use redislock_core::Key;

static IS_ENABLED: OnceCell<bool> = OnceCell::new();

/// Reads `cluster-enabled` when the module is loaded. It can't change later.
pub(crate) fn detect(ctx: Ctx<'_>) {
    IS_ENABLED.get_or_init(|| ctx.flags().is_cluster());
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.get() == Some(&true)
}

/// Whether another node of the cluster serves this key: its slot has not arrived yet, or has left.
pub(crate) fn is_elsewhere(key: Key<'_>) -> bool {
    is_enabled()
        && detached::with(|ctx| {
            ctx.select(key.db);
            !inner_call::serves(ctx, OwnedStr::new(key.name).as_str())
        })
}
