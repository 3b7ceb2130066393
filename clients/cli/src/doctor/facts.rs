//! What doctor knows about one server. The rules read only this, so their tests need no server.

use std::collections::HashMap;
use std::time::Duration;

use crate::format::url_host;

/// Major, minor and patch.
pub(super) type Version = [u32; 3];

#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// Its address, without a login.
    pub(super) name: String,
    /// The options with which `redis-cli` reaches it.
    pub(super) cli_options: Vec<String>,
    /// Whether a `--node` names it directly. Other servers were discovered.
    pub(super) is_node: bool,
    /// Whether Sentinels or a cluster send clients to it.
    pub(super) is_named_as_primary: bool,
    /// Whether a cluster sends clients to its address for several primaries.
    pub(super) has_ambiguous_address: bool,
    /// The position of the `--node` that leads to it.
    pub(super) node: usize,
    /// The fields of INFO and CLUSTER INFO. Each module has a field of its own, such as `module:lock`.
    pub(super) info: HashMap<String, String>,
    /// The server's settings, and the module's under names such as `lock.max-ttl`.
    pub(super) settings: HashMap<String, String>,
    /// The text of its configuration file, if it is retired and runs on this machine.
    pub(super) configuration: Option<String>,
    /// Its users, as ACL LIST shows them.
    pub(super) users: Vec<String>,
    /// The reply to CLUSTER NODES. It is empty outside of a cluster.
    pub(super) cluster_nodes: String,
    /// Whether a Sentinel may watch it, even if no `--node` names that Sentinel.
    pub(super) may_have_sentinels: bool,
    /// Its replicas, as each Sentinel or its cluster has them on record. Unlike INFO, these lists include absent ones.
    pub(super) replica_records: Vec<Vec<KnownReplica>>,
    /// The ACL categories, such as `@write`, of each command that `access.rs` checks and that the server has.
    pub(super) categories: HashMap<String, Vec<String>>,
    pub(super) clock: Option<Clock>,
    /// The median time from a request to its reply.
    pub(super) round_trip: Duration,
    pub(super) trial: Trial,
}

/// The result of the request for a lock that `trial.rs` sends to a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Trial {
    /// None was sent, or the reply says nothing about the server: the user may not lock, or the key is elsewhere.
    #[default]
    Unknown,
    Accepted,
    UnknownCommand,
    /// The request has failed with this error.
    Refused(String),
}

/// The offset of a server's wall clock from this machine's, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// How far it is ahead; negative when it is behind.
    pub(super) ahead: i64,
    /// The largest possible error of the measurement: half of the round trip.
    pub(super) error: i64,
}

/// A replica that a Sentinel or a cluster has on record.
#[derive(Clone, Debug)]
pub(super) struct KnownReplica {
    /// Its host and port, or its id if a cluster knows no address.
    pub(super) name: String,
    /// Whether it does not answer, or has no link to its primary.
    pub(super) seems_down: bool,
}

/// A replica's connection, as the INFO of its primary shows it.
pub(super) struct ReplicaLink<'a> {
    pub(super) host: &'a str,
    pub(super) port: u16,
    /// Whether it has finished its sync, and has acknowledged lately.
    pub(super) is_online: bool,
}

impl<'a> ReplicaLink<'a> {
    /// After so many seconds without an acknowledgement, the module considers a replica unresponsive.
    const UNRESPONSIVE_LAG: i64 = 4;

    /// Reads a line such as `ip=10.0.0.2,port=6379,state=online,offset=14,lag=0`.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let field =
            |name: &str| line.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        let lag = field("lag").and_then(|lag| lag.parse().ok()).unwrap_or(0);

        Some(Self {
            host: field("ip")?,
            port: field("port")?.parse().ok()?,
            is_online: field("state") == Some("online") && lag < Self::UNRESPONSIVE_LAG,
        })
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", url_host(self.host), self.port)
    }
}

impl Facts {
    /// Parses the reply to INFO.
    pub(super) fn parse_info(text: &str) -> HashMap<String, String> {
        let mut fields = HashMap::new();

        for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
            // All modules have the same field, as in `module:name=lock,ver=901`, so their names are added to it.
            let module = value.strip_prefix("name=").and_then(|rest| rest.split(',').next());
            let name = match module {
                Some(module) if name == "module" => format!("module:{module}"),
                _ => name.to_owned(),
            };

            fields.insert(name, value.to_owned());
        }

        fields
    }

    /// The module's settings, under the names that CONFIG uses. They come from INFO, which has them on Redis 6.2, too.
    pub(super) fn settings_of_module(info: &HashMap<String, String>) -> Vec<(String, String)> {
        let settings = info.get("lock_settings").map_or("", String::as_str).split(',');
        let pairs = settings.filter_map(|setting| setting.split_once('='));

        pairs.map(|(name, value)| (format!("lock.{name}"), value.to_owned())).collect()
    }

    /// A field of INFO. It is empty if the server lacks it, or has refused INFO.
    pub(super) fn info(&self, field: &str) -> &str {
        self.info.get(field).map_or("", String::as_str)
    }

    /// A numeric field of INFO, or 0 if it is missing.
    pub(super) fn info_number(&self, field: &str) -> u64 {
        self.info(field).parse().unwrap_or(0)
    }

    /// `None` if the server lacks the setting, or has refused CONFIG GET.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    pub(super) fn setting_number(&self, setting: &str) -> Option<u64> {
        self.setting(setting)?.parse().ok()
    }

    pub(super) fn is_valkey(&self) -> bool {
        self.info.contains_key("valkey_version")
    }

    /// The server's own version. Valkey also reports a fixed `redis_version`, for old clients.
    pub(super) fn version(&self) -> Option<Version> {
        let field = if self.is_valkey() { "valkey_version" } else { "redis_version" };
        let mut numbers = self.info(field).split(['.', '-']).map(|number| number.parse().ok());

        Some([numbers.next()??, numbers.next()??, numbers.next()??])
    }

    /// Whether CONFIG SET can change the module's settings, which it can from Redis 7.0 on.
    pub(super) fn has_config_for_modules(&self) -> bool {
        !self.info("redis_version").starts_with("6.")
    }

    /// Whether each grant is on disk before the client gets its reply.
    pub(super) fn syncs_every_grant(&self) -> bool {
        self.info("aof_enabled") == "1"
            && self.setting("appendfsync") == Some("always")
            && !self.skips_syncs()
            && !self.may_reply_before_sync()
    }

    /// Whether the AOF is not synced while a child saves or rewrites, whatever `appendfsync` says.
    pub(super) fn skips_syncs(&self) -> bool {
        self.setting("no-appendfsync-on-rewrite") == Some("yes")
    }

    /// From Redis 8 and Valkey 8 on, I/O threads work while the main thread does, and may not wait for its sync.
    pub(super) fn may_reply_before_sync(&self) -> bool {
        let is_old = self.version().is_some_and(|version| version < [8, 0, 0]);

        !is_old && self.setting_number("io-threads") > Some(1)
    }

    /// The module's version as INFO shows it: 907 is 0.9.7. `None` if the module is not loaded.
    pub(super) fn module_version(&self) -> Option<u32> {
        let version = self.info("module:lock").split(',').find_map(|field| field.strip_prefix("ver="));
        version.and_then(|version| version.parse().ok())
    }

    /// A sentence on what a missing or old module means in a cluster; empty elsewhere.
    pub(super) fn danger_to_slots(&self) -> &'static str {
        if self.info("cluster_enabled") == "1" {
            " A slot that moves to this server can lose its locks."
        } else {
            ""
        }
    }

    /// How long a quarantine lasts, in milliseconds. `None` if the server never begins one.
    pub(super) fn quarantine_length(&self) -> Option<u64> {
        self.info("lock_quarantine_time").parse().ok()
    }

    /// Whether the setting `quarantine` is `auto` or `yes`.
    pub(super) fn is_quarantine_on(&self) -> bool {
        matches!(self.setting("lock.quarantine"), Some("auto" | "yes"))
    }

    pub(super) fn is_retired(&self) -> bool {
        self.setting("lock.retire") == Some("yes")
    }

    pub(super) fn is_sentinel(&self) -> bool {
        self.info("redis_mode") == "sentinel" || self.info("server_mode") == "sentinel"
    }

    /// The line of INFO for each connected replica. Tools that only read the replication stream announce no port, and are
    /// left out.
    pub(super) fn replica_lines(&self) -> impl Iterator<Item = &str> {
        let lines =
            (0..self.info_number("connected_slaves")).map(|index| self.info(&format!("slave{index}")));
        lines.filter(|line| !line.contains(",port=0,"))
    }

    /// How many replicas are connected.
    ///
    /// A dual-channel sync of Valkey begins with an RDB channel, and later adds a second line for the same replica.
    pub(super) fn replica_count(&self) -> u64 {
        let count = |channel: &str| self.replica_lines().filter(|line| line.contains(channel)).count();
        let listed_twice = count(",type=rdb-channel").min(count(",type=main-channel"));

        (self.replica_lines().count() - listed_twice) as u64
    }

    /// Whether the server has a key that its `maxmemory-policy` lets it evict.
    pub(super) fn can_evict(&self) -> bool {
        let mut databases = self.info.values().filter(|value| value.starts_with("keys="));

        match self.info("maxmemory_policy") {
            "noeviction" => false,
            policy if policy.starts_with("volatile") => databases.any(|keys| !keys.contains(",expires=0,")),
            _ => databases.next().is_some(),
        }
    }

    /// Whether it has neither a primary nor replicas.
    pub(super) fn is_alone(&self) -> bool {
        !self.is_replica() && self.replica_count() == 0
    }

    pub(super) fn is_replica(&self) -> bool {
        self.info("role") == "slave"
    }

    /// Whether it has a link to its primary, but its promotion would begin a quarantine.
    pub(super) fn is_unready_replica(&self) -> bool {
        self.info("master_link_status") == "up" && self.info("lock_failover_ready") == "0"
    }

    /// Whether it is a replica of this primary, directly or through other replicas.
    pub(super) fn follows(&self, primary: &Facts) -> bool {
        let replication_id = self.info("master_replid");

        self.is_replica()
            && !primary.is_replica()
            && !replication_id.is_empty()
            && replication_id == primary.info("master_replid")
    }
}
