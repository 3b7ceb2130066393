//! All that the test leaves out, and why.
//!
//! Servers have bugs of their own. Add an exception only if the server fails without the module too, if a stack trace shows
//! the server's own fault, or if the manual states the difference.

use super::case::Case;
use super::mode::Feature;

#[derive(Clone, Copy)]
pub(super) enum Exception {
    /// The manual states it (docs/reference.md): if a command writes a value to the key of an evicted lock, the primary has
    /// that value while the replicas have the lock. So a server that evicts gets no key that is used for both.
    ValueOverEvictedLock,

    /// The manual states it (docs/reference.md): with any module that listens to key events, COPY with DB leaves the
    /// connection in the wrong database (valkey-io/valkey#4024).
    CopyToDatabase,

    /// The manual states it (docs/reference.md): Redis 7.0 does not track the keys that a module reads for a client. So
    /// guarded commands stay away from the keys whose cache invalidations are compared.
    TrackingOfGuardedReads,

    /// While DEBUG LOADAOF runs on Redis 6.2, the server sends each XCLAIM of its AOF to the replica again, also without the
    /// module. XREADGROUP writes XCLAIM unless it has NOACK.
    PendingStreamEntries,

    /// MEMORY USAGE of a module's key on Redis 8.6 passes a pointer into the middle of an allocation to
    /// `malloc_usable_size`. The stack trace has only the server's `memoryCommand` and `kvobjComputeSize`.
    MemoryUsage,

    /// In a transaction, a node of Redis 8.6 looks for every key in that transaction's slot. The sanitizer build then fails an
    /// assertion if SCAN or RANDOMKEY expires a key, or if a flush meets a watched key. The stack trace of SCAN has only the
    /// server's functions, and the flush fails without the module too.
    OtherSlotsInTransaction,

    /// SCAN in a transaction can expire a key of another slot. If that is a hash whose fields have TTLs, a node of Valkey 9 keeps
    /// a pointer to it, and crashes when it next expires fields, also without the module (valkey-io/valkey#4380). RANDOMKEY
    /// expires keys in the same way. Valkey 9.0.9 and 9.1.5 have the fix.
    ExpiredHashOfOtherSlot,

    /// From Redis 7.4 and Valkey 8 on, a full node can't evict the keys of other slots while it resumes a blocked pop. Without
    /// the module, Redis 8.8 then counts evictions that it does not carry out, and the others stop answering.
    EvictionInBlockedPop,

    /// MSETEX on Valkey 9.1 does not check that the node serves its keys, also without the module. The node then has keys of
    /// a foreign slot, and aborts when it imports that slot.
    MsetexInForeignSlot,

    /// Valkey 9 does not replicate what it evicts for a command on the link of an atomic slot migration, at either end: its
    /// `alsoPropagate` skips all that such a link causes. The replica then keeps those keys. So no node evicts meanwhile.
    EvictionInAtomicMigration,

    /// Valkey 9.0.3 can crash if it closes a connection that an I/O thread is about to read (docs/reference.md,
    /// valkey-io/valkey#3458). That happens to the link of an atomic slot migration when the migration ends, also without
    /// the module. So with I/O threads, its slots move key by key.
    AtomicMigrationWithThreads,

    /// On Valkey 9, COPY of a hash whose fields have all expired makes an empty hash, which RESTORE and MIGRATE refuse, also
    /// without the module. So no field gets a short TTL.
    CopyOfExpiredFields,

    /// With I/O threads, Valkey 9.0 and 9.1.0 abort when they prefetch for a GET that lacks its key, also without the module.
    CommandWithoutKey,

    /// Valkey 9.0 and 9.1.0 can stop in the middle of a long pipeline once one of its commands has blocked, until more bytes
    /// arrive (docs/reference.md, valkey-io/valkey#4531). BLPOP shows that without the module. So the test sends empty lines.
    StalledPipeline,

    /// With I/O threads, Valkey 9.1.0 can lose bytes of a long pipeline's replies if it fills in the length of an array after
    /// the elements (docs/reference.md). A pipeline of SET, XRANGE and KEYS shows that without the module. So the test leaves
    /// out the commands that reply in this way, and its scripts return a string instead of an array.
    DeferredArrayLength,

    /// Valkey 8.1.0 to 8.1.3 can read freed memory when active expiry removes the last key with a TTL from a database, also
    /// without the module (docs/reference.md, valkey-io/valkey#2257). So there, keys expire only when they are accessed.
    ActiveExpiry,
}

impl Exception {
    pub(super) fn applies(self, case: &Case) -> bool {
        let is_valkey = case.version.is_valkey();
        let release = case.version.release();
        let is_early_valkey_9 = is_valkey && ((9, 0)..=(9, 1)).contains(&release);
        let has_threads = case.has(Feature::Threads) || case.version.is_production();

        match self {
            Self::ValueOverEvictedLock => case.evicts(),
            Self::CopyToDatabase => is_valkey && ((8, 1)..=(9, 1)).contains(&release),
            Self::TrackingOfGuardedReads => release == (7, 0),
            Self::PendingStreamEntries => case.version.is_redis_6(),
            Self::MemoryUsage => !is_valkey && release == (8, 6),
            Self::OtherSlotsInTransaction => !is_valkey && release == (8, 6) && case.is_cluster(),
            Self::ExpiredHashOfOtherSlot => is_early_valkey_9 && case.is_cluster(),
            Self::EvictionInBlockedPop => release >= (7, 4) && case.is_cluster() && case.evicts(),
            Self::MsetexInForeignSlot => is_valkey && case.has(Feature::Migration),
            Self::EvictionInAtomicMigration => is_valkey && case.evicts(),
            Self::AtomicMigrationWithThreads => is_valkey && release == (9, 0) && has_threads,
            Self::CopyOfExpiredFields => is_valkey && release >= (9, 0),
            Self::CommandWithoutKey => is_early_valkey_9 && has_threads,
            Self::StalledPipeline => is_early_valkey_9,
            Self::DeferredArrayLength => is_valkey && release == (9, 1) && has_threads,
            Self::ActiveExpiry => is_valkey && release == (8, 1),
        }
    }
}

/// Whether an exception keeps this template from being sent.
pub(super) fn is_left_out(template: &str, case: &Case) -> bool {
    let exceptions: &[Exception] = match template.split(' ').collect::<Vec<_>>()[..] {
        ["COPY", _, _, "DB", ..] => &[Exception::CopyToDatabase],
        ["XREADGROUP", _, _, _, "STREAMS", ..] => {
            &[Exception::PendingStreamEntries, Exception::DeferredArrayLength]
        }
        ["HGETALL" | "SMEMBERS" | "ZRANGE" | "XRANGE" | "XREADGROUP", ..] => {
            &[Exception::DeferredArrayLength]
        }
        ["MEMORY", ..] => &[Exception::MemoryUsage],
        ["SCAN" | "RANDOMKEY", ..] => {
            &[Exception::OtherSlotsInTransaction, Exception::ExpiredHashOfOtherSlot]
        }
        ["BLPOP" | "BLMOVE" | "BZPOPMIN", ..] => &[Exception::EvictionInBlockedPop],
        ["MSETEX", ..] => &[Exception::MsetexInForeignSlot],
        ["HPEXPIRE", _, "%short", ..] => &[Exception::CopyOfExpiredFields],
        _ => &[],
    };

    exceptions.iter().any(|exception| exception.applies(case))
}
