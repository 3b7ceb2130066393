//! Each method of the blocking API has the effect of the async one.

use std::thread;

use redislock_client::blocking::Locker;
use redislock_client::{Error, LossReason};
use redislock_testkit::{Proxy, Server, until_waiting};

use crate::support::*;

fn blocking_locker(server: &Server) -> Locker {
    Locker::new(builder([server]).default_ttl(ms(600_000))).unwrap()
}

#[test]
fn lock_all_locks_every_key() {
    let server = server();
    let locker = blocking_locker(&server);

    let _guard = locker.acquire(&locker.lock_all(["a", "b"])).unwrap();

    assert!(is_locked(&server, "a"));
    assert!(is_locked(&server, "b"));
}

#[test]
fn acquire_waits_for_the_holder_and_acquire_within_times_out() {
    let server = server();
    let locker = blocking_locker(&server);
    let request = locker.lock("k");
    let holder = locker.acquire(&request).unwrap();

    let waiter = thread::spawn({
        let locker = locker.clone();
        move || locker.acquire(&locker.lock("k"))
    });
    until_waiting(&server, "k", 1);

    let impatient = thread::spawn(move || locker.acquire_within(&request, PATIENT));
    block_until("the limit ends the wait", || impatient.is_finished());
    assert!(matches!(impatient.join().unwrap(), Err(Error::TimedOut { .. })));

    holder.release().unwrap();
    waiter.join().unwrap().unwrap().release().unwrap();
}

#[test]
fn holders_shows_the_nested_holds() {
    let server = server();
    let locker = blocking_locker(&server);
    let outer = locker.acquire(&locker.lock("k")).unwrap();
    let _inner = outer.reenter().unwrap();

    let holders = locker.holders("k").unwrap();

    assert_eq!(holders.len(), 1);
    assert_eq!(holders[0].fence, outer.fence());
    assert_eq!(holders[0].holds, 2);
}

#[test]
fn close_ends_the_waits_of_other_threads() {
    let server = server();
    let locker = blocking_locker(&server);
    let holder = locker.acquire(&locker.lock("k")).unwrap();

    let waiter = thread::spawn({
        let locker = locker.clone();
        move || locker.acquire_within(&locker.lock("k"), SOON)
    });
    until_waiting(&server, "k", 1);
    locker.close();

    assert_eq!(waiter.join().unwrap().unwrap_err(), Error::Closed);
    holder.release().unwrap();
}

#[test]
fn renew_and_release_report_a_broken_lock() {
    let server = server();
    let locker = blocking_locker(&server);
    let renewed = locker.acquire(&locker.lock("renewed")).unwrap();
    let released = locker.acquire(&locker.lock("released")).unwrap();
    renewed.renew().unwrap();

    server.connect().run("LOCK.BREAK renewed").int();
    server.connect().run("LOCK.BREAK released").int();

    assert!(matches!(renewed.renew(), Err(Error::Lost(_))));
    assert!(matches!(released.release(), Err(Error::Lost(_))));
}

#[test]
fn lost_within_waits_for_the_loss() {
    let server = server();
    let locker = blocking_locker(&server);
    let guard = locker.acquire(&locker.lock("k").max_hold(PATIENT)).unwrap();

    assert_eq!(guard.lost_within(SOON), Some(LossReason::MaxHold));
}

#[test]
fn dropping_the_last_handle_waits_for_a_slow_release() {
    let server = server();
    let proxy = Proxy::new(server.addr());
    let locker = Locker::new(builder([]).node(proxy.url()).node_timeout(SOON)).unwrap();
    let guard = locker.acquire(&locker.lock("k").ttl(ms(600_000))).unwrap();

    proxy.delay_requests(BRIEFLY);
    drop(guard);
    drop(locker);

    assert!(!is_locked(&server, "k"));
}

#[test]
fn dropping_a_guard_that_has_outlived_its_locker_waits_for_a_slow_release() {
    let server = server();
    let proxy = Proxy::new(server.addr());
    let locker = Locker::new(builder([]).node(proxy.url()).node_timeout(SOON)).unwrap();
    let guard = locker.acquire(&locker.lock("k").ttl(ms(600_000))).unwrap();

    drop(locker);
    assert!(is_locked(&server, "k"));

    proxy.delay_requests(BRIEFLY);
    drop(guard);

    assert!(!is_locked(&server, "k"));
}
