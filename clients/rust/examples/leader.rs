//! One leader among many processes. `cargo run --example leader redis://127.0.0.1`, several times, for 10 s each

use std::time::Duration;

use redislock_client::{Error, Locker};
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).unwrap_or("redis://127.0.0.1".into());
    let locker = Locker::connect(url)?;
    println!("waiting to lead");
    // A leader stays for as long as it lives. Without `max_hold` it would lose the lock after 24 hours.
    let request = locker.lock("leader").max_hold(Duration::MAX);
    let guard = request.acquire().await?;
    tokio::select! {
        reason = guard.lost() => println!("no longer leading: {reason}"),
        () = sleep(Duration::from_secs(10)) => println!("led for 10 s"),
    }
    guard.release().await
}
