//! Where the servers of a deployment are.

use std::time::Duration;

use super::facts::{Facts, ReplicaLink};
use crate::client::Endpoint;
use crate::client::redis::aio::MultiplexedConnection;
use crate::client::redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, RedisResult, Value, cmd,
    from_redis_value, from_redis_value_ref,
};

/// One server to look at.
#[derive(Clone)]
pub(super) struct Place {
    info: ConnectionInfo,
    /// Whether a `--node` names it.
    pub(super) is_node: bool,
    /// Whether it grants no locks now: a replica, or a member without slots. Its address may be for other servers only.
    pub(super) is_spare: bool,
}

impl Place {
    pub(super) fn new(info: ConnectionInfo) -> Self {
        Self { info, is_node: false, is_spare: false }
    }

    /// Its address without a login, as everywhere in this program.
    pub(super) fn name(&self) -> String {
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) => format!("redis://{}:{port}", in_url(host)),
            ConnectionAddr::TcpTls { host, port, .. } => format!("rediss://{}:{port}", in_url(host)),
            other => format!("unix://{other}"),
        }
    }

    /// The options with which `redis-cli` finds it. The password comes from its environment.
    pub(super) fn options(&self) -> Vec<String> {
        let mut options: Vec<String> = match self.info.addr() {
            ConnectionAddr::Tcp(host, port) => vec!["-h".into(), host.clone(), "-p".into(), port.to_string()],
            ConnectionAddr::TcpTls { host, port, .. } => {
                vec!["--tls".into(), "-h".into(), host.clone(), "-p".into(), port.to_string()]
            }
            other => vec!["-s".into(), other.to_string()],
        };
        if let Some(user) = self.info.redis_settings().username().filter(|user| *user != "default") {
            options.extend(["--user".into(), user.to_owned()]);
        }
        options
    }

    pub(super) fn has_password(&self) -> bool {
        self.info.redis_settings().password().is_some()
    }

    pub(super) async fn connect(&self, limit: Duration) -> RedisResult<MultiplexedConnection> {
        // No locker has chosen a provider for this connection, and rustls does not choose one in every build.
        #[allow(deprecated, reason = "rustls only warns that ring has no post-quantum algorithms")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let limits = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(limit))
            .set_response_timeout(Some(limit));
        Client::open(self.info.clone())?.get_multiplexed_async_connection_with_config(&limits).await
    }

    async fn ask(&self, limit: Duration, command: Cmd) -> RedisResult<Value> {
        self.connect(limit).await?.send_packed_command(&command).await?.extract_error()
    }

    /// Another server that is reached in the same way.
    fn beside(&self, host: String, port: u16, is_spare: bool) -> Self {
        let address = match self.info.addr().clone() {
            ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
                ConnectionAddr::TcpTls { host, port, insecure, tls_params }
            }
            _ => ConnectionAddr::Tcp(host, port),
        };
        Self { info: self.info.clone().set_addr(address), is_node: false, is_spare }
    }

    /// The replicas that this server names in INFO.
    pub(super) fn replicas(&self, facts: &Facts) -> Vec<Self> {
        let replicas = facts.replica_lines().filter_map(ReplicaLink::read);
        replicas.map(|replica| self.beside(replica.host.to_owned(), replica.port, true)).collect()
    }

    /// The members of this server's cluster that have no slots. CLUSTER SLOTS leaves out new primaries, and replicas that
    /// have no data yet.
    pub(super) fn without_slots(&self, facts: &Facts) -> Vec<Self> {
        let member = |line: &str| {
            // The id, `host:port@...`, the flags, five more fields, and then the slots.
            let fields: Vec<_> = line.split_whitespace().collect();
            let [_, address, flags, _, _, _, _, _] = fields[..] else { return None };
            let (host, port) = address.split('@').next()?.rsplit_once(':')?;
            let is_other = !flags.split(',').any(|flag| matches!(flag, "myself" | "noaddr" | "handshake"));
            is_other.then_some(self.beside(host.to_owned(), port.parse().ok()?, true))
        };
        facts.members.lines().filter_map(member).collect()
    }
}

/// A host as it stands in front of a port: an IPv6 address has brackets.
pub(super) fn in_url(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// The servers that a `--node` means: itself, the primary that Sentinels name, or all members of a cluster.
pub(super) async fn servers(endpoint: Endpoint, limit: Duration) -> RedisResult<Vec<Place>> {
    let mut outcome = Ok(Vec::new());

    match endpoint {
        Endpoint::Server(info) => return Ok(vec![Place { is_node: true, ..Place::new(info) }]),
        Endpoint::Sentinels { sentinels, service, primary: login } => {
            for sentinel in sentinels {
                outcome = primary(&Place::new(sentinel), &service, &Place::new(login.clone()), limit).await;
                if outcome.is_ok() {
                    break;
                }
            }
        }
        Endpoint::Cluster(seeds) => {
            for seed in seeds {
                outcome = members(&Place::new(seed), limit).await;
                if outcome.is_ok() {
                    break;
                }
            }
        }
        // The command line gives only URLs.
        _ => {}
    }

    outcome
}

/// Asks a Sentinel for the primary, to which `login` has the login.
async fn primary(sentinel: &Place, service: &str, login: &Place, limit: Duration) -> RedisResult<Vec<Place>> {
    let question = cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(service).take();
    let (host, port): (String, u16) = from_redis_value(sentinel.ask(limit, question).await?)?;
    Ok(vec![login.beside(host, port, false)])
}

/// Asks a member of a cluster for all of them.
async fn members(member: &Place, limit: Duration) -> RedisResult<Vec<Place>> {
    // First slot, last slot, and the servers, the primary first.
    let ranges: Vec<Vec<Value>> =
        from_redis_value(member.ask(limit, cmd("CLUSTER").arg("SLOTS").take()).await?)?;
    let mut members: Vec<Place> = Vec::new();
    for (index, server) in ranges.iter().flat_map(|range| range.iter().skip(2).enumerate()) {
        // Address, port, id, and more.
        let Value::Array(fields) = server else { continue };
        let (Some(host), Some(port)) = (fields.first(), fields.get(1)) else { continue };
        let host: Option<String> = from_redis_value_ref(host)?;
        let place = match host.filter(|host| !host.is_empty()) {
            Some(host) => member.beside(host, from_redis_value_ref(port)?, index > 0),
            // A server that does not know its own address.
            None => member.clone(),
        };
        if !members.iter().any(|known| known.name() == place.name()) {
            members.push(place);
        }
    }

    // A cluster without slots names nobody.
    if members.is_empty() {
        members.push(member.clone());
    }

    Ok(members)
}
