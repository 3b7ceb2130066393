//! Nodes with host names, while the first name server is down.

use redislock_redlock::{Redlock, RedlockError};
use redislock_testkit::{Server, slow_dns};

use crate::support::*;

#[test]
fn a_lock_is_granted_although_each_lookup_takes_five_seconds() {
    slow_dns::run_test("host_names::a_lock_is_granted_although_each_lookup_takes_five_seconds", || {
        let servers = start::<3>();
        let url = |server: &Server| server.url().replace("127.0.0.1", slow_dns::HOST);

        runtime().block_on(async {
            let redlock = Redlock::new(servers.iter().map(url)).unwrap();

            // A shorter wait ends without waiting for the lookups.
            let error = redlock.acquire(KEY, TTL, ms(100)).await.unwrap_err();
            assert!(matches!(error, RedlockError::NoQuorum(_)), "{error}");

            let guard = redlock.acquire(KEY, TTL, PATIENCE).await.unwrap();
            assert!(guard.is_held());
        });
    });
}
