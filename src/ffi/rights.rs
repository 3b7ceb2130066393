//! What each kind of callback may do, as the type of its context.
//!
//! The server makes most callbacks in the middle of its own work. It may have a pointer into its key table then, or
//! deletions that it has yet to replicate. Looking up a key or sending a command can destroy those. So each such function
//! takes a context with that right, and [`Callbacks`](super::Callbacks) says which callback gets which context.
//!
//! Each context dereferences to the one on its left, and has its rights, too:
//!
//! ```text
//! Ctx -+- QueryCtx --- ReadCtx -+- WriteCtx
//!      +- EventCtx              +- FilterCtx
//!      +- UnlinkCtx             +- SlotSnapshotCtx
//!      +- RoleCtx
//! ```
//!
//! [`exceptions`](super::exceptions) has all that a callback does beyond its rights.

use super::api::required;
use super::context::{Ctx, Rights, calls};
use super::names::REDISLOCK_APPLY;
use super::string::Str;
use redis_module::raw;
use std::ffi::{CStr, c_char, c_int};
use std::ops::Deref;

/// Defines contexts, each with the rights of a lesser one.
macro_rules! contexts {
    ($($(#[$doc:meta])* $name:ident: $lesser:ident;)*) => {$(
        $(#[$doc])*
        pub(crate) struct $name {
            lesser: $lesser,
        }

        impl Rights for $name {
            unsafe fn from_raw(raw: *mut raw::RedisModuleCtx) -> Self {
                // SAFETY: the caller's promise covers the lesser rights.
                Self { lesser: unsafe { $lesser::from_raw(raw) } }
            }
        }

        impl Deref for $name {
            type Target = $lesser;

            fn deref(&self) -> &$lesser {
                &self.lesser
            }
        }
    )*};
}

contexts! {
    /// May send commands that change nothing, such as CONFIG GET.
    QueryCtx: Ctx;
    /// May also open keys, to read them or to correct their native TTL.
    ReadCtx: QueryCtx;
    /// May also change keys, replicate, and send any command. Only for a command, and between the server's commands.
    WriteCtx: ReadCtx;
    /// For the command filter. The server has not begun the command, so it would not replicate a write.
    FilterCtx: ReadCtx;
    /// For the forked child that writes the snapshot of an atomic slot migration. It may also add records to that snapshot.
    SlotSnapshotCtx: ReadCtx;
    /// For a keyspace event. It may open keys as a [`ReadCtx`] does, but sends no command: the server may have collected
    /// deletions, which Redis 7.0 would drop.
    EventCtx: Ctx;
    /// For a lock that is leaving its key. It opens no key: SET has a pointer into the server's key table at this moment,
    /// and a lookup can move that table's entries.
    UnlinkCtx: Ctx;
    /// For a change of the role, which comes in the middle of REPLICAOF or of a cluster's failover.
    RoleCtx: Ctx;
}

calls! {
    impl WriteCtx;

    /// Sends a record to replicas and to the AOF, together with the other effects of the running command.
    replicate_record(key: Str<'_>, record: &[u8]) = RedisModule_Replicate(
        REDISLOCK_APPLY.as_ptr(), c"sb".as_ptr(), key.raw(), record.as_ptr().cast::<c_char>(), record.len()
    );
    /// Sends the running command to replicas and to the AOF as it is.
    replicate_command() = RedisModule_ReplicateVerbatim();
    /// Publishes a keyspace event for clients and other modules.
    notify(class: c_int, event: &CStr, key: Str<'_>) =
        RedisModule_NotifyKeyspaceEvent(class, event.as_ptr(), key.raw());
    /// Reports a change of the key to clients that WATCH or track it.
    signal_modified(key: Str<'_>) = RedisModule_SignalModifiedKey(key.raw());
}

calls! {
    impl SlotSnapshotCtx;

    /// Sends a record to the new node, before the keys. The server leaves it out if the key's slot does not migrate.
    ///
    /// Not every server has this function, but only those that have it make such a context.
    add_record(key: Str<'_>, record: &[u8]) = RedisModule_ClusterPropagateForSlotMigration(
        REDISLOCK_APPLY.as_ptr(), c"sb".as_ptr(), key.raw(), record.as_ptr().cast::<c_char>(), record.len()
    );
}

calls! {
    impl EventCtx;

    /// Publishes a further keyspace event.
    notify(class: c_int, event: &CStr, key: Str<'_>) =
        RedisModule_NotifyKeyspaceEvent(class, event.as_ptr(), key.raw());
}
