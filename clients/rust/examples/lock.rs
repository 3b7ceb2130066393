//! One lock. `cargo run --example lock redis://127.0.0.1`

use redislock_client::{Error, Locker};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).unwrap_or("redis://127.0.0.1".into());
    let locker = Locker::connect(url)?;
    let invoice = locker
        .with("lock:invoices", async |guard| {
            println!("nobody else writes invoices now; my fence is {}", guard.fence());
            "invoice 7"
        })
        .await?;
    println!("{invoice} is written");
    locker.close().await;
    Ok(())
}
