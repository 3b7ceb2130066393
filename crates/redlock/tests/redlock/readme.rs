//! The examples of the README. `make rust-install` also runs the first one as a program, outside the checkout.

#[allow(dead_code, reason = "its `main` only names the servers")]
#[path = "../../examples/three_servers.rs"]
mod example;

use std::sync::mpsc;

use redislock_redlock::{RedlockError, RedlockGuard};
use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking};

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_first_example_locks_on_three_servers() {
    let first_block = include_str!("../../README.md").split("```").nth(1).unwrap();
    let program = first_block.strip_prefix("rust,no_run\n").unwrap();
    assert!(include_str!("../../examples/three_servers.rs").contains(program));

    let servers = start::<3>();
    example::run_on(&redlock(&servers)).await.unwrap();

    for server in &servers {
        assert_eq!((calls(server, "lock.fence"), calls(server, "lock.release")), (1, 1));
    }
}

async fn run_blocking(guard: RedlockGuard, work: impl FnOnce() + Send + 'static) -> Result<(), JoinError> {
    spawn_blocking(move || {
        work();
        drop(guard);
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocking_work_keeps_its_lock_when_its_caller_is_cancelled() {
    let (_, from_example) = include_str!("../../README.md").split_once("async fn run_blocking").unwrap();
    let (example, _) = from_example.split_once("```").unwrap();
    assert!(include_str!("readme.rs").contains(example));

    let servers = start::<3>();
    let redlock = redlock(&servers);
    let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().keep_alive();

    let (started, has_started) = oneshot::channel();
    let (finish, may_finish) = mpsc::channel();
    let work = move || {
        started.send(()).unwrap();
        may_finish.recv().unwrap()
    };

    let handler = tokio::spawn(run_blocking(guard, work));
    has_started.await.unwrap();
    handler.abort();
    assert!(handler.await.unwrap_err().is_cancelled());
    assert_eq!(redlock.try_acquire(KEY, TTL).await.unwrap_err(), RedlockError::Busy);

    finish.send(()).unwrap();
    assert!(redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().is_held());
}
