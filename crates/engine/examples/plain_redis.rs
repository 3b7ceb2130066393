//! A whole driver on the `redis` crate. It waits for a lock, holds it through a renewal, and releases it.
//!
//! `cargo run --example plain_redis redis://127.0.0.1:7001 redis://127.0.0.1:7002 redis://127.0.0.1:7003`

use std::error::Error;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use redis::{Client, Connection, InfoDict, RedisResult, Value};
use redislock_engine::{Config, Coordinator, Event, Moment, State, Terms, Transmit};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What the thread of a connection reports.
enum Input {
    Connected { node: usize, identity: Option<(u16, String)> },
    Answered(Transmit, RedisResult<Vec<Value>>),
}

fn main() -> Result<(), Box<dyn Error>> {
    let urls: Vec<String> = std::env::args().skip(1).collect();
    hold(&urls, Terms::new("lock:report", Duration::from_secs(30)), Duration::from_secs(12))
}

pub(crate) fn hold(urls: &[String], terms: Terms, work: Duration) -> Result<(), Box<dyn Error>> {
    let clients = urls.iter().map(|url| Client::open(url.as_str())).collect::<RedisResult<Vec<_>>>()?;
    let (sender, inputs) = channel();
    let new_connection = |node: usize| spawn_connection(clients[node].clone(), sender.clone());
    let connections: Vec<_> = (0..urls.len()).map(new_connection).collect();

    // On a machine that may be suspended, take a clock that counts that time, such as CLOCK_BOOTTIME.
    let start = Instant::now();
    let now = || Moment::at(start.elapsed());

    let mut coordinator = Coordinator::new(Config::new(urls, rand::random()));
    let request = coordinator.acquire(terms, now());
    let mut release_at = Moment::NEVER;

    loop {
        while let Some(transmit) = coordinator.poll_transmit() {
            match transmit.timeout() {
                Some(_) => connections[transmit.node()].send(transmit)?,
                None => new_connection(transmit.node()).send(transmit)?,
            }
        }

        while let Some(event) = coordinator.poll_event() {
            match event {
                Event::Done(call, Ok(())) if call == request => {
                    coordinator.accept(request, now());
                    println!("{:?}", coordinator.state(request.lock(), now()));
                    release_at = now().after(work);
                }
                // The request has failed, or the release has ended.
                Event::Done(_, result) => return Ok(result?),
                _ => {}
            }
        }

        match inputs.recv_timeout(coordinator.poll_timeout().min(release_at).since(now())) {
            Ok(Input::Connected { node, identity }) => {
                coordinator.handle_connect(node, identity, now()).map_err(|why| why.to_string())?;
            }
            Ok(Input::Answered(transmit, Ok(replies))) => {
                coordinator.handle_replies(&transmit, replies, now())
            }
            Ok(Input::Answered(transmit, Err(error))) => coordinator.handle_failure(&transmit, error, now()),
            Err(_) => coordinator.handle_timeout(now()),
        }

        let is_lost = matches!(coordinator.state(request.lock(), now()), State::Lost(_));
        if is_lost || release_at <= now() {
            coordinator.release(request.lock(), now());
            release_at = Moment::NEVER;
        }
    }
}

/// Starts a thread that sends transmits to one node in their order, and connects again after a failure.
fn spawn_connection(client: Client, inputs: Sender<Input>) -> Sender<Transmit> {
    let (sender, transmits) = channel::<Transmit>();

    thread::spawn(move || {
        let mut idle = None;
        for transmit in transmits {
            let connection = idle.take().map_or_else(|| connect(&client, transmit.node(), &inputs), Ok);
            let replies = connection.and_then(|mut connection| {
                exchange(&mut connection, &transmit).inspect(|_| idle = Some(connection))
            });
            let _ = inputs.send(Input::Answered(transmit, replies));
        }
    });
    sender
}

fn connect(client: &Client, node: usize, inputs: &Sender<Input>) -> RedisResult<Connection> {
    let mut connection = client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
    connection.set_read_timeout(Some(CONNECT_TIMEOUT))?;

    let info: InfoDict = redis::cmd("INFO").arg("server").query(&mut connection)?;
    let _ = inputs.send(Input::Connected { node, identity: info.get("tcp_port").zip(info.get("run_id")) });
    Ok(connection)
}

fn exchange(connection: &mut Connection, transmit: &Transmit) -> RedisResult<Vec<Value>> {
    let commands = transmit.commands();
    let pipeline: Vec<u8> = commands.iter().flat_map(redis::Cmd::get_packed_command).collect();

    connection.set_read_timeout(transmit.timeout())?;
    connection.send_packed_command(&pipeline)?;
    commands.iter().map(|_| connection.recv_response()).collect()
}
