//! The examples in the documentation of version 0.1.0. Programs that were written after them must keep working.
//!
//! **Do not edit the examples.** If one fails, the client is wrong.
#![allow(unused_variables, unused_imports, reason = "rustdoc allows this in examples")]

mod doc {
    include!("support/doc.rs");
}

/// These examples have leases of a few milliseconds, which a busy machine does not keep. They must pass once.
fn at_a_quiet_moment(example: fn()) {
    for _ in 1..50 {
        let Err(panic) = std::panic::catch_unwind(example) else { return };

        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let cause = formatted.or(panic.downcast_ref::<&str>().copied());
        redislock_testkit::report_retry(cause.unwrap_or("a panic without a message"));
    }

    example();
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_front_page() {
    doc::with_server_blocking(|url| {
        use redislock_client::blocking::Locker;
        use std::time::Duration;

        let locker = Locker::connect(&url)?;
        let request = locker.lock("orders:42").ttl(Duration::from_secs(10));
        let guard = locker.acquire_within(&request, Duration::from_secs(5))?;
        println!("held with fence {}", guard.fence());
        guard.release()?;
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_connect() {
    use redislock_client::blocking::Locker;

    assert!(Locker::connect("redis://127.0.0.1").is_ok());
    assert!(Locker::connect("").is_err(), "a locker needs a node");
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_new() {
    use redislock_client::blocking::Locker;

    assert!(Locker::new(redislock_client::Locker::builder()).is_err(), "a locker needs a node");
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_lock() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let reader = locker.lock("report").shared();
        let guard = locker.acquire(&reader)?;
        guard.release()?;
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_lock_all() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let guard = locker.acquire(&locker.lock_all(["from", "to"]))?;
        guard.release()?;
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_try_acquire() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let guard = locker.try_acquire(&locker.lock("k"))?;
        assert!(locker.try_acquire(&locker.lock("k")).is_err());
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_acquire() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let guard = locker.acquire(&locker.lock("k"))?;
        assert!(!guard.is_lost());
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_acquire_within() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        use std::time::Duration;

        let guard = locker.acquire_within(&locker.lock("k"), Duration::from_secs(1))?;
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_take_over() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let owner = locker.acquire(&locker.lock("k"))?.hand_over()?;
        let guard = locker.take_over(&locker.lock("k").owner(&owner))?;
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_lost_within() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        use std::time::Duration;

        let guard = locker.acquire(&locker.lock("k"))?;
        assert_eq!(guard.lost_within(Duration::from_millis(10)), None);
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_renew() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let guard = locker.acquire(&locker.lock("k").without_watchdog())?;
        assert!(!guard.renew()?.is_zero());
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_downgrade() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let writer = locker.acquire(&locker.lock("k"))?;
        writer.downgrade()?;
        let reader = locker.try_acquire(&locker.lock("k").shared())?;
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_release() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        locker.acquire(&locker.lock("k"))?.release()?;
        Ok(())
    });
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_hand_over() {
    doc::with_server_blocking(|url| {
        let locker = redislock_client::blocking::Locker::connect(&url)?;
        let owner = locker.acquire(&locker.lock("k"))?.hand_over()?;
        let again = locker.acquire(&locker.lock("k").owner(&owner));
        assert!(again.is_err(), "the owner still holds it");
        Ok(())
    });
}

#[test]
fn error_is_retryable() {
    use redislock_client::{Error, LossReason};

    assert!(Error::Lost(LossReason::Lapsed).is_retryable());
    assert!(!Error::Configuration("no nodes".into()).is_retryable());
}

#[test]
fn guard_fence() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let first = locker.lock("k").acquire().await?;
        let earlier = first.fence();
        first.release().await?;
        let second = locker.lock("k").acquire().await?;
        assert!(second.fence() > earlier);
        second.release().await?;
        Ok(())
    });
}

#[test]
fn guard_owner() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let (one, two) = (locker.lock("x").acquire().await?, locker.lock("y").acquire().await?);
        assert_ne!(one.owner(), two.owner());
        one.release().await?;
        two.release().await?;
        Ok(())
    });
}

#[test]
fn guard_validity() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use std::time::Duration;

        let guard = locker.lock("k").ttl(Duration::from_secs(10)).acquire().await?;
        assert!(guard.validity() <= Duration::from_millis(9898));
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn guard_is_lost() {
    at_a_quiet_moment(|| {
        doc::with_server(|url| async move {
            let locker = redislock_client::Locker::connect(&url)?;
            use std::time::Duration;

            let ttl = Duration::from_millis(30);
            let guard = locker.lock("k").ttl(ttl).without_watchdog().acquire().await?;
            assert!(!guard.is_lost());
            std::thread::sleep(ttl);
            assert!(guard.is_lost());
            Ok(())
        });
    });
}

#[test]
fn guard_loss() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        assert_eq!(guard.loss(), None);
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn guard_lost() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        tokio::select! {
            reason = guard.lost() => eprintln!("stop: {reason}"),
            () = async { /* the work */ } => {}
        }
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn guard_run() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        let sum = guard.run(async { 1 + 1 }).await?;
        assert_eq!(sum, 2);
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn guard_renew() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").without_watchdog().acquire().await?;
        assert!(!guard.renew().await?.is_zero());
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn guard_renew_for() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use std::time::Duration;

        let guard = locker.lock("k").ttl(Duration::from_secs(60)).acquire().await?;
        guard.renew_for(Duration::from_secs(5)).await?;
        assert!(guard.validity() < Duration::from_secs(5));
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn guard_downgrade() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let writer = locker.lock("k").acquire().await?;
        writer.downgrade().await?;
        let reader = locker.lock("k").shared().try_acquire().await?;
        reader.release().await?;
        writer.release().await?;
        Ok(())
    });
}

#[test]
fn guard_guarded() {
    if !redislock_testkit::Version::first().has_guard() {
        return;
    }
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("stock:7:lock").acquire().await?;
        let left = guard.guarded(["DECR", "stock:7"]).await?;
        assert_eq!(left, redislock_client::redis::Value::Int(-1));
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn guard_guarded_all() {
    if !redislock_testkit::Version::first().has_guard() {
        return;
    }
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use redislock_client::{Error, redis::Value};

        let guard = locker.lock("stock:7:lock").acquire().await?;
        let writes = [vec!["DECRBY", "stock:7", "2"], vec!["RPUSH", "orders:7", "alice"]];
        let replies = guard.guarded_all(&writes).await?;
        assert_eq!(replies, [Ok(Value::Int(-2)), Ok(Value::Int(1))]);

        // Once the lock is gone, nothing of it runs.
        locker.break_lock("stock:7:lock", None, None).await?;
        assert!(matches!(guard.guarded_all(&writes).await, Err(Error::Lost(_))));
        Ok(())
    });
}

#[test]
fn guard_release() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        guard.release().await?;
        Ok(())
    });
}

/// The example showed that a guard can't be used after its release.
#[test]
fn guard_release_takes_the_guard() {
    let _: fn(redislock_client::Guard) -> _ = redislock_client::Guard::release;
}

#[test]
fn guard_hand_over() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        let fence = guard.fence();
        let owner = guard.hand_over()?;
        // ... its bytes travel to another process ...
        let guard = locker.lock("k").owner(&owner).take_over().await?;
        assert_eq!(guard.fence(), fence);
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn inspect_info() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        let (_, seen) = locker.info("k").await.remove(0);
        let seen = seen.expect("it answers").expect("it is held");
        assert_eq!(seen.holders[0].owner, guard.owner().as_bytes());
        assert_eq!(seen.holders[0].fence, guard.fence());
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn inspect_waiters() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        assert_eq!(locker.waiters("k").await, [(url.trim_end_matches('/').to_owned(), Ok(vec![]))]);
        Ok(())
    });
}

#[test]
fn inspect_list() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("orders:1").acquire().await?;
        let (_, keys) = locker.list("orders:*").await.remove(0);
        assert_eq!(keys, Ok(vec![b"orders:1".to_vec()]));
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn inspect_break_lock() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        let revoked = locker.break_lock("k", Some(&guard.owner()), Some(guard.fence())).await?;
        assert_eq!(revoked[0].1, Ok(1));
        assert!(guard.renew().await.is_err());
        Ok(())
    });
}

#[test]
fn lib_front_page() {
    doc::with_server(|url| async move {
        use redislock_client::Locker;

        let locker = Locker::connect(&url)?; // "redis://127.0.0.1"

        // Waits for its turn, runs, gives the lock back. The work ends when the lock is lost.
        locker.with("orders:42", async |guard| println!("writing with fence {}", guard.fence())).await?;

        // The last line of `main`: waits for releases that are under way.
        locker.close().await;
        Ok(())
    });
}

#[test]
fn locker_connect() -> Result<(), redislock_client::Error> {
    use redislock_client::Locker;

    let one = Locker::connect("redis://127.0.0.1")?;
    let majority = Locker::connect("redis://10.0.0.1 redis://10.0.0.2 redis://10.0.0.3")?;
    assert_eq!(majority.nodes().count(), 3);
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn locker_builder() -> Result<(), redislock_client::Error> {
    use redislock_client::Locker;
    use std::time::Duration;

    let builder = Locker::builder().node("redis://127.0.0.1").default_ttl(Duration::from_secs(10));
    let locker = builder.build()?;
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn locker_with() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let sum = locker.with("orders:42", async |guard| guard.fence() + 1).await?;
        assert!(sum > 1);
        Ok(())
    });
}

#[test]
fn locker_lock() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("invoice:7").acquire().await?;
        assert!(!guard.is_lost());
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn locker_lock_all() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let both = locker.lock_all(["from:1", "to:2"]).acquire().await?;
        assert!(locker.lock("to:2").try_acquire().await.is_err());
        both.release().await?;
        Ok(())
    });
}

#[test]
fn locker_close() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        drop(guard);
        locker.close().await;
        Ok(())
    });
}

#[test]
fn locker_nodes() -> Result<(), redislock_client::Error> {
    let locker = redislock_client::Locker::connect("redis://b redis://user:secret@a:7000")?;
    assert_eq!(locker.nodes().collect::<Vec<_>>(), ["redis://a:7000", "redis://b:6379"]);
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn locker_node() {
    use redislock_client::Locker;

    assert!(Locker::builder().node("redis://10.0.0.1").build().is_ok());
    assert!(Locker::builder().node("ftp://10.0.0.1").build().is_err());
}

#[test]
fn builder_nodes() {
    let urls = ["redis://10.0.0.1", "redis://10.0.0.2", "redis://10.0.0.3"];
    assert!(redislock_client::Locker::builder().nodes(urls).build().is_ok());
}

#[test]
fn locker_client() -> Result<(), Box<dyn std::error::Error>> {
    use redislock_client::{Locker, redis};

    let client = redis::Client::open("redis://127.0.0.1")?;
    let locker = Locker::builder().client(&client).build()?;
    Ok::<(), Box<dyn std::error::Error>>(())
}

#[test]
fn locker_sentinel() -> Result<(), Box<dyn std::error::Error>> {
    use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
    use redislock_client::{Locker, redis};

    let sentinels = [redis::ConnectionAddr::Tcp("10.0.0.1".into(), 26379)];
    let client = SentinelClientBuilder::new(sentinels, "main", SentinelServerType::Master)?.build()?;
    let locker = Locker::builder().sentinel("main", client).build()?;
    Ok::<(), Box<dyn std::error::Error>>(())
}

#[test]
fn locker_cluster() -> Result<(), redislock_client::Error> {
    use redislock_client::{Locker, redis};

    let settings = redis::cluster::ClusterClientBuilder::new(["redis://10.0.0.1:7000"]);
    let locker = Locker::builder().cluster("main", settings).build()?;
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn locker_node_timeout() {
    use std::time::Duration;

    let builder = redislock_client::Locker::builder().node_timeout(Duration::from_millis(50));
    let _ = builder;
}

#[test]
fn locker_connect_timeout() {
    use std::time::Duration;

    let builder = redislock_client::Locker::builder().connect_timeout(Duration::from_secs(1));
    let _ = builder;
}

#[test]
fn locker_max_waits() {
    let builder = redislock_client::Locker::builder().max_waits(100);
    let _ = builder;
}

#[test]
fn locker_default_ttl() {
    use std::time::Duration;

    let builder = redislock_client::Locker::builder().default_ttl(Duration::from_secs(10));
    let _ = builder;
}

#[test]
fn locker_program() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::builder().node(&url).program("billing").build()?;
        let guard = locker.lock("k").acquire().await?;
        assert!(guard.owner().to_string().contains("/billing/"));
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn locker_build() {
    use redislock_client::{Error, Locker};

    assert!(matches!(Locker::builder().build(), Err(Error::Configuration(_))));
}

#[test]
fn owner_random() {
    use redislock_client::Owner;

    assert_ne!(Owner::random(), Owner::random());
    assert!(Owner::random().to_string().contains(&format!("/{}/", std::process::id())));
}

#[test]
fn owner_new() -> Result<(), redislock_client::Error> {
    use redislock_client::Owner;

    assert_eq!(Owner::new("worker-7/request-12")?.as_bytes(), b"worker-7/request-12");
    assert!(Owner::new("").is_err());
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn owner_as_bytes() -> Result<(), redislock_client::Error> {
    use redislock_client::Owner;
    assert_eq!(Owner::new("worker-7")?.as_bytes(), b"worker-7");
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn request_ttl() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use std::time::Duration;

        let guard = locker.lock("k").ttl(Duration::from_secs(2)).try_acquire().await?;
        assert!(guard.validity() < Duration::from_secs(2));
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn request_owner() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use redislock_client::{Error, Owner};

        let task = Owner::random();
        let guard = locker.lock("k").owner(&task).try_acquire().await?;
        // The same owner again is told so, and gets no second guard.
        let again = locker.lock("k").owner(&task).try_acquire().await;
        assert_eq!(again.unwrap_err(), Error::Held { fence: guard.fence() });
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn request_reentrant() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use redislock_client::Owner;

        let request = locker.lock("k").owner(&Owner::random()).reentrant();
        let outer = request.try_acquire().await?;
        let inner = request.try_acquire().await?;
        assert_eq!(inner.fence(), outer.fence());
        inner.release().await?;
        assert!(locker.lock("k").try_acquire().await.is_err());
        outer.release().await?;
        Ok(())
    });
}

#[test]
fn request_shared() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let one = locker.lock("k").shared().try_acquire().await?;
        let two = locker.lock("k").shared().try_acquire().await?;
        assert!(locker.lock("k").try_acquire().await.is_err());
        one.release().await?;
        two.release().await?;
        Ok(())
    });
}

#[test]
fn request_limit() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let one = locker.lock("k").limit(2).try_acquire().await?;
        let two = locker.lock("k").limit(2).try_acquire().await?;
        assert!(locker.lock("k").limit(2).try_acquire().await.is_err());
        one.release().await?;
        two.release().await?;
        Ok(())
    });
}

#[test]
fn request_session() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").session().try_acquire().await?;
        assert!(!guard.is_lost());
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn request_without_watchdog() {
    at_a_quiet_moment(|| {
        doc::with_server(|url| async move {
            let locker = redislock_client::Locker::connect(&url)?;
            use redislock_client::LossReason;
            use std::time::Duration;

            let ttl = Duration::from_millis(50);
            let guard = locker.lock("k").ttl(ttl).without_watchdog().try_acquire().await?;
            assert_eq!(guard.lost().await, LossReason::Lapsed);
            Ok(())
        });
    });
}

#[test]
fn request_max_hold() {
    at_a_quiet_moment(|| {
        doc::with_server(|url| async move {
            let locker = redislock_client::Locker::connect(&url)?;
            use redislock_client::LossReason;
            use std::time::Duration;

            let request = locker.lock("k").ttl(Duration::from_millis(300));
            let guard = request.max_hold(Duration::from_millis(500)).try_acquire().await?;
            assert_eq!(guard.lost().await, LossReason::MaxHold);
            Ok(())
        });
    });
}

#[test]
fn request_acknowledged_by() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use redislock_client::Error;
        use std::time::Duration;

        // This server has no replica.
        let request = locker.lock("k").acknowledged_by(1, Duration::from_millis(20));
        assert!(matches!(request.try_acquire().await, Err(Error::NoQuorum { .. })));
        Ok(())
    });
}

#[test]
fn request_try_acquire() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use redislock_client::Error;

        let guard = locker.lock("k").try_acquire().await?;
        assert!(matches!(locker.lock("k").try_acquire().await, Err(Error::Refused { .. })));
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn request_acquire() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn request_acquire_within() {
    at_a_quiet_moment(|| {
        doc::with_server(|url| async move {
            let locker = redislock_client::Locker::connect(&url)?;
            use redislock_client::Error;
            use std::time::Duration;

            let guard = locker.lock("k").acquire().await?;
            let late = locker.lock("k").acquire_within(Duration::from_millis(20)).await;
            assert!(matches!(late, Err(Error::TimedOut { .. })));
            guard.release().await?;
            Ok(())
        });
    });
}

#[test]
fn request_with() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use std::time::Duration;

        let request = locker.lock("report").ttl(Duration::from_secs(5));
        let fence = request.with(async |guard| guard.fence()).await?;
        assert!(fence > 0);
        Ok(())
    });
}

#[test]
fn request_take_over() {
    doc::with_server(|url| async move {
        let locker = redislock_client::Locker::connect(&url)?;
        use redislock_client::{Error, Owner};

        let outcome = locker.lock("k").owner(&Owner::random()).take_over().await;
        assert!(matches!(outcome, Err(Error::Lost(_))));
        Ok(())
    });
}

#[test]
fn server_name() -> Result<(), redislock_client::Error> {
    let locker = redislock_client::Locker::connect("redis://user:secret@a")?;
    assert_eq!(locker.servers_of("k")[0].name(), "redis://a:6379");
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn server_db() -> Result<(), redislock_client::Error> {
    let locker = redislock_client::Locker::connect("redis://a/3")?;
    assert_eq!(locker.servers_of("k")[0].db(), Some(3));
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn server_ask() {
    doc::with_server(|url| async move {
        use redislock_client::{HolderInfo, LockInfo, Locker, redis};

        let locker = Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        let server = &locker.servers_of("k")[0];
        let replies = server.ask(&[redis::cmd("LOCK.INFO").arg("k").take()]).await.expect("it answers");
        let seen: LockInfo = redis::from_redis_value_ref(&replies[0])?;
        assert_eq!(seen.holders[0].fence, guard.fence());
        guard.release().await?;
        Ok(())
    });
}

#[test]
fn server_servers() {
    doc::with_server(|url| async move {
        use redislock_client::redis::{cmd, from_redis_value_ref};

        let locker = redislock_client::Locker::connect(&url)?;
        for (node, servers) in locker.servers().await {
            for server in servers.expect("only a cluster is asked for them") {
                let replies = server.ask(&[cmd("DBSIZE")]).await.expect("it answers");
                assert_eq!(from_redis_value_ref::<u64>(&replies[0])?, 0, "{node}");
            }
        }
        Ok(())
    });
}

#[test]
fn server_servers_of() -> Result<(), redislock_client::Error> {
    let locker = redislock_client::Locker::connect("redis://a redis-cluster://b:7000,c:7000")?;
    assert_eq!(locker.servers_of("k").len(), 2);
    Ok::<(), redislock_client::Error>(())
}

#[test]
fn votes_iter() {
    doc::with_server(|url| async move {
        use redislock_client::{Error, Locker, Vote};

        let locker = Locker::connect(&url)?;
        let guard = locker.lock("k").acquire().await?;
        let Err(Error::Refused { votes }) = locker.lock("k").try_acquire().await else {
            panic!("it is held")
        };
        assert!(votes.iter().all(|(_, vote)| vote == Some(&Vote::Refused)));
        guard.release().await?;
        Ok(())
    });
}
