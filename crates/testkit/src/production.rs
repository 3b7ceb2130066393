//! The production configuration: settings of busy servers that affect when, or on which thread, a module is called.
//!
//! Every server of a [`Version`](crate::Version) with a name such as `redis-8.8+production` starts with it.

use crate::builder::Builder;
use crate::login::{PASSWORD, USER};

const LAZY_FREEING: [&str; 6] = [
    "lazyfree-lazy-eviction",
    "lazyfree-lazy-expire",
    "lazyfree-lazy-server-del",
    "lazyfree-lazy-user-del",
    "lazyfree-lazy-user-flush",
    "replica-lazy-flush",
];

/// The `user` directive that rejects anonymous clients. It also removes all permissions of the default user.
const DEFAULT_USER_OFF: &str = "default off";

impl Builder {
    /// Adds the production configuration. It needs Redis 8 or Valkey, built with their own jemalloc.
    pub(crate) fn production(self) -> Self {
        let lazy = LAZY_FREEING.into_iter().fold(self, |builder, name| builder.config(name, "yes"));
        let dual_channel = match lazy.version.is_valkey() {
            true => "dual-channel-replication-enabled",
            false => "repl-rdb-channel",
        };

        // Valkey uses its threads only under load. They spin while they are in use, so many servers that always use them
        // would starve one another. A test that needs them at once calls `io_threads`.
        lazy.config("io-threads", 2)
            .default_user_off()
            .config("maxmemory-clients", "256mb")
            .config(dual_channel, "yes")
            .config("activedefrag", "yes")
            // Low thresholds, so that defragmentation runs on the small data sets of tests.
            .config("active-defrag-ignore-bytes", "100kb")
            .config("active-defrag-threshold-lower", 1)
            .config("active-defrag-cycle-max", 5)
    }

    /// Turns the default user off. Clients and replicas [log in](crate::login) as another user.
    #[must_use]
    pub fn default_user_off(self) -> Self {
        self.default_user(DEFAULT_USER_OFF)
    }

    /// Replaces the default user by this `user` line. Clients and replicas [log in](crate::login) as another user.
    #[must_use]
    pub fn default_user(self, line: &str) -> Self {
        let mut builder = self.default_user_on();
        builder.needs_login = true;

        builder
            .config("user", line)
            .config("user", format!("{USER} on >{PASSWORD} ~* &* +@all"))
            .config("masteruser", USER)
            .config("masterauth", PASSWORD)
    }

    /// Keeps the default user on, even in the production configuration. For tests that depend on that user.
    #[must_use]
    pub fn default_user_on(mut self) -> Self {
        if std::mem::take(&mut self.needs_login) {
            self.configs.retain(|(name, value)| match name.as_str() {
                "user" => !matches!(value.split(' ').next(), Some("default" | USER)),
                name => !matches!(name, "masteruser" | "masterauth"),
            });
        }

        self
    }
}
