//! A lock on a majority of several servers: `cargo run --example redlock redis://a redis://b redis://c`

use std::time::Duration;

use redislock_client::{Error, Locker};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let urls: Vec<String> = std::env::args().skip(1).collect();
    let locker = Locker::builder().nodes(urls).node_timeout(Duration::from_millis(200)).build()?;
    let guard = locker.lock("lock:payments").acquire_within(Duration::from_secs(10)).await?;
    println!("held on a majority of {}, for {:?} if nobody renews", locker.nodes().count(), guard.validity());
    // Whatever is written under the lock names the fence, and the resource refuses a lower one than it has seen.
    println!("UPDATE accounts SET ... WHERE fence <= {}", guard.fence());
    guard.release().await
}
