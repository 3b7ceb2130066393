//! Thousands of tasks ask at once, over a link that can carry only a part of their requests within a node timeout.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use redislock_redlock::{Redlock, RedlockError, RedlockGuard};
use redislock_testkit::{Server, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::*;

const TASKS: usize = 3_000;

const BYTES_PER_SECOND: f64 = 250_000.0;

/// Returns a coordinator whose requests to all nodes share one slow link.
async fn behind_a_slow_link(servers: &[Server]) -> Redlock {
    let link = Arc::new(Mutex::new(()));
    let mut urls = Vec::new();

    for server in servers {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        urls.push(server.url().replace(&server.addr().to_string(), &address.to_string()));

        let target = server.addr();
        let link = link.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward_slowly(client, target, link.clone()));
            }
        });
    }

    Redlock::with_node_timeout(urls, SHORT_TIMEOUT).unwrap()
}

async fn forward_slowly(client: TcpStream, target: SocketAddr, link: Arc<Mutex<()>>) -> std::io::Result<()> {
    let server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let (mut requests, mut to_client) = client.into_split();
    let (mut replies, mut to_server) = server.into_split();
    tokio::spawn(async move { copy(&mut replies, &mut to_client).await });

    let mut buffer = [0; 4096];
    while let length @ 1.. = requests.read(&mut buffer).await? {
        let turn = link.lock().await;
        sleep(Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND)).await;
        drop(turn);

        to_server.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

/// Starts a task for each of so many free keys, whose names have this length.
fn start_burst(
    redlock: &Redlock,
    tasks: usize,
    key_length: usize,
    wait: Duration,
) -> JoinSet<Result<RedlockGuard, RedlockError>> {
    let task = |number: usize| {
        let redlock = redlock.clone();
        async move { redlock.acquire(format!("{number:0key_length$}"), TTL, wait).await }
    };

    (0..tasks).map(task).collect()
}

fn count_grants(outcomes: &[Result<RedlockGuard, RedlockError>]) -> usize {
    outcomes.iter().flatten().count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_tasks_are_granted_and_a_holder_renews_and_releases_meanwhile() {
    let servers = start::<3>();
    let redlock = behind_a_slow_link(&servers).await;
    let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap();

    let mut burst = start_burst(&redlock, TASKS, 8, PATIENCE);

    // On a busy machine, starting all tasks can take the worker longer than a node timeout.
    on_the_worker_thread(async {}).await;
    let _first = burst.join_next().await.unwrap().unwrap().unwrap();
    guard.extend(TTL).await.unwrap();
    guard.release().await.unwrap();
    assert!(calls(&servers[0], "lock.reenter") < TASKS as u64, "the holder has waited for the burst");

    assert_eq!(count_grants(&burst.join_all().await), TASKS - 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_tries_are_granted_also_with_long_keys_and_a_hung_node() {
    let servers = start::<3>();
    let redlock = behind_a_slow_link(&servers).await;
    redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().release().await.unwrap();
    servers[0].stop_signal();

    let outcomes = start_burst(&redlock, 200, 2_000, Duration::ZERO).join_all().await;

    assert_eq!(count_grants(&outcomes), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_wait_for_admission_ends_in_time_and_sends_nothing() {
    let servers = start::<3>();
    let proxies = proxies(&servers);
    let redlock = redlock_behind(&proxies, 2 * PATIENCE).await;

    // The tasks use up all admissions, and keep them while the nodes are silent.
    proxies.iter().for_each(|proxy| proxy.freeze(true));
    let burst = start_burst(&redlock, 200, 8, Duration::ZERO);
    on_the_worker_thread(sleep(ms(100))).await;

    let error = timeout(PATIENCE, redlock.acquire(KEY, TTL, ms(50))).await.unwrap().unwrap_err();
    assert!(matches!(&error, RedlockError::NoQuorum(why) if why.contains("other attempts")), "{error}");

    proxies.iter().for_each(|proxy| proxy.freeze(false));
    let outcomes = burst.join_all().await;
    assert_eq!(count_grants(&outcomes), 200);

    // One lock has warmed up the connections.
    eventually(PATIENCE, || calls(&servers[0], "lock.reenter") == 201);
    assert_eq!(calls(&servers[0], "lock.release"), 1);
}
