//! Recognizes a `--node` that names the wrong kind of server, and finds the address that would work.
//!
//! The errors of such servers mislead. A Sentinel seems to lack the module, and a primary with its replicas looks like
//! Redlock nodes in an outage. They are asked what they are only after a failure or a wait, so a quick lock pays nothing.

use futures_util::future::join_all;

use crate::client::redis::{InfoDict, cmd};
use crate::client::{Client, Server, majority_of};
use crate::exit::{Failure, USAGE};
use crate::format::url_host;
use crate::query::{self, Fields};

/// What a server says that it is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Primary,
    Replica,
    ClusterReplica,
    Sentinel,
}

/// Fails if no lock can ever be granted, because too many nodes are Sentinels or replicas.
pub(crate) async fn check(client: &Client) -> Result<(), Failure> {
    let node_count = client.node_count();
    let servers = client.directly_named_servers();
    let kinds = join_all(servers.iter().map(kind_of)).await;

    let of_kind = |wanted: Kind| -> Vec<&Server> {
        let matching = servers.iter().zip(&kinds).filter(|(_, kind)| **kind == Some(wanted));
        matching.map(|(server, _)| server).collect()
    };
    let leave_no_majority = |wrong: &[&Server]| node_count - wrong.len() < majority_of(node_count);

    let sentinels = of_kind(Kind::Sentinel);
    if leave_no_majority(&sentinels) {
        return Err(Failure::new(USAGE, explain_sentinels(&sentinels).await));
    }

    // During a failover, the only node's address may lead to a replica for a while. That is an outage, and no mistake.
    if node_count == 1 {
        return Ok(());
    }

    let replicas = of_kind(Kind::Replica);
    if leave_no_majority(&replicas) {
        return Err(Failure::new(USAGE, explain_replicas(&replicas, &of_kind(Kind::Primary)).await));
    }

    if leave_no_majority(&of_kind(Kind::ClusterReplica)) {
        return Err(Failure::new(USAGE, explain_cluster(&servers)));
    }

    Ok(())
}

/// Returns the mistake in the nodes if that is the cause of this failure, and otherwise the failure itself.
pub(crate) async fn explain(client: &Client, failure: Failure) -> Failure {
    if failure.may_be_wrong_node { check(client).await.err().unwrap_or(failure) } else { failure }
}

/// Returns what to tell the user if this server is a Sentinel.
pub(crate) async fn explain_if_sentinel(server: &Server) -> Option<String> {
    if kind_of(server).await? == Kind::Sentinel { Some(explain_sentinels(&[server]).await) } else { None }
}

/// The URL that names these servers as those of a `sentinel` or a `cluster`. It keeps TLS, but can't name a Unix socket.
pub(crate) fn url_as(kind: &str, names: &[&str]) -> String {
    let parts = names.iter().filter_map(|name| name.split_once("://"));
    let (schemes, addresses): (Vec<_>, Vec<_>) = parts.filter(|(scheme, _)| *scheme != "unix").unzip();

    match schemes.first() {
        Some(scheme) => format!("{scheme}-{kind}://{}", addresses.join(",")),
        None => format!("redis-{kind}://HOST:PORT"),
    }
}

/// Says how to name these Sentinels. `info` returns a field of the INFO of one of them.
pub(crate) fn advice_for_sentinels(names: &[&str], info: impl Fn(&str) -> Option<String>) -> String {
    // Each group has a field such as `master0:name=locks,status=ok`.
    let group_at = |index: usize| {
        let fields = info(&format!("master{index}"))?;
        Some(fields.strip_prefix("name=")?.split(',').next()?.to_owned())
    };
    let groups: Vec<String> = (0..).map_while(group_at).collect();
    let url = url_as("sentinel", names);

    match &groups[..] {
        [] => {
            format!("Name it as a Sentinel, with the name that `SENTINEL MASTERS` shows: --node {url}/NAME")
        }
        [group] => format!("Name it as a Sentinel, with the name of its group: --node {url}/{group}"),
        _ => format!(
            "Name it as a Sentinel, with one of its groups ({}): --node {url}/NAME",
            groups.join(", ")
        ),
    }
}

pub(crate) async fn is_replica(server: &Server) -> bool {
    matches!(kind_of(server).await, Some(Kind::Replica | Kind::ClusterReplica))
}

/// `None` if the server does not answer.
///
/// Unlike ROLE, HELLO needs no ACL permission. Without arguments, it does not change the connection.
async fn kind_of(server: &Server) -> Option<Kind> {
    let hello: Fields = query::send(server, cmd("HELLO")).await.ok()?.ok()?;
    let is_replica = hello.get::<String>("role").is_some_and(|role| role == "replica");

    Some(match hello.get::<String>("mode")?.as_str() {
        "sentinel" => Kind::Sentinel,
        "cluster" if is_replica => Kind::ClusterReplica,
        _ if is_replica => Kind::Replica,
        _ => Kind::Primary,
    })
}

/// `None` if the user may not send INFO.
async fn info_of(server: &Server) -> Option<InfoDict> {
    query::send(server, cmd("INFO")).await.ok()?.ok()
}

fn names_of<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Vec<&'a str> {
    servers.into_iter().map(Server::name).collect()
}

async fn explain_sentinels(sentinels: &[&Server]) -> String {
    let names = names_of(sentinels.iter().copied());
    let info = info_of(sentinels[0]).await;
    let advice = advice_for_sentinels(&names, |field| info.as_ref()?.get(field));

    format!("{} is a Sentinel, which keeps no locks. {advice}", names[0])
}

async fn explain_replicas(replicas: &[&Server], primaries: &[&Server]) -> String {
    let primary = match primaries {
        [primary] => primary.name().to_owned(),
        _ => primary_of(replicas[0]).await.unwrap_or_else(|| "HOST:PORT".to_owned()),
    };

    format!(
        "several nodes mean Redlock, which needs independent servers, but these nodes are replicas: {}. If you have \
         Sentinels, name those, as in redis-sentinel://HOST:PORT/NAME. Otherwise name only the primary: --node {primary}",
        names_of(replicas.iter().copied()).join(", ")
    )
}

/// The URL of the server that this replica follows.
async fn primary_of(replica: &Server) -> Option<String> {
    let info = info_of(replica).await?;
    let host: String = info.get("master_host")?;
    let port: u16 = info.get("master_port")?;
    let scheme = if replica.name().starts_with("rediss:") { "rediss" } else { "redis" };

    Some(format!("{scheme}://{}:{port}", url_host(&host)))
}

fn explain_cluster(members: &[Server]) -> String {
    format!(
        "several nodes mean Redlock, which needs independent servers, but these nodes belong to a cluster. Name them as \
         one: --node {}",
        url_as("cluster", &names_of(members))
    )
}
