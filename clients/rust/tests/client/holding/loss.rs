//! What a holder and its log are told when a lock is lost.

use std::sync::Mutex;

use redislock_client::{Error, LossReason};
use redislock_testkit::Holder;

use crate::logger::is_alone_with_logger;
use crate::support::*;

/// The fields of each warning of this process.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// How often the loss of the lock with this token has been logged.
fn logged_losses(token: u64) -> usize {
    let field = format!("fence={token} ");
    let warnings = WARNINGS.lock().unwrap();

    warnings.iter().filter(|line| line.contains("lock lost") && line.contains(&field)).count()
}

/// The lease expires, and then the server also refuses the late renewal and the release. That is still one loss.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_lock_is_reported_once_and_cannot_be_renewed() {
    let name = "holding::loss::a_lost_lock_is_reported_once_and_cannot_be_renewed";
    if !is_alone_with_logger(name, |line| WARNINGS.lock().unwrap().push(line)) {
        return;
    }

    let server = server();
    let proxies = proxies(std::slice::from_ref(&server));
    let proxied = locker_behind(&proxies);
    let old_holder = short_lease(proxied.lock("k").ttl(ms(600))).await;
    let old_token = old_holder.fence();

    proxies[0].freeze(true);
    let new_holder = locker([&server]).lock("k").ttl(ms(600_000)).acquire_within(SOON).await.unwrap();
    assert_eq!(old_holder.loss(), Some(LossReason::Lapsed));

    proxies[0].freeze(false);
    caught_up(&proxied).await;

    // The server would refuse a renewal, too. So only the count shows that the client sends none.
    let renewals = calls(&server, "lock.renew");
    assert_eq!(old_holder.renew().await, Err(Error::Lost(LossReason::Lapsed)));
    assert_eq!(old_holder.release().await, Err(Error::Lost(LossReason::Lapsed)));

    // This waits until all requests are answered, and all warnings are logged.
    proxied.close().await;
    assert_eq!(calls(&server, "lock.renew"), renewals);
    assert_eq!(logged_losses(old_token), 1);

    let lease = Holder::of(&mut server.connect(), "k");
    assert_eq!(lease.fence.unsigned_abs(), new_holder.fence());
    assert!(lease.ttl > 300_000, "the late renewal has changed the new holder's lease: {lease:?}");
}
