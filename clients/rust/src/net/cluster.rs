//! Connects to one member of a cluster. The router decides which.

use std::cell::RefCell;

use futures_util::FutureExt;
use futures_util::future::{ready, select_ok};
use redis::aio::ConnectionLike;
use redis::cluster::ClusterClient;
use redis::cluster_async::{ClusterConnection, Connect};
use redis::cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr};
use redis::{Arg, AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, IntoConnectionInfo};
use redis::{Pipeline, RedisFuture, RedisResult, Value, cmd};
use tokio::sync::Mutex;

use super::{ConnectOptions, Opened, ended};
use crate::address::{Seeds, moved_to};
use crate::router::slots::HostPort;

/// How to connect to one server.
#[derive(Clone)]
struct Target {
    info: ConnectionInfo,
    config: Option<AsyncConnectionConfig>,
}

/// Connects to this member, or to the first seed that answers and knows the slots. A seed that has been removed from
/// the cluster still answers, but can neither grant a lock nor redirect.
pub(crate) async fn open(
    seeds: &Seeds,
    member: Option<&HostPort>,
    options: &ConnectOptions,
) -> RedisResult<Opened> {
    let listed = |info| Target { info, config: None };
    let targets = match (seeds, member) {
        (Seeds::Listed(seeds), None) => seeds.iter().cloned().map(listed).collect(),
        (Seeds::Listed(seeds), Some(member)) => vec![listed(moved_to(&seeds[0], &member.host, member.port))],
        (Seeds::Client(client), member) => dry_run(client, member).await?,
    };

    // The cluster as a whole is the voter, so the identity of a member says nothing.
    let options = ConnectOptions { identifies: false, needs_slots: member.is_none(), ..options.clone() };
    let attempts =
        targets.into_iter().map(|target| super::open(target.info, target.config, &options).boxed());
    Ok(select_ok(attempts).await?.0)
}

// A `ClusterClient` does not show its logins, certificates or map of addresses. It only uses them when it connects. So
// it gets to connect to stubs, which note how it does that, and touch no network.

#[derive(Default)]
struct DryRun {
    /// The server that the stubs name for all slots.
    member: Option<HostPort>,
    targets: Vec<Target>,
}

thread_local! {
    /// [`Connect`] can't be given anything, and each locker has its own thread.
    static DRY_RUN: RefCell<DryRun> = RefCell::default();
}

/// How the client would connect to this member, or to its seeds.
async fn dry_run(client: &ClusterClient, member: Option<&HostPort>) -> RedisResult<Vec<Target>> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());
    let _turn = ONE_AT_A_TIME.lock().await;

    DRY_RUN.set(DryRun { member: member.cloned(), targets: Vec::new() });
    let connected = client.get_async_generic_connection::<StubConnection>().await;
    if member.is_none() {
        let seeds = DRY_RUN.take().targets;
        return if seeds.is_empty() { Err(connected.err().unwrap_or_else(ended)) } else { Ok(seeds) };
    }

    let mut cluster: ClusterConnection<StubConnection> = connected?;
    let primary = SingleNodeRoutingInfo::SpecificNode(Route::with_key("", SlotAddr::Master));
    let reply = cluster.route_command(cmd("ECHO"), RoutingInfo::SingleNode(primary)).await?;

    let number: usize = redis::from_redis_value(reply)?;
    Ok(vec![DRY_RUN.take().targets.get(number).cloned().ok_or_else(ended)?])
}

/// Answers every command but `CLUSTER SLOTS` with the number of its target.
#[derive(Clone)]
struct StubConnection {
    number: usize,
}

impl Connect for StubConnection {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        let stub = DRY_RUN.with_borrow_mut(|run| {
            run.targets.push(Target { info: info.into_connection_info()?, config: Some(config) });
            // The seeds are all that is wanted without a member.
            run.member.as_ref().ok_or_else(ended)?;
            Ok(Self { number: run.targets.len() - 1 })
        });
        ready(stub).boxed()
    }
}

impl ConnectionLike for StubConnection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let reply = match command.args_iter().next() {
            Some(Arg::Simple(b"CLUSTER")) => DRY_RUN.with_borrow(DryRun::slots).ok_or_else(ended),
            _ => Ok(Value::Int(self.number as i64)),
        };
        ready(reply).boxed()
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        _: &'a Pipeline,
        _: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        ready(Ok(vec![Value::Okay; count])).boxed()
    }

    fn get_db(&self) -> i64 {
        0
    }
}

impl DryRun {
    /// A reply to `CLUSTER SLOTS` in which the member serves all of them.
    fn slots(&self) -> Option<Value> {
        let member = self.member.as_ref()?;
        let host = match self.targets.first()?.info.addr() {
            ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } if member.host.is_empty() => {
                host
            }
            _ => &member.host,
        };

        let primary =
            Value::Array(vec![Value::BulkString(host.clone().into()), Value::Int(member.port.into())]);
        Some(Value::Array(vec![Value::Array(vec![Value::Int(0), Value::Int(16_383), primary])]))
    }
}
