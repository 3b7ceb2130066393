//! A lock in a process that is stopped, and a lock that passes from one process to another.
//!
//! Run `cargo run --example worker redis://127.0.0.1 MODE`, with one of these modes:
//!
//! - `handled` works until SIGTERM, and then releases the lock.
//! - `unhandled` has no handler, so its lock stays until the lease expires.
//! - `request` takes the lock, and prints its owner.
//! - `worker OWNER` takes that lock over, and releases it after a line of input.

use std::error::Error;
use std::time::Duration;

use redislock_client::{Locker, Owner};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::signal::unix::{SignalKind, signal};

type Outcome = Result<(), Box<dyn Error>>;

#[tokio::main]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();

    match words[..] {
        [url, "handled"] => handled(Locker::connect(url)?).await,
        [url, "unhandled"] => {
            Ok(Locker::connect(url)?.with("lock:report", async |_| do_all_steps().await).await?)
        }
        [url, "request"] => request(Locker::connect(url)?, "lock:report").await,
        [url, "worker", owner] => worker(Locker::connect(url)?, "lock:report", owner).await,
        _ => Err("usage: worker URL handled | unhandled | request | worker OWNER".into()),
    }
}

/// The signal cancels the work at its next `.await`, and `close` waits for the release.
async fn handled(locker: Locker) -> Outcome {
    let mut terminate = signal(SignalKind::terminate())?;

    tokio::select! {
        result = locker.with("lock:report", async |_| do_all_steps().await) => result?,
        _ = terminate.recv() => {}
    }
    locker.close().await;

    Ok(())
}

async fn request(locker: Locker, key: &str) -> Outcome {
    // Nobody renews the lease while the job is queued.
    let lock = locker.lock(key).ttl(Duration::from_secs(600)).acquire().await?;

    let owner = lock.hand_over()?.to_string();
    println!("{owner}");

    locker.close().await;
    Ok(())
}

async fn worker(locker: Locker, key: &str, owner: &str) -> Outcome {
    let lock = locker.lock(key).owner(&Owner::new(owner)?).take_over().await?;

    println!("{}", lock.fence());
    BufReader::new(stdin()).lines().next_line().await?;

    Ok(lock.release().await?)
}

async fn do_all_steps() {
    loop {
        println!("working");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
