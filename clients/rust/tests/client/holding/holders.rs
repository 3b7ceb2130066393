//! Labels, and who holds a lock.

use redislock_client::{Error, Owner};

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
