//! After a loss, `exec` says for how long its lease may keep others waiting.

use redislock_testkit::Proxy;

use crate::support::faults::*;
use crate::support::steps::*;
use crate::support::*;

const JOB: &str = "echo started; sleep 600";
const NOTE: &str = "may stay blocked for up to 3s";

#[test]
fn a_lease_that_can_not_be_released_is_announced() {
    let server = server();
    let link = Proxy::new(server.addr());

    let mut command = step(&link.url(), "--node-timeout 5s exec -k k --ttl 3s sh -c");
    let program = command.arg(JOB).spawn().unwrap();
    wait_until("the lock is renewed", || calls(&server, "lock.renew") > 0);
    link.freeze(true);

    let message = expect_end(program, 76);
    assert!(message.contains("the lock was lost") && message.contains(NOTE), "{message}");
}

#[test]
fn a_lease_is_announced_if_the_server_refuses_its_release() {
    let server = server();
    let program = start(&server, &["--ttl", "10m", "--max-hold", "2s"], JOB);
    server.connect().run("CONFIG SET min-replicas-to-write 1").assert_ok();

    let message = expect_end(program, 76);

    assert!(message.contains("may stay blocked for up to 10m"), "{message}");
    assert!(is_locked(&server, "k"));
}

#[test]
fn nothing_is_announced_after_a_break() {
    let server = server();

    for nodes in [server.url(), user_without_lock_info(&server)] {
        let mut command = step(&nodes, "--node-timeout 5s exec -k k --ttl 3s sh -c");
        let program = command.arg(JOB).spawn().unwrap();
        let earlier_renewals = calls(&server, "lock.renew");
        wait_until("the lock is renewed", || calls(&server, "lock.renew") > earlier_renewals);
        assert_eq!(server.connect().run("LOCK.BREAK k").int(), 1);

        let message = expect_end(program, 76);
        assert!(message.contains("the lock was lost") && !message.contains("blocked"), "{message}");
    }
}

#[test]
fn nothing_is_announced_if_a_majority_has_released_the_lock() {
    let servers = servers(3);
    servers[0].stop_signal();

    let message = expect(&urls(&servers), "exec -k k --ttl 10m --wait 1m --max-hold 100ms sleep 600", 76);

    assert!(message.contains("maximum hold") && !message.contains("blocked"), "{message}");
    assert!(!is_locked(&servers[1], "k") && !is_locked(&servers[2], "k"));
}
