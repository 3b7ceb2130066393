//! Many requests at once, at a primary whose replica is 50 ms away.

use futures_util::future::join_all;
use redislock_client::{LockRequest, Locker};
use redislock_testkit::Version;

use super::replicas::Group;
use crate::support::*;

fn distant_group() -> Group {
    let group = Group::start(|| settings(Version::first()));
    group.link.delay(ms(50));
    group
}

/// A locker with the default node timeout.
fn locker_of(group: &Group) -> Locker {
    Locker::builder().node(group.primary.url()).retry_for(SOON).build().unwrap()
}

fn requests(locker: &Locker, count: usize) -> Vec<LockRequest> {
    (0..count).map(|number| locker.lock(format!("k{number}")).ttl(ms(600_000))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_timeout_does_not_count_the_time_behind_other_requests() {
    let group = distant_group();
    forbid_mailboxes(&group.primary);
    let locker = locker_of(&group);

    // One after the other, they take six node timeouts.
    let requests = requests(&locker, 30);
    for guard in join_all(requests.iter().map(|request| request.acquire_within(SOON))).await {
        drop(guard.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_goes_ahead_of_requests_for_sessions() {
    let group = distant_group();
    let locker = locker_of(&group);
    let earlier = locker.lock("earlier").ttl(ms(600_000)).acquire().await.unwrap();

    let sessions: Vec<_> = requests(&locker, 1000).into_iter().map(LockRequest::session).collect();
    tokio::select! {
        biased;
        _ = join_all(sessions.iter().map(LockRequest::acquire)) => panic!("the renewal came last"),
        renewed = async {
            eventually("the burst has begun", || is_locked(&group.primary, "k0")).await;
            earlier.renew().await
        } => assert!(renewed.is_ok(), "{renewed:?}"),
    }
}

#[tokio::test]
async fn a_burst_without_replicas_needs_no_mailbox() {
    let server = server();
    let locker = locker([&server]);

    let requests = requests(&locker, 200);
    for guard in join_all(requests.iter().map(LockRequest::try_acquire)).await {
        drop(guard.unwrap());
    }
    assert_eq!(calls(&server, "lock.next"), 0);
}
