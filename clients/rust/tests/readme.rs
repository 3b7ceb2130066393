//! The README's examples for tests and for blocking work. Their doctests only compile them.

use std::sync::mpsc;
use std::time::Duration;

use redislock_client::{Error, Guard, Locker};
use redislock_testkit::{Server, Version, module_path};
use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking};

/// The code under test. It returns false if somebody else is shipping the order.
async fn ship(locker: &Locker, key: &str, work: impl Future<Output = ()>) -> Result<bool, Error> {
    let guard = match locker.lock(key).try_acquire().await {
        Err(Error::Refused { .. }) => return Ok(false),
        other => other?,
    };

    guard.run(work).await?;
    guard.release().await?;
    Ok(true)
}

#[tokio::test]
async fn ship_handles_a_busy_lock_and_a_lost_one() -> Result<(), Error> {
    let server = start_server();
    let locker = connect(&server);
    let key = "lock:ship-test:order:1";

    // Each request has its own owner, so one locker can also play the rival.
    let rival = locker.lock(key).acquire().await?;
    assert!(!ship(&locker, key, async {}).await?);

    rival.release().await?;
    assert!(ship(&locker, key, async {}).await?);

    let lose_the_lock = async {
        locker.break_lock(key, None, None).await.unwrap();
    };
    assert!(matches!(ship(&locker, key, lose_the_lock).await, Err(Error::Lost(_))));

    locker.close().await;
    Ok(())
}

#[tokio::test]
async fn a_stopped_server_is_an_outage() -> Result<(), Error> {
    let server = start_server();
    let locker = connect(&server);
    assert!(ship(&locker, "order", async {}).await?);

    server.kill9();
    assert!(matches!(ship(&locker, "order", async {}).await, Err(Error::NoQuorum { .. })));

    Ok(())
}

#[test]
fn this_file_has_the_example() {
    let (_, section) = include_str!("../README.md").split_once("\n## Testing\n").expect("the section");
    let (_, from_example) = section.split_once("```rust,no_run\n").expect("an example");
    let (example, _) = from_example.split_once("```").expect("its end");

    let (_, items) = example.split_once("\n\n").expect("imports, and then items");
    let on_our_server = items.replace(
        r#"let locker = Locker::connect("redis://127.0.0.1")?;"#,
        "let server = start_server();\n    let locker = connect(&server);",
    );

    assert!(include_str!("readme.rs").contains(&on_our_server));
}

async fn run_blocking(guard: Guard, work: impl FnOnce() + Send + 'static) -> Result<(), JoinError> {
    spawn_blocking(move || {
        work();
        drop(guard);
    })
    .await
}

#[tokio::test]
async fn blocking_work_keeps_its_lock_when_its_caller_is_cancelled() -> Result<(), Error> {
    let (_, from_example) = include_str!("../README.md").split_once("async fn run_blocking").expect("it");
    let (example, _) = from_example.split_once("```").expect("its end");
    assert!(include_str!("readme.rs").contains(example));

    let server = start_server();
    let locker = connect(&server);
    let guard = locker.lock("k").acquire().await?;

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
    assert!(matches!(locker.lock("k").try_acquire().await, Err(Error::Refused { .. })));

    finish.send(()).unwrap();
    locker.lock("k").acquire_within(Duration::from_secs(20)).await?.release().await
}

fn start_server() -> Server {
    Server::builder(Version::first()).module(module_path()).start()
}

/// A locker that gives a busy machine time to answer, and does not retry.
fn connect(server: &Server) -> Locker {
    let builder = Locker::builder().node(server.url());

    builder.node_timeout(Duration::from_secs(10)).retry_for(Duration::ZERO).build().expect("a locker")
}
