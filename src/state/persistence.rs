//! The state of the callbacks about the server's files and the lease file.

use crate::keyspace::loading::Load;
use crate::server::files::Files;
use crate::server::replay_rights::ReplayRights;
use redislock_core::Moment;

/// What the shell remembers about the dump and the AOF.
#[derive(Default)]
pub(crate) struct Persistence {
    pub(crate) load: Load,
    pub(crate) replay_rights: ReplayRights,
    /// Whether the files of a retired server are plain.
    pub(crate) files: Files,
}

/// What `callbacks/restarts.rs` remembers between two calls.
#[derive(Default)]
pub(crate) struct Restart {
    /// Whether the server has had no tick yet, so that a load is that of its start.
    pub(crate) is_starting: bool,
    /// Whether the server keeps a lease file; `None` while the module is being loaded.
    pub(crate) keeps_file: Option<bool>,
    /// Whether the lease file shows that the previous process had leases.
    pub(crate) has_had_leases: bool,
    /// How many locks had been created at the last tick.
    pub(crate) created: usize,
    /// When the last snapshot began, in seconds of the wall clock.
    pub(crate) snapshot_began: u64,
    /// The second of the last save before the last snapshot began.
    pub(crate) saved_before_snapshot: u64,
    /// When to read the settings of a server that does not report their changes.
    pub(crate) next_poll: Moment,
    /// How many leases were recovered, and are not logged yet.
    pub(crate) recovered: u64,
}
