//! A wire over a connection of the redis crate, for TLS, Unix sockets and clusters. The locker's thread carries its
//! commands and replies.

use std::future::ready;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use redis::{AsyncConnectionConfig, Client, Cmd, ConnectionInfo, Pipeline, PushKind, RedisResult, Value};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::{sync::Semaphore, task::coop::unconstrained};

use super::{Bell, Dial, Opened, Wire, ended, identify};
use crate::engine::links::Key;
use crate::terms::Commands;

/// `None` if the commands were given up.
pub(super) type Exchange = BoxFuture<'static, Option<RedisResult<Vec<Value>>>>;

struct Relay<F> {
    exchange: F,
    queue: UnboundedSender<(Key, Exchange)>,
    replies: UnboundedReceiver<(Key, RedisResult<Vec<Value>>)>,
}

impl<F: Fn(Commands, Duration) -> Exchange + Send> Wire for Relay<F> {
    fn send(&mut self, key: Key, commands: Commands, limit: Duration) {
        let _ = self.queue.send((key, (self.exchange)(commands, limit)));
    }

    fn receive(&mut self, each: &mut dyn FnMut(Key, Vec<Value>)) -> RedisResult<()> {
        while let Ok((key, replies)) = self.replies.try_recv() {
            each(key, replies?);
        }
        Ok(())
    }
}

pub(super) async fn open(
    info: ConnectionInfo,
    config: AsyncConnectionConfig,
    dial: &Dial,
) -> RedisResult<Opened> {
    let (sender, mut pushes) = unbounded_channel();
    // With a limit, a request that found the queue full could be overtaken by the release that comes after it.
    let config = config.set_pipeline_buffer_size(Semaphore::MAX_PERMITS).set_push_sender(sender);
    let mut connection = Client::open(info)?.get_multiplexed_async_connection_with_config(&config).await?;
    let identity = identify(&mut connection, dial).await?;
    let exchange = move |(commands, _): Commands, _| {
        let (mut connection, all) = (connection.clone(), pipeline(commands));
        async move { Some(connection.send_packed_commands(&all, 0, all.len()).await) }.boxed()
    };
    let end =
        async move { while pushes.recv().await.is_some_and(|push| push.kind != PushKind::Disconnection) {} };
    let (wire, work, _) = over(exchange, end.boxed(), dial.bell.clone());
    Ok((wire, work, identity))
}

pub(super) fn over<F>(exchange: F, end: BoxFuture<'static, ()>, bell: Bell) -> Opened
where
    F: Fn(Commands, Duration) -> Exchange + Send + 'static,
{
    let ((queue, mut queued), (answers, replies)) =
        (unbounded_channel::<(Key, Exchange)>(), unbounded_channel());
    let work = async move {
        let keyed = |key: Key, exchange: Exchange| exchange.map(move |replies| Some((key, replies?)));
        let mut open = FuturesUnordered::from_iter([keyed((0, 0), end.map(|()| Some(Err(ended()))).boxed())]);
        loop {
            tokio::select! {
                // The first poll hands the commands to the connection, so it must come in the order of the queue.
                Some((key, mut exchange)) = queued.recv() => {
                    let at_once = unconstrained(&mut exchange).now_or_never();
                    open.push(keyed(key, at_once.map_or(exchange, |replies| ready(replies).boxed())));
                }
                Some(answer) = open.next() => {
                    answer.map(|answer| answers.send(answer));
                    bell();
                }
                else => return,
            }
        }
    };
    (Box::new(Relay { exchange, queue, replies }), work.boxed(), None)
}

pub(super) fn pipeline(commands: Vec<Cmd>) -> Pipeline {
    let mut pipeline = Pipeline::with_capacity(commands.len());
    commands.into_iter().for_each(|command| _ = pipeline.add_command(command));
    pipeline
}
