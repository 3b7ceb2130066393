//! Nodes with host names, while the first name server is down.

use redislock_client::{Error, Locker};
use redislock_testkit::slow_dns;

use crate::support::*;

#[test]
fn a_default_locker_locks_although_each_lookup_takes_five_seconds() {
    slow_dns::run_test("host_names::a_default_locker_locks_although_each_lookup_takes_five_seconds", || {
        let server = server();
        let locker = Locker::connect(server.url().replace("127.0.0.1", slow_dns::HOST)).unwrap();

        // A shorter wait ends without waiting for the lookup.
        let error = without_runtime(locker.lock("k").acquire_within(ms(100))).unwrap_err();
        assert!(matches!(error, Error::NoQuorum { .. }), "{error}");

        let _guard = without_runtime(locker.lock("k").acquire_within(SOON)).unwrap();
        assert!(is_locked(&server, "k"));
    });
}
