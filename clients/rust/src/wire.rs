//! One connection, to a server or to a cluster.

use std::pin::Pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterConfig;
use redis::cluster_async::ClusterConnection;
use redis::cluster_routing::{
    MultipleNodeRoutingInfo, Route, RoutingInfo, SingleNodeRoutingInfo, Slot, SlotAddr,
};
use redis::{
    Arg, AsyncConnectionConfig, Client, Cmd, ConnectionInfo, ErrorKind, Pipeline, ProtocolVersion, PushInfo,
    RedisError, RedisResult, ServerError, Value, cmd, from_redis_value, from_redis_value_ref,
};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use crate::address::{Place, WITHOUT_LIMIT, kept_alive};
use crate::command::refusal;
use crate::votes::Vote;

/// How much may wait to be sent over one connection: without limit. Were there one, a request that found the line full
/// could be overtaken, on its way into it, by the release that comes after it.
const ROOM: usize = Semaphore::MAX_PERMITS;

pub(crate) type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Clones share the connection; it closes when the last one is dropped.
#[derive(Clone)]
pub(crate) enum Wire {
    Server(MultiplexedConnection),
    /// The sender only lives as long as the connection, as the one that a server's connection has.
    Cluster(
        ClusterConnection,
        #[allow(dead_code, reason = "its end is what counts")] UnboundedSender<PushInfo>,
    ),
}

impl Wire {
    /// Connects under a name, which CLIENT LIST shows. The receiver tells when the connection has ended.
    pub(crate) async fn open(
        place: &Place,
        limit: Duration,
        name: String,
    ) -> RedisResult<(Self, UnboundedReceiver<PushInfo>)> {
        let (wire, pushes) = Self::connect(place, limit).await?;
        wire.clone().call_itself(name, limit);
        Ok((wire, pushes))
    }

    async fn connect(place: &Place, limit: Duration) -> RedisResult<(Self, UnboundedReceiver<PushInfo>)> {
        let (sender, pushes) = unbounded_channel();
        let client = match place {
            Place::Server(info) => Client::open(ConnectionInfo::clone(info))?,
            Place::Sentinel(sentinel) => sentinel.lock().await.async_get_client().await?,
            Place::Cluster(client) => {
                let limits =
                    ClusterConfig::new().set_connection_timeout(limit).set_response_timeout(WITHOUT_LIMIT);
                let connection = client.get_async_connection_with_config(limits).await?;
                return Ok((Self::Cluster(connection, sender), pushes));
            }
        };
        // The end of a connection is told in RESP3 only.
        let info = client.get_connection_info();
        let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        let tcp = kept_alive(info.tcp_settings().clone());
        let client = Client::open(info.clone().set_redis_settings(settings).set_tcp_settings(tcp))?;
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(limit))
            .set_response_timeout(None)
            .set_pipeline_buffer_size(ROOM)
            .set_push_sender(sender);
        Ok((Self::Server(client.get_multiplexed_async_connection_with_config(&config).await?), pushes))
    }

    /// Names the connection. This is sent before anything else, since a connection that waits reads nothing. Nobody
    /// waits for the answer, and a user who may not do this has a connection without a name.
    fn call_itself(mut self, name: String, limit: Duration) {
        let command = cmd("CLIENT").arg("SETNAME").arg(name).take();
        tokio::spawn(at_once(timeout(limit, async move {
            match &mut self {
                Self::Server(_) => drop(self.send(&[command]).await),
                Self::Cluster(connection, _) => {
                    let all = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllNodes, None));
                    let _ = connection.route_command(command, all).await;
                }
            }
        })));
    }

    /// Sends commands in one piece; the answers come in the same order, errors of the server among them.
    pub(crate) async fn send(&mut self, commands: &[Cmd]) -> RedisResult<Vec<Value>> {
        match self {
            Self::Server(connection) => match commands {
                [command] => Ok(vec![connection.send_packed_command(command).await?]),
                commands => {
                    let mut pipeline = Pipeline::with_capacity(commands.len());
                    for command in commands {
                        pipeline.add_command(command.clone());
                    }
                    connection.send_packed_commands(&pipeline, 0, commands.len()).await
                }
            },
            Self::Cluster(connection, _) => {
                let answers = commands.iter().map(|command| {
                    let mut connection = connection.clone();
                    async move { connection.route_command(command.clone(), by_key(command)).await }
                });
                join_all(answers).await.into_iter().map(server_error_as_value).collect()
            }
        }
    }

    /// Sends commands to one shard of a cluster. Errors of the server are among the answers.
    pub(crate) async fn ask_shard(&mut self, shard: Route, commands: &[Cmd]) -> RedisResult<Vec<Value>> {
        let Self::Cluster(connection, _) = self else { return self.send(commands).await };
        let answers = commands.iter().map(|command| {
            let mut connection = connection.clone();
            let route = RoutingInfo::SingleNode(SingleNodeRoutingInfo::SpecificNode(shard));
            async move { connection.route_command(command.clone(), route).await }
        });
        join_all(answers).await.into_iter().map(server_error_as_value).collect()
    }

    /// The shards of a cluster, each by the address of its primary. A server has none.
    pub(crate) async fn shards(&mut self) -> RedisResult<Vec<(String, Route)>> {
        let Self::Cluster(connection, _) = self else { return Ok(Vec::new()) };
        let anywhere = RoutingInfo::SingleNode(SingleNodeRoutingInfo::Random);
        let slots = connection.route_command(cmd("CLUSTER").arg("SLOTS").take(), anywhere).await?;
        // First slot, last slot, and the servers, the primary first: each a host, a port, an id and more.
        let ranges: Vec<Vec<Value>> = from_redis_value(slots)?;
        let mut shards: Vec<(String, Route)> = Vec::new();
        for range in ranges {
            let [Value::Int(first), _, Value::Array(primary), ..] = &range[..] else { continue };
            let [host, port, ..] = &primary[..] else { continue };
            let (host, port): (String, u16) = (from_redis_value_ref(host)?, from_redis_value_ref(port)?);
            let name = crate::address::host_and_port(&host, port);
            let slot = u16::try_from(*first).ok().and_then(Slot::new);
            if let Some(slot) = slot.filter(|_| shards.iter().all(|(known, _)| *known != name)) {
                shards.push((name, Route::with_slot(slot, SlotAddr::Master)));
            }
        }
        Ok(shards)
    }
}

/// Takes the first step of some work here. Were that left to the first look for its outcome, what is sent later could
/// overtake it.
pub(crate) fn at_once<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Pending<T> {
    let mut work: Pending<T> = Box::pin(work);
    match unconstrained(&mut work).now_or_never() {
        Some(outcome) => Box::pin(std::future::ready(outcome)),
        None => work,
    }
}

/// A cluster connection follows redirections by itself, and reports what else a server says as an error.
fn server_error_as_value(answer: RedisResult<Value>) -> RedisResult<Value> {
    match answer {
        Err(error) => ServerError::try_from(error).map(Value::ServerError),
        answer => answer,
    }
}

/// Where in a cluster a command goes: by its first key, which follows the number of keys in commands over several.
fn by_key(command: &Cmd) -> RoutingInfo {
    let mut args = command.args_iter().filter_map(|arg| match arg {
        Arg::Simple(bytes) => Some(bytes),
        _ => None,
    });
    let name = args.next().unwrap_or_default();
    let key = if name.starts_with(b"LOCK.M") { args.nth(1) } else { args.next() };
    RoutingInfo::SingleNode(match key {
        Some(key) => SingleNodeRoutingInfo::SpecificNode(Route::with_key(key, SlotAddr::Master)),
        None => SingleNodeRoutingInfo::Random,
    })
}

/// A failure as the vote that it is: a wrong password is an answer, a broken connection is none.
pub(crate) fn failure(error: RedisError) -> Vote {
    // Some of the redis crate's messages have several lines.
    let message = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let is_refused = error.kind() == ErrorKind::AuthenticationFailed;
    match ServerError::try_from(error) {
        Ok(error) => refusal(&error),
        Err(_) if is_refused => Vote::Rejected(message),
        Err(_) => Vote::Unreachable(message),
    }
}
