//! Asks the Sentinels of a node whether they could fail over, and how quickly.

use std::time::Duration;

use super::detection::{ADVISED_TIMEOUT, too_slow};
use super::discovery::Target;
use super::facts::{Facts, KnownReplica};
use super::failover;
use super::finding::{Finding, LOST_SERVERS, Severity, redis_cli};
use super::usage::Usage;
use crate::client::redis::{RedisResult, cmd, from_redis_value};
use crate::format::url_host;
use crate::query::Fields;

/// What one Sentinel says about the group that it monitors.
pub(super) struct Sentinel {
    /// The position of the `--node` that names it.
    pub(super) node: usize,
    name: String,
    /// The options with which `redis-cli` reaches it.
    pub(super) cli_options: Vec<String>,
    has_password: bool,
    /// The name under which it monitors the group.
    service: String,
    /// Why the Sentinels could not agree on a failover, in its own words.
    no_quorum: Option<String>,
    /// Its reply to SENTINEL MASTER.
    primary: Fields,
    /// `None` if the user may not send SENTINEL REPLICAS.
    pub(super) replicas: Option<Vec<KnownReplica>>,
}

impl Sentinel {
    pub(super) async fn fetch(
        target: &Target,
        node: usize,
        service: &str,
        timeout: Duration,
    ) -> RedisResult<Self> {
        let mut connection = target.connect(timeout).await?;
        let mut send = async |subcommand: &str| {
            let reply = connection.send_packed_command(cmd("SENTINEL").arg(subcommand).arg(service)).await?;
            reply.extract_error()
        };

        let no_quorum = match send("CKQUORUM").await {
            Ok(_) => None,
            Err(error) if error.code() == Some("NOQUORUM") => {
                Some(error.detail().unwrap_or_default().to_owned())
            }
            Err(error) => return Err(error),
        };
        let primary = from_redis_value(send("MASTER").await?)?;
        let replicas: Option<Vec<Fields>> = send("REPLICAS").await.ok().map(from_redis_value).transpose()?;

        Ok(Self {
            node,
            name: target.name(),
            cli_options: target.cli_options(),
            has_password: target.has_password(),
            service: service.to_owned(),
            no_quorum,
            primary,
            replicas: replicas.map(|replicas| replicas.iter().map(known_replica).collect()),
        })
    }

    /// The speed of a failover matters only once the Sentinels can make one.
    pub(super) fn examine(&self, servers: &[Facts], usage: &Usage) -> Vec<Finding> {
        match self.missing_quorum().or_else(|| self.primary_down()) {
            Some(finding) => vec![finding],
            None => self
                .slow_detection(usage.ttl)
                .into_iter()
                .chain(self.too_few_parallel_syncs(servers, usage))
                .collect(),
        }
    }

    fn missing_quorum(&self) -> Option<Finding> {
        let reason = self.no_quorum.as_ref()?;

        let problem = format!("the Sentinels have no quorum for {}", self.service);
        let advice = if self.is_primary_down() {
            format!(
                "The primary is down, too, and too few Sentinels are left to promote a replica. {LOST_SERVERS}"
            )
        } else {
            "If the primary fails, no replica is promoted, and all locks expire. Start the missing Sentinels, and check \
             that they can log in to each other."
                .to_owned()
        };
        let why = format!("{advice} This Sentinel says: {reason}");

        Some(self.finding("sentinel-quorum", problem, why, None))
    }

    fn is_primary_down(&self) -> bool {
        self.primary.get::<String>("flags").is_some_and(|flags| flags.contains("_down"))
    }

    fn primary_down(&self) -> Option<Finding> {
        if !self.is_primary_down() {
            return None;
        }

        let problem = format!("this Sentinel takes the primary of {} for down", self.service);
        let why = "Some clients refuse to use such a primary, and the Sentinels may replace it. If the primary is \
                   running, check the network between the two, and the password in `sentinel auth-pass`.";

        Some(self.finding("sentinel-primary", problem, why.to_owned(), None))
    }

    /// A primary without replicas has no failover to wait for.
    fn slow_detection(&self, ttl: Duration) -> Option<Finding> {
        const SETTING: &str = "down-after-milliseconds";

        self.primary.get::<u64>("num-slaves").filter(|replicas| *replicas > 0)?;
        let timeout = self.primary.duration(SETTING)?;
        let why = too_slow(timeout, timeout.min(ADVISED_TIMEOUT), ttl)?;

        let problem = format!("{SETTING} is {}", timeout.as_millis());
        let command = (timeout > ADVISED_TIMEOUT)
            .then(|| self.set_command(SETTING, &ADVISED_TIMEOUT.as_millis().to_string()));

        Some(self.finding("failover-time", problem, why, command))
    }

    /// Until Sentinel has moved enough replicas to the new primary, the old one keeps its majority and goes on granting.
    fn too_few_parallel_syncs(&self, servers: &[Facts], usage: &Usage) -> Option<Finding> {
        const SETTING: &str = "parallel-syncs";

        let group = servers.iter().filter(|server| server.node == self.node && !server.is_retired());
        let replicas = group.filter_map(failover::replicas_setting).max()?;

        // One replica is promoted, so only the others must be moved.
        let at_once = self.primary.get::<u64>(SETTING).filter(|at_once| *at_once < replicas - 1)?;

        let problem = format!("{SETTING} is {at_once}, and replicas is {replicas}");
        let why = "In a failover, Sentinel moves only that many replicas to the new primary at a time. Meanwhile the old \
                   primary can keep its majority, and a lease above quarantine-time that it grants can get a second \
                   holder. Move all replicas at once. If applications read from the replicas, they can then find all of \
                   them busy with a sync.";
        let command = self.set_command(SETTING, &replicas.to_string());
        let finding = self.finding("parallel-syncs", problem, why.to_owned(), Some(command));

        // The quarantine protects all other leases.
        Some(if failover::uses_long_leases(servers, self.node, usage) {
            finding
        } else {
            finding.into_advice()
        })
    }

    /// A line for a shell that changes a setting. Sentinel writes it to its file by itself.
    fn set_command(&self, setting: &str, value: &str) -> String {
        redis_cli(&self.cli_options, &["SENTINEL", "SET", &self.service, setting, value])
    }

    fn finding(
        &self,
        rule: &'static str,
        problem: String,
        mut why: String,
        command: Option<String>,
    ) -> Finding {
        if command.is_some() && self.has_password {
            why += " For this command, REDISCLI_AUTH must have the password of the Sentinel, not that of the servers.";
        }

        Finding {
            rule,
            server: self.name.clone(),
            problem,
            why,
            commands: command.into_iter().collect(),
            severity: Severity::Danger,
        }
    }
}

/// Reads one entry of the reply to SENTINEL REPLICAS.
fn known_replica(fields: &Fields) -> KnownReplica {
    let text = |name: &str| fields.get::<String>(name).unwrap_or_default();
    let is_unreachable = text("flags").split(',').any(|flag| matches!(flag, "s_down" | "disconnected"));

    KnownReplica {
        name: format!("{}:{}", url_host(&text("ip")), text("port")),
        seems_down: is_unreachable || text("master-link-status") != "ok",
    }
}
