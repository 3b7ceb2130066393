//! The watchdog keeps a lock although every reply arrives after the node timeout.

use redislock_client::Locker;
use redislock_testkit::Proxy;

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn late_replies_keep_a_lock_but_callers_keep_their_timeout() {
    let ttl = ms(6000);
    let server = server();
    let proxy = Proxy::new(server.addr());
    let locker = Locker::builder().node(proxy.url()).retry_for(BRIEFLY).build().unwrap();
    let guard = short_lease(locker.lock("k").ttl(ttl)).await;

    proxy.delay_replies(ms(1200));
    tokio::time::sleep(ttl + ms(500)).await;

    assert!(!guard.is_lost());
    assert!(is_locked(&server, "k"));
    assert!(guard.renew().await.unwrap_err().is_retryable());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_on_three_nodes_outlasts_replies_of_700_ms() {
    let ttl = ms(8000);
    let servers = servers(3);
    let proxies = proxies(&servers);
    let locker = Locker::builder().nodes(proxies.iter().map(Proxy::url)).build().unwrap();
    let guard = short_lease(locker.lock("k").ttl(ttl)).await;

    proxies.iter().for_each(|proxy| proxy.delay_replies(ms(700)));
    tokio::time::sleep(ttl + ms(500)).await;

    assert!(!guard.is_lost());
    guard.release().await.unwrap();
}
