//! Labels, and who holds a lock.

use redislock_client::{Error, Owner};
use redislock_testkit::until_waiting;

use crate::support::*;

#[tokio::test]
async fn a_label_is_short_and_needs_a_generated_owner() {
    let server = server();
    let request = locker([&server]).lock("k");

    for wrong in [request.clone().label("ä".repeat(129)), request.clone().label("x").owner(&Owner::random())]
    {
        let outcome = wrong.try_acquire().await;
        assert!(matches!(&outcome, Err(Error::Configuration(why)) if why.contains("label")), "{outcome:?}");
    }

    let guard = request.label("ä".repeat(128)).try_acquire().await.unwrap();
    guard.reenter().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn over_several_nodes_a_holder_needs_a_majority() {
    let servers = servers(3);
    let locker = locker(&servers);
    servers[0].connect().run("LOCK.ACQUIRE k minority 60000").int();
    assert_eq!(locker.holders("k").await, Ok(vec![]));

    let guard = locker.lock("k").acquire().await.unwrap();
    let holders = locker.holders("k").await.unwrap();
    let seen: Vec<_> = holders.iter().map(|holder| (&holder.owner[..], holder.fence)).collect();
    assert_eq!(seen, [(guard.owner().as_bytes(), guard.fence())]);

    servers[1].kill9();
    servers[2].kill9();
    assert!(matches!(locker.holders("k").await, Err(Error::NoQuorum { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn info_and_waiters_show_what_the_server_reports() {
    let server = server();
    let locker = locker([&server]);
    let request = locker.lock("k").limit(1).ttl(ms(600_000));
    let _holder = request.clone().session().acquire().await.unwrap();

    tokio::spawn(async move { request.label("nightly").acquire_within(ms(300_000)).await });
    until_waiting(&server, "k", 1);
    tokio::time::sleep(ms(10)).await;

    let info = locker.info("k").await.remove(0).1.unwrap().unwrap();
    assert_eq!(info.limit, Some(1));
    assert!(info.holders[0].session);
    assert!((MS..ms(100_000)).contains(&info.holders[0].held));

    let waiter = locker.waiters("k").await.remove(0).1.unwrap().remove(0);
    assert_eq!(waiter.label, "nightly");
    assert_eq!(waiter.process, Some(std::process::id()));
    assert!(waiter.host.is_some());
    assert!((MS..ms(100_000)).contains(&waiter.waited));
    assert!((ms(200_000)..ms(300_000)).contains(&waiter.timeout.unwrap()));
}
