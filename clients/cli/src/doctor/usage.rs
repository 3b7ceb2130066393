//! What the command line says about the applications that use the locks.

use std::time::Duration;

/// How applications use the locks. Several rules compare a server's settings with it.
pub(super) struct Usage {
    pub(super) ttl: Duration,
    /// Whether the user has named the TTL. Otherwise it is the default of the client libraries.
    pub(super) is_ttl_given: bool,
    pub(super) node_timeout: Duration,
    /// Whether the only question is if locks work now.
    pub(super) is_probe: bool,
}
