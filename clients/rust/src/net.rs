//! Connections. They carry commands and replies in order, and decide nothing.

mod cluster;
mod relay;
#[cfg(unix)]
mod socket;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ErrorKind, InfoDict, ProtocolVersion};
use redis::{RedisError, RedisResult, ServerError, Value, cmd};

use crate::address::{Place, kept_alive};
use crate::engine::Identity;
use crate::engine::links::Key;
use crate::terms::{Commands, refusal};
use crate::votes::Vote;

/// One connection. No function blocks, and any thread may call them.
pub(crate) trait Wire: Send {
    /// Puts commands at the end of the queue. After `limit` nobody needs them any more.
    fn send(&mut self, key: Key, commands: Commands, limit: Duration);

    /// Writes the queue. `is_awaited`: the code that runs here is about to wait for the replies.
    fn flush(&mut self, _is_awaited: bool) {}

    /// Hands over the replies that have come. An error means that the connection has ended.
    fn receive(&mut self, each: &mut dyn FnMut(Key, Vec<Value>)) -> RedisResult<()>;
}

/// Has the driver call [`Wire::receive`].
pub(crate) type Bell = Arc<dyn Fn() + Send + Sync>;

/// A wire, the work that the locker's thread has to do for it, and who the server is.
pub(crate) type Opened = (Box<dyn Wire>, BoxFuture<'static, ()>, Option<Identity>);

/// How a connection is made.
pub(crate) struct Dial {
    pub(crate) limit: Duration,
    /// What CLIENT LIST shows.
    pub(crate) name: String,
    pub(crate) identifies: bool,
    pub(crate) bell: Bell,
}

pub(crate) async fn open(place: &Place, dial: Dial) -> RedisResult<Opened> {
    // rustls panics if a program is built with two providers and has chosen none. A choice that it has made stays.
    #[cfg(feature = "tls")]
    if !matches!(place, Place::Server(info) if !matches!(info.addr(), redis::ConnectionAddr::TcpTls { .. })) {
        let _ = rustls::crypto::ring::default_provider().install_default();
    }
    let info = match place {
        Place::Server(info) => (**info).clone(),
        Place::Sentinel(client) => {
            client.lock().await.async_get_client().await?.get_connection_info().clone()
        }
        Place::Cluster(client) => return cluster::open(client, dial).await,
    };
    // The redis crate tells the end of a connection in RESP3 only.
    let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
    let tcp = kept_alive(info.tcp_settings().clone());
    let info = info.set_redis_settings(settings).set_tcp_settings(tcp);
    let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let mut opened = match info.addr() {
        #[cfg(unix)]
        redis::ConnectionAddr::Tcp(host, port) => socket::open((host, *port), &info, config, &dial).await?,
        _ => relay::open(info, config, &dial).await?,
    };
    // Nobody waits for the answer. A user who may not do this has a connection without a name.
    opened.0.send((0, 0), (vec![cmd("CLIENT").arg("SETNAME").arg(dial.name).take()], None), dial.limit);
    Ok(opened)
}

async fn identify(connection: &mut MultiplexedConnection, dial: &Dial) -> RedisResult<Option<Identity>> {
    if !dial.identifies {
        return Ok(None);
    }
    let reply = connection.send_packed_command(cmd("INFO").arg("server")).await?;
    let info = redis::from_redis_value::<InfoDict>(reply).ok();
    let identity = info.and_then(|info| Some((info.get("tcp_port").unwrap_or(0), info.get("run_id")?)));
    if identity.is_none() {
        tracing::warn!("INFO gives no server id: a node listed twice will not be noticed");
    }
    Ok(identity)
}

fn ended() -> RedisError {
    std::io::Error::other("the connection has ended").into()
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
