//! How this server learns which arguments of LOCK.GUARD and of the multi-key commands are keys.
//!
//! The exact way is a callback, the command flag `getkeys-api`. But Redis 8 and the cluster nodes of Valkey 8 and later
//! make that call on an I/O thread, and propagate pending writes there afterwards. That crashes the server, whatever
//! the callback does. A command can't be registered again, so the choice at load must hold for every later setting.

use super::release::{Release, Version};
use super::role;
use crate::ffi::Ctx;
use crate::ffi::command_spec::KeyLookup;
use crate::ffi::inner_call::{io_threads_are_immutable, server_setting};
use std::sync::atomic::{AtomicBool, Ordering};

/// The first release whose I/O threads look up commands. Earlier ones only read and write there.
const FIRST_WITH_LOOKUP_ON_THREADS: Version = Version::new(8, 0, 0);

/// Valkey before this one looks up keys on an I/O thread only in a cluster. From this one on, nobody has checked.
const FIRST_UNKNOWN_VALKEY: Version = Version::new(9, 2, 0);

static HAS_CALLBACK: AtomicBool = AtomicBool::new(false);

/// Chooses the lookup for this server. Call this once, before the commands are registered.
pub(crate) fn choose(ctx: Ctx<'_>) -> KeyLookup {
    let is_safe = looks_up_keys_on_main_thread(ctx) || never_has_io_threads(ctx);
    HAS_CALLBACK.store(is_safe, Ordering::Relaxed);

    chosen()
}

/// What [`choose`] has chosen.
pub(crate) fn chosen() -> KeyLookup {
    if HAS_CALLBACK.load(Ordering::Relaxed) { KeyLookup::Callback } else { KeyLookup::Specs }
}

/// Whether this server is known to look up keys on its main thread, even if it has I/O threads.
fn looks_up_keys_on_main_thread(ctx: Ctx<'_>) -> bool {
    match Release::of(ctx) {
        Some(Release::Redis(redis)) => redis < FIRST_WITH_LOOKUP_ON_THREADS,
        Some(Release::Valkey(valkey)) if role::is_cluster() => valkey < FIRST_WITH_LOOKUP_ON_THREADS,
        Some(Release::Valkey(valkey)) => valkey < FIRST_UNKNOWN_VALKEY,
        None => false,
    }
}

/// Valkey 9 can start I/O threads at any time, by CONFIG SET. A server that hides CONFIG may have them.
fn never_has_io_threads(ctx: Ctx<'_>) -> bool {
    server_setting(ctx, c"io-threads").is_some_and(|count| count == "1") && io_threads_are_immutable(ctx)
}
