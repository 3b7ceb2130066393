//! A wire to a cluster. The redis crate finds the shards, and follows redirections.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::{FutureExt, TryFutureExt, join_all, pending};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::{ClusterConnection, Connect};
use redis::cluster_routing::{RoutingInfo, SingleNodeRoutingInfo as Shard};
use redis::{Arg, AsyncConnectionConfig, Cmd, ErrorKind, IntoConnectionInfo, Pipeline, RedisFuture};
use redis::{RedisResult, ServerError, Value, cluster::ClusterClient, cmd};
use tokio::time::timeout;

use super::{Dial, Opened, relay};
use crate::terms::Commands;

thread_local! {
    /// The connect timeout and the name of connections. [`Connect`] can't be given them, and each locker has its own
    /// thread.
    static SETTINGS: RefCell<(Duration, String)> = RefCell::default();
}

pub(super) async fn open(client: &ClusterClient, dial: Dial) -> RedisResult<Opened> {
    SETTINGS.set((dial.limit, dial.name));
    let cluster: ClusterConnection<Member> = client.get_async_generic_connection().await?;
    let exchange = move |commands, limit| {
        let replies = exchange(cluster.clone(), commands);
        // The redis crate would go on trying, and might take a lock that nobody wants any more.
        async move { timeout(limit, replies).await.ok() }.boxed()
    };
    Ok(relay::over(exchange, pending().boxed(), dial.bell))
}

async fn exchange(
    mut cluster: ClusterConnection<Member>,
    (commands, route): Commands,
) -> RedisResult<Vec<Value>> {
    let (shard, count) = (route.map_or(Shard::Random, Shard::SpecificNode), commands.len());
    let as_reply = |error| ServerError::try_from(error).map(Value::ServerError);
    // WAIT covers what its own connection wrote, so it has to follow the request to its shard.
    if commands.last().is_some_and(|command| is(command, "WAIT")) {
        let replies = cluster.route_pipeline(relay::pipeline(commands), 0, count, shard).await;
        return replies.or_else(|error| Ok(vec![as_reply(error)?; count]));
    }
    // One by one: a pipeline is sent again as a whole if one of its commands is redirected.
    let replies = commands.into_iter().map(|command| {
        let (mut cluster, shard) = (cluster.clone(), RoutingInfo::SingleNode(shard.clone()));
        async move { cluster.route_command(command, shard).await.or_else(as_reply) }
    });
    join_all(replies).await.into_iter().collect()
}

fn is(command: &Cmd, name: &str) -> bool {
    matches!(command.args_iter().next(), Some(Arg::Simple(first)) if first == name.as_bytes())
}

/// The connection to one server of the cluster. The redis crate sends a command again after an I/O error. A guarded
/// command may have run by then, so its error gets a kind that is not tried again.
#[derive(Clone)]
struct Member(MultiplexedConnection);

impl Connect for Member {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        let (limit, name) = SETTINGS.with_borrow(Clone::clone);
        Box::pin(async move {
            let config = config.set_connection_timeout(Some(limit));
            let mut connection = MultiplexedConnection::connect_with_config(info, config).await?;
            connection
                .send_packed_command(cmd("CLIENT").arg("SETNAME").arg(name).set_no_response(true))
                .await?;
            Ok(Self(connection))
        })
    }
}

impl ConnectionLike for Member {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(self.0.req_packed_command(command).map_err(|error| match is(command, "LOCK.GUARD") {
            true => (ErrorKind::Client, "the command may have run", error.to_string()).into(),
            false => error,
        }))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        all: &'a Pipeline,
        skip: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.0.req_packed_commands(all, skip, count)
    }

    fn get_db(&self) -> i64 {
        self.0.get_db()
    }
}
