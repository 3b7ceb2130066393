//! What a cancellation, a release, a close and a drop must undo in the driver, and what they must leave alone.

use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Instant;

use futures_util::poll;
use redislock_client::Locker;
use redislock_client::redis::{Value, cmd};
use redislock_testkit::{Proxy, Reply, Version, until_waiting};
use tokio::time::{sleep, timeout};

use crate::support::*;

/// Stands for the application's task, whose memory a waker keeps alive.
struct Task;

#[expect(clippy::manual_noop_waker, reason = "the test counts the references to this waker")]
impl Wake for Task {
    fn wake(self: Arc<Self>) {}
}

#[test]
fn a_cancelled_call_lets_go_of_its_task() {
    let server = server();
    let guard = without_runtime(locker([&server]).lock("k").acquire()).unwrap();
    let task = Arc::new(Task);

    let mut watch = Box::pin(guard.lost());
    assert!(watch.as_mut().poll(&mut Context::from_waker(&Waker::from(task.clone()))).is_pending());
    assert_eq!(Arc::strong_count(&task), 2);

    drop(watch);
    assert_eq!(Arc::strong_count(&task), 1);
}

#[tokio::test]
async fn a_guarded_write_that_is_cancelled_in_an_outage_never_runs() {
    if !Version::first().has_guard() {
        return;
    }

    let server = server();
    let proxy = Proxy::new(server.addr());
    let locker = builder([]).node(proxy.url()).retry_for(SOON).build().unwrap();
    let guard = locker.lock("k").ttl(ms(600_000)).acquire().await.unwrap();

    proxy.refuse(true);
    proxy.cut();
    // The locker must notice the outage first. A write that went to the old connection would not be retried anyway.
    locker.servers_of("k")[0].ask(&[cmd("PING")]).await.unwrap_err();

    timeout(BRIEFLY, guard.guarded(["INCR", "cancelled"])).await.unwrap_err();
    proxy.refuse(false);
    assert_eq!(guard.guarded(["INCR", "wanted"]).await, Ok(Value::Int(1)));

    // This outlasts the backoff of a request that is still being retried.
    sleep(BRIEFLY).await;
    assert_eq!(server.connect().run("GET cancelled"), Reply::Nil);
}

#[tokio::test]
async fn a_cancelled_close_does_not_keep_another_one_waiting() {
    let server = server();
    let locker = builder([&server]).node_timeout(10 * SOON).build().unwrap();
    let guard = locker.lock("k").ttl(ms(600_000)).acquire().await.unwrap();

    server.stop_signal();
    drop(guard);
    let mut cancelled = Box::pin(locker.clone().close());
    let mut other = Box::pin(locker.close());
    assert!(poll!(&mut cancelled).is_pending());
    assert!(poll!(&mut other).is_pending());

    drop(cancelled);
    server.resume();

    timeout(SOON, other).await.expect("it ends with the release");
    assert!(!is_locked(&server, "k"));
}

#[tokio::test(flavor = "multi_thread")]
async fn close_ends_the_connection_that_reads_the_mailbox() {
    let server = server();
    let locker = locker([&server]);
    let has_reader = || server.connect().run("CLIENT LIST").text().to_lowercase().contains("cmd=lock.next");
    let _holder = locker.lock("k").acquire().await.unwrap();

    let request = locker.lock("k");
    tokio::spawn(async move { request.acquire().await });
    until_waiting(&server, "k", 1);
    assert!(has_reader());

    locker.clone().close().await;
    caught_up(&locker).await;

    assert!(!has_reader());
}

#[tokio::test]
async fn the_pings_end_with_the_last_session() {
    let server = server();
    let locker = locker([&server]);
    let pings = || calls(&server, "ping");
    let first = locker.lock("first").session().acquire().await.unwrap();
    let second = locker.lock("second").session().acquire().await.unwrap();

    first.release().await.unwrap();
    let earlier = pings();
    eventually("it pings for the other session", || pings() >= earlier + 2).await;

    second.release().await.unwrap();
    let end = Instant::now() + SOON;

    loop {
        // A locker with a session pings twice a second.
        let earlier = pings();
        sleep(ms(1000)).await;

        if pings() == earlier {
            break;
        }
        assert!(Instant::now() < end, "the pings go on");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_dropped_locker_leaves_no_thread_and_no_file_descriptor() {
    // The test reruns itself in a child process, so that the threads of other tests do not count.
    let Ok(url) = std::env::var("REDISLOCK_TEST_URL") else {
        let server = server();
        let test = "cleanup::a_dropped_locker_leaves_no_thread_and_no_file_descriptor";
        let output = alone(test, &server.url()).output().unwrap();

        return assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    };

    // Tokio keeps the descriptors of its signal handling from the first runtime on.
    drop(tokio::runtime::Runtime::new().unwrap());
    let count = |folder| std::fs::read_dir(folder).unwrap().count();
    let threads = count("/proc/self/task");
    let descriptors = count("/proc/self/fd");

    let direct = Locker::builder().node(&url).node_timeout(SOON).build().unwrap();
    let holder = without_runtime(direct.lock("k").acquire()).unwrap();
    without_runtime(direct.lock("k").acquire_within(BRIEFLY)).unwrap_err();

    // That server is no Sentinel, so this locker keeps looking for one.
    let sentinel_url = format!("{}/locks", url.trim_end_matches('/').replace("redis:", "redis-sentinel:"));
    let searching = builder([]).node(sentinel_url).build().unwrap();
    without_runtime(searching.lock("k").try_acquire()).unwrap_err();

    drop((holder, direct, searching));

    block_until("the threads end", || count("/proc/self/task") <= threads);
    block_until("the descriptors are closed", || count("/proc/self/fd") <= descriptors);
}
