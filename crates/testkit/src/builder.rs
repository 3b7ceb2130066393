//! The configuration of a test server.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::clock::{self, Clock};
use crate::disk;
use crate::module::module_path;
use crate::power;
use crate::version::Version;

/// The `appendfsync` policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Before each reply.
    Always,
    /// Once a second.
    EverySec,
    /// Left to the operating system.
    No,
}

/// Settings of a server to start, from [`Server::builder`](crate::Server::builder).
#[derive(Clone, Debug)]
pub struct Builder {
    pub(crate) version: Version,
    pub(crate) module: Option<PathBuf>,
    pub(crate) module_args: Vec<String>,
    pub(crate) configs: Vec<(String, String)>,
    pub(crate) environment: Vec<(String, String)>,
    pub(crate) preloaded: Vec<String>,
    pub(crate) wrapper: Vec<String>,
    pub(crate) password: Option<String>,
    pub(crate) needs_login: bool,
    pub(crate) patience: Duration,
    pub(crate) bugs_allowed: bool,
    pub(crate) is_sentinel: bool,
}

impl Builder {
    pub(crate) fn new(version: Version) -> Self {
        let builder = Builder {
            version,
            module: None,
            module_args: Vec::new(),
            configs: Vec::new(),
            environment: Vec::new(),
            preloaded: Vec::new(),
            wrapper: Vec::new(),
            password: None,
            needs_login: false,
            patience: Duration::from_secs(30),
            bugs_allowed: false,
            is_sentinel: false,
        };
        let builder = builder
            .config("bind", "127.0.0.1")
            .config("save", "\"\"")
            .config("appendonly", "no")
            .config("repl-diskless-sync", "yes")
            .config("repl-diskless-sync-delay", "0")
            // With this period, FAILOVER needs a TIMEOUT. Without one, the primary pings ten times a second, and may
            // never see a replica catch up.
            .config("repl-ping-replica-period", "1");
        if version.is_redis_6() {
            return builder;
        }
        let builder = builder
            .config("enable-debug-command", "yes")
            .config("enable-module-command", "yes")
            .config("enable-protected-configs", "yes");

        if version.is_production() { builder.production() } else { builder }
    }

    /// Appends module arguments, such as `["max-ttl", "1000"]`.
    #[must_use]
    pub fn module_args<A: Into<String>>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        self.module_args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Loads this shared object instead of [`module_path()`].
    #[must_use]
    pub fn module(mut self, path: impl Into<PathBuf>) -> Self {
        self.module = Some(path.into());
        self
    }

    /// Starts without the module.
    #[must_use]
    pub fn without_module(mut self) -> Self {
        self.module = Some(PathBuf::new());
        self
    }

    /// Also loads a module that runs `command` on each keyspace notification named `event`:
    /// `listener("lock.released", "LOCK.ACQUIRE k B 60000")`. `LISTENER.REPLIES` returns the number of calls, and how
    /// many of them failed.
    #[must_use]
    pub fn listener(self, event: &str, command: &str) -> Self {
        self.config("loadmodule", format!("{} {event} {command}", env!("REDISLOCK_LISTENER_MODULE")))
    }

    /// Also loads a stand-in for valkey-search, with an index on the prefix `order:`. See `search.c`.
    #[must_use]
    pub fn search(self) -> Self {
        self.config("loadmodule", env!("REDISLOCK_SEARCH_MODULE"))
    }

    /// Sets a configuration directive. Write the value as in `redis.conf`, quotes included. It replaces an earlier
    /// value, except for repeatable directives such as `loadmodule` and `user`.
    #[must_use]
    pub fn config(mut self, name: impl Into<String>, value: impl ToString) -> Self {
        let name = name.into();
        let adds_up = ["loadmodule", "user", "rename-command", "client-output-buffer-limit", "include"];
        if !adds_up.contains(&name.as_str()) {
            self.configs.retain(|(known, _)| *known != name);
        }
        self.configs.push((name, value.to_string()));
        self
    }

    /// Enables the AOF. `Always` turns I/O threads off, since they can reply before the fsync.
    #[must_use]
    pub fn aof(self, fsync: Fsync) -> Self {
        let word = match fsync {
            Fsync::Always => "always",
            Fsync::EverySec => "everysec",
            Fsync::No => "no",
        };
        let builder = self.config("appendonly", "yes").config("appendfsync", word);

        match fsync {
            Fsync::Always => builder.config("io-threads", 1),
            Fsync::EverySec | Fsync::No => builder,
        }
    }

    /// Sets whether a rewritten AOF begins with an RDB preamble (the default), or contains only commands.
    #[must_use]
    pub fn aof_preamble(self, preamble: bool) -> Self {
        self.config("aof-use-rdb-preamble", if preamble { "yes" } else { "no" })
    }

    /// Saves an RDB file on a graceful shutdown.
    #[must_use]
    pub fn save(self) -> Self {
        self.config("save", "86400 1000000")
    }

    /// Sets the number of I/O threads, including the main thread, and makes the server use them even under light load.
    #[must_use]
    pub fn io_threads(self, count: u32) -> Self {
        let version = self.version;
        let builder = self.config("io-threads", count);

        match (version.is_valkey(), version.release()) {
            (_, release) if release < (8, 0) => builder.config("io-threads-do-reads", "yes"),
            (true, release) if release < (9, 1) => builder.config("events-per-io-thread", 0),
            (true, _) => builder.config("io-threads-always-active", "yes"),
            (false, _) => builder,
        }
    }

    /// Puts the server on a [`Clock`] that can be stepped.
    #[must_use]
    pub fn clock(self, clock: &Clock) -> Self {
        self.preload(clock::LIBRARY).env("REDISLOCK_CLOCK", clock.file().display().to_string())
    }

    /// Records what the server syncs, for [`Server::lose_power`](crate::Server::lose_power) and [`Server::reboot`](crate::Server::reboot).
    #[must_use]
    pub fn can_lose_power(self) -> Self {
        self.preload(power::LIBRARY)
    }

    /// Lets [`Server::set_disk_fault`](crate::Server::set_disk_fault) make writes of the lease file stall or fail.
    #[must_use]
    pub fn faulty_disk(self) -> Self {
        self.preload(disk::FAULTY_LIBRARY)
    }

    /// Keeps the process from ending after its shutdown, until it is killed. Its port is closed by then, but not its files.
    #[must_use]
    pub fn slow_exit(self) -> Self {
        self.preload(env!("REDISLOCK_SLOW_EXIT_LIBRARY"))
    }

    fn preload(mut self, library: &str) -> Self {
        self.preloaded.push(library.to_owned());
        self
    }

    /// Enables cluster mode. The node starts without slots or peers. See [`Cluster`](crate::Cluster).
    #[must_use]
    pub fn cluster(self) -> Self {
        self.config("cluster-enabled", "yes")
            .config("cluster-config-file", "nodes.conf")
            .config("cluster-node-timeout", "3000")
    }

    /// Starts the server as a replica of a loopback port, such as that of a [`Proxy`](crate::Proxy).
    #[must_use]
    pub fn replica_of_port(self, port: u16) -> Self {
        self.config("replicaof", format!("127.0.0.1 {port}"))
    }

    /// Sets `requirepass`. [`Server::connect`](crate::Server::connect) authenticates with this password.
    #[must_use]
    pub fn requires_password(mut self, password: &str) -> Self {
        self.password = Some(password.to_owned());
        self.default_user_on().config("requirepass", password)
    }

    /// Runs the server under another program: `["valgrind", "--error-exitcode=99"]`.
    #[must_use]
    pub fn wrapper<A: Into<String>>(mut self, command: impl IntoIterator<Item = A>) -> Self {
        self.wrapper = command.into_iter().map(Into::into).collect();
        self.patience = Duration::from_secs(120);
        self
    }

    /// Sets an environment variable of the server.
    #[must_use]
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// Allows panics and crash reports in the log, for tests that cause them on purpose. By default they fail the test.
    #[must_use]
    pub fn allow_bugs(mut self) -> Self {
        self.bugs_allowed = true;
        self
    }

    pub(crate) fn file(&self, port: u16, dir: &Path) -> String {
        let mut lines = vec![format!("port {port}"), format!("dir {}", quoted(&dir.display().to_string()))];
        lines.extend(self.configs.iter().map(|(name, value)| format!("{name} {value}")));
        let module = self.module.clone().unwrap_or_else(module_path);
        if !module.as_os_str().is_empty() {
            let mut line = format!("loadmodule {}", quoted(&module.display().to_string()));
            for arg in &self.module_args {
                line.push(' ');
                line.push_str(&quoted(arg));
            }
            lines.push(line);
        }
        lines.push(String::new());
        lines.join("\n")
    }
}

fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-:".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
