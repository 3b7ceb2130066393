//! `Guard::reenter`.

use redislock_client::Error;

use crate::support::*;

#[tokio::test]
async fn the_lock_is_free_when_the_last_guard_is_released() {
    for count in [1, 3] {
        let servers = servers(count);
        let locker = locker(&servers);
        let outer = locker.lock("k").acquire().await.unwrap();
        let middle = outer.reenter().await.unwrap();
        let inner = middle.reenter().await.unwrap();
        assert_eq!((inner.fence(), inner.owner()), (outer.fence(), outer.owner()));

        for guard in [outer, inner, middle] {
            assert!(matches!(locker.lock("k").try_acquire().await, Err(Error::Refused { .. })));
            guard.release().await.unwrap();
        }
        eventually("it is free", || servers.iter().all(|server| !is_locked(server, "k"))).await;
    }
}

#[tokio::test]
async fn a_lost_lock_is_not_taken_anew() {
    let server = server();
    let guard = locker([&server]).lock("k").acquire().await.unwrap();
    server.connect().run("LOCK.BREAK k").int();

    // The server tells the first attempt, and the guard knows it at the second.
    for _ in 0..2 {
        assert!(matches!(guard.reenter().await, Err(Error::Lost(_))));
        assert!(guard.is_lost() && !is_locked(&server, "k"));
    }
}

#[tokio::test]
async fn a_minority_that_has_lost_the_lock_does_not_end_it() {
    let servers = servers(3);
    let proxies = proxies(&servers);
    let guard = locker_behind(&proxies).lock("k").ttl(ms(600_000)).acquire().await.unwrap();
    eventually("all have it", || servers.iter().all(|server| is_locked(server, "k"))).await;

    servers[1].connect().run("LOCK.BREAK k").int();
    proxies[2].refuse(true);
    proxies[2].cut();
    let outcome = guard.reenter().await;
    assert!(matches!(outcome, Err(Error::NoQuorum { .. })), "{outcome:?}");
    assert!(!guard.is_lost() && is_locked(&servers[0], "k"));

    servers[0].connect().run("LOCK.BREAK k").int();
    assert!(matches!(guard.reenter().await, Err(Error::Lost(_))));
}

#[tokio::test]
async fn several_keys_are_not_reentrant() {
    let server = server();
    let guard = locker([&server]).lock_all(["a", "b"]).acquire().await.unwrap();
    assert!(matches!(guard.reenter().await, Err(Error::Configuration(_))));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn nested_holds_keep_their_permits() {
    let server = server();
    let locker = locker([&server]);
    let semaphore = locker.lock("k").limit(10);
    let outer = semaphore.clone().permits(6).acquire().await.unwrap();

    let nested = semaphore.clone().owner(&outer.owner()).reentrant();
    assert!(matches!(nested.clone().permits(7).try_acquire().await, Err(Error::Configuration(_))));
    let _inner = [outer.reenter().await.unwrap(), nested.permits(6).try_acquire().await.unwrap()];

    let holder = locker.holders("k").await.unwrap().remove(0);
    assert_eq!((holder.holds, holder.permits), (3, 6));

    tokio::spawn(async move { semaphore.permits(5).acquire().await });
    eventually("it waits", || server.info("lock_waiters") == "1").await;
    let (_, waiters) = locker.waiters("k").await.remove(0);
    assert_eq!(waiters.unwrap()[0].permits, 5);
}

#[tokio::test]
async fn a_holder_can_nest_during_and_after_close() {
    let server = server();
    let locker = locker([&server]);
    let outer = locker.lock("k").acquire().await.unwrap();

    // When `close` begins, the first request is under way, and the second waits for its turn.
    let nested = locker.lock("k").owner(&outer.owner()).reentrant();
    server.stop_signal();
    let close = async {
        let mut closing = Box::pin(locker.clone().close());
        let _ = futures_util::poll!(&mut closing);
        server.resume();
    };
    let (first, second, ()) = tokio::join!(biased; nested.acquire(), outer.reenter(), close);

    locker.clone().close().await;
    let _inner = [first.unwrap(), second.unwrap(), outer.reenter().await.unwrap()];
    assert_eq!(locker.holders("k").await.unwrap()[0].holds, 4);
}
