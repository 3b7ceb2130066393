//! No more than three at once. `cargo run --example semaphore redis://127.0.0.1`

use std::time::Duration;

use redislock_client::{Error, Locker};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).unwrap_or("redis://127.0.0.1".into());
    let locker = Locker::connect(url)?;
    let uploads = (0..10).map(|file| {
        let place = locker.lock("lock:uploads").limit(3);
        async move {
            let _guard = place.acquire().await?;
            println!("uploading file {file}");
            tokio::time::sleep(Duration::from_millis(200)).await;
            Ok::<_, Error>(())
        }
    });
    futures_util::future::try_join_all(uploads).await?;
    locker.close().await;
    Ok(())
}
