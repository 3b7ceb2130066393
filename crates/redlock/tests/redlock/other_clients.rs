//! The coordinator, the Rust client and the CLI on the same key.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use redislock_client::Locker;
use redislock_redlock::RedlockError;
use redislock_testkit::{Server, until_waiting};

use crate::support::*;

/// The status of `redislock exec` if the lock is busy.
const BUSY: i32 = 75;

/// Runs a job that prints its token, and holds the lock until its input is closed.
pub(crate) fn exec(servers: &[Server], options: &[&str]) -> Command {
    let program = redislock_testkit::profile_dir().join("redislock");
    assert!(program.exists(), "{} is missing: run `make debug`", program.display());

    let mut command = Command::new(program);
    command.env("REDISLOCK_NODES", servers.iter().map(Server::url).collect::<Vec<_>>().join(" "));
    command.args(["--node-timeout", "30s", "exec", "--key", KEY]).args(options);
    command.args(["--", "sh", "-c", "echo $REDISLOCK_FENCE; cat"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_three_exclude_each_other_and_their_tokens_rise() {
    let servers = start::<3>();
    let redlock = redlock(&servers);
    let locker =
        Locker::builder().nodes(servers.iter().map(Server::url)).node_timeout(PATIENCE).build().unwrap();
    let mut tokens = Vec::new();

    // In the second pass, the client proposes tokens that are ahead of the nodes' clocks.
    for _ in 0..2 {
        let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap();
        tokens.push(guard.fencing_token().await.unwrap());
        let refused = locker.lock(KEY).try_acquire().await;
        assert!(matches!(refused, Err(redislock_client::Error::Refused { .. })), "{refused:?}");
        assert_eq!(exec(&servers, &["-n"]).output().unwrap().status.code(), Some(BUSY));
        guard.release().await.unwrap();
        until_free(&servers);

        let guard = locker.lock(KEY).acquire_within(PATIENCE).await.unwrap();
        tokens.push(guard.fence());
        assert_eq!(redlock.acquire(KEY, TTL, ms(50)).await.unwrap_err(), RedlockError::Busy);
        guard.release().await.unwrap();
        until_free(&servers);

        let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap();
        tokens.push(guard.fencing_token().await.unwrap());
        let mut job = exec(&servers, &[]).spawn().unwrap();
        until_waiting(&servers[0], KEY, 1);
        guard.release().await.unwrap();

        let printed = BufReader::new(job.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        tokens.push(printed.parse().unwrap());
        assert_eq!(redlock.try_acquire(KEY, TTL).await.unwrap_err(), RedlockError::Busy);
        assert!(job.wait().unwrap().success());
        until_free(&servers);
    }

    tokens.push(redlock.acquire(KEY, TTL, PATIENCE).await.unwrap().fencing_token().await.unwrap());
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}
