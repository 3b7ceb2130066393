//! The cost of a request does not grow with what others do. These tests count accesses to keys, and measure no time.

use super::memory::{Memory, transact};
use crate::arbiter::{Arbiter, Transaction};
use crate::key::{Db, Key, KeyBuf};
use crate::lock::{Limit, Mode};
use crate::request::{AcquireKind, AcquireParams, AcquireRequest, AcquireResult, ReleaseScope, User, Wait};
use crate::session::Client;
use crate::time::shorthand::{ms, secs};
use crate::time::{Moment, Now, Span, Ttl};
use std::format;
use std::ops::Range;
use std::string::String;
use std::vec::Vec;

/// How often a key was opened, read and checked for reach, and how many records were replicated.
type Cost = [usize; 4];

/// A server whose keys have numbers.
struct Server {
    arbiter: Arbiter,
    memory: Memory,
    now: Now,
    /// How all owners ask.
    mode: Mode,
}

fn keys(numbers: Range<usize>) -> Vec<KeyBuf> {
    numbers.map(|number| KeyBuf { db: Db(0), name: format!("{number:05}").into_bytes().into() }).collect()
}

fn owner(number: usize) -> String {
    format!("owner-{number}")
}

fn ttl(length: Span) -> Ttl {
    Ttl::new(length).unwrap()
}

impl Server {
    fn new() -> Self {
        let now = Now { at: Moment::START, wall_micros: 0 };
        Self { arbiter: Arbiter::new(100_000), memory: Memory::default(), now, mode: Mode::Exclusive }
    }

    fn transact<T>(&mut self, request: impl FnOnce(&mut Transaction<'_, Memory>) -> T) -> T {
        transact(&mut self.arbiter, &mut self.memory, self.now, request)
    }

    fn ask(
        &mut self,
        owner: &str,
        numbers: Range<usize>,
        length: Span,
        session: Option<u64>,
        wait: Option<Wait>,
    ) -> AcquireResult {
        let (keys, session) = (keys(numbers), session.and_then(Client::bound));
        let names: Vec<Key<'_>> = keys.iter().map(KeyBuf::as_key).collect();
        let (mode, kind) = (self.mode, AcquireKind::Acquire);
        let params = AcquireParams { ttl: ttl(length), mode, names_permits: false, client: session, kind };
        self.transact(|step| step.acquire(&AcquireRequest::new(&names, owner.as_bytes(), &params, wait)))
            .unwrap()
    }

    fn hold(&mut self, owner: &str, numbers: Range<usize>) {
        assert!(matches!(self.ask(owner, numbers, secs(1), None, None), AcquireResult::Granted(_)));
    }

    fn wait(&mut self, owner: &str, numbers: Range<usize>) {
        let wait = Some(Wait { until: None, user: User(0) });
        assert!(matches!(self.ask(owner, numbers, secs(1), None, wait), AcquireResult::Queued(_)));
    }

    /// Renews one lease after the other, in one transaction.
    fn renew(&mut self, owner: &str, numbers: Range<usize>) {
        let keys = keys(numbers);
        self.transact(|step| {
            for key in &keys {
                assert!(step.renew(key.as_key(), owner.as_bytes(), ttl(secs(2)), None).unwrap().is_some());
            }
        });
    }

    /// Releases one lock after the other, in one transaction.
    fn release(&mut self, owner: &str, numbers: Range<usize>) {
        let keys = keys(numbers);
        self.transact(|step| {
            for key in &keys {
                assert_eq!(step.release(key.as_key(), owner.as_bytes(), ReleaseScope::One), Ok(Some(0)));
            }
        });
    }

    fn cost(&mut self, step: impl FnOnce(&mut Self)) -> Cost {
        let count = |server: &Self| {
            let memory = &server.memory;
            [memory.opens, memory.finds, memory.asks.get(), memory.records.len()]
        };

        let before = count(self);
        step(self);
        let after = count(self);
        [0, 1, 2, 3].map(|index| after[index] - before[index])
    }
}

/// Asserts that the work costs the same among few and among many.
#[track_caller]
fn is_flat(cost: impl Fn(usize) -> Cost) {
    assert_eq!(cost(1), cost(2_000));
}

/// Ten times as many keys cost ten times as much.
#[track_caller]
fn is_linear(cost: impl Fn(usize) -> Cost) {
    let (few, many) = (cost(100), cost(1_000));
    assert!(
        few.iter().zip(many).all(|(few, many)| many <= few * 10),
        "{few:?} for 100 keys, {many:?} for 1,000"
    );
}

#[test]
fn renew_beside_leases_of_other_sessions() {
    is_flat(|others| {
        let mut server = Server::new();

        for number in 0..=others {
            server.ask(&owner(number), number..number + 1, secs(1), Some(number as u64 + 1), None);
        }

        server.cost(|server| server.renew(&owner(0), 0..1))
    });
}

#[test]
fn a_renewal_does_not_examine_the_queue_of_its_key() {
    let mut server = Server::new();
    server.hold("A", 0..1);
    server.wait("B", 0..1);

    let [_, _, examined_by_renewal, _] = server.cost(|server| server.renew("A", 0..1));
    let [_, _, examined_by_release, _] = server.cost(|server| server.release("A", 0..1));

    assert_eq!(examined_by_renewal, 0);
    assert!(examined_by_release > 0);
}

#[test]
fn renew_a_key_that_somebody_waits_for_together_with_others() {
    is_flat(|others| {
        let mut server = Server::new();
        server.hold("A", 0..1 + others);
        server.wait("B", 0..1 + others);
        server.cost(|server| server.renew("A", 0..1))
    });
}

#[test]
fn renew_and_release_many_keys_that_somebody_waits_for() {
    let server = |keys| {
        let mut server = Server::new();
        server.hold("A", 0..keys);
        server.wait("B", 0..keys);
        server
    };

    is_linear(|keys| server(keys).cost(|server| server.renew("A", 0..keys)));
    is_linear(|keys| {
        let mut server = server(keys);
        let cost = server.cost(|server| server.release("A", 0..keys));
        assert_eq!(server.arbiter.take_completions().len(), 1);
        cost
    });
}

#[test]
fn wait_for_a_semaphore_among_its_holders_and_waiters() {
    is_flat(|more| {
        // With one permit it would be like any other lock.
        let permits = 1 + more;
        let mut server = Server::new();
        server.mode = Mode::Shared(Limit::new(permits as u32).unwrap());
        (0..permits).for_each(|number| server.hold(&owner(number), 0..1));
        (0..permits).for_each(|number| server.wait(&format!("waiter-{number}"), 0..1));
        server.cost(|server| server.wait("asker", 0..1))
    });
}

#[test]
fn wait_behind_a_chain_of_owners() {
    is_flat(|owners| {
        let mut server = Server::new();
        (0..=owners).for_each(|number| server.hold(&owner(number), number..number + 1));
        (0..owners).for_each(|number| server.wait(&owner(number), number + 1..number + 2));
        server.cost(|server| server.wait("asker", 0..1))
    });
}

#[test]
fn send_a_waiting_request_for_many_keys_again() {
    is_linear(|keys| {
        let mut server = Server::new();
        server.hold("A", 0..keys);
        server.wait("B", 0..keys);
        server.cost(|server| server.wait("B", 0..keys))
    });
}

/// Ending a wait writes nothing, so it opens no key.
#[test]
fn waits_that_end_by_their_timeout() {
    let mut server = Server::new();
    server.hold("A", 0..100);

    for number in 0..2_000 {
        let wait = Some(Wait { until: Some(Moment::from_millis(10)), user: User(0) });
        let key = number % 100;
        assert!(matches!(
            server.ask(&owner(number), key..key + 1, ms(100), None, wait),
            AcquireResult::Queued(_)
        ));
    }

    server.now.at = Moment::from_millis(10);
    assert!(!server.arbiter.has_work(server.now.at));

    while !server.arbiter.queues().is_empty() {
        assert_eq!(server.cost(|server| server.arbiter.hand_off_due(&mut server.memory, server.now)), [0; 4]);
    }

    assert_eq!(server.arbiter.take_completions().len(), 2_000);
}

/// A request does not pay for what is due at other keys. The deferred work does that.
#[test]
fn a_request_while_leases_at_other_keys_are_over() {
    is_flat(|others| {
        let mut server = Server::new();
        server.hold("A", 0..1);

        for number in 1..=others {
            server.ask(&owner(number), number..number + 1, ms(10), None, None);
            server.wait(&format!("waiter-{number}"), number..number + 1);
        }

        server.now.at = Moment::from_millis(10);
        let cost = server.cost(|server| server.renew("A", 0..1));
        assert!(server.arbiter.take_completions().is_empty());

        while server.arbiter.has_work(server.now.at) {
            server.arbiter.hand_off_due(&mut server.memory, server.now);
        }

        assert_eq!(server.arbiter.take_completions().len(), others);
        cost
    });
}

/// Workers hold permits of a semaphore that has a waiter, and all queue for a lock whose holder waits for a third one.
/// The search must not walk their queue.
#[test]
fn queue_with_a_permit_behind_a_holder_that_waits() {
    let (semaphore, lock, third) = (0..1, 1..2, 2..3);
    let workers = 25_000;
    let mut server = Server::new();

    server.mode = Mode::Shared(Limit::NONE);
    (0..workers).for_each(|number| server.hold(&owner(number), semaphore.clone()));
    server.mode = Mode::Exclusive;
    server.wait("writer", semaphore);
    server.hold("last", third.clone());
    server.hold("holder", lock.clone());
    server.wait("holder", third);

    (0..10).for_each(|number| server.wait(&owner(number), lock.clone()));
    let early = server.cost(|server| server.wait(&owner(10), lock.clone()));
    (11..workers - 1).for_each(|number| server.wait(&owner(number), lock.clone()));
    let last = server.cost(|server| server.wait(&owner(workers - 1), lock.clone()));

    assert_eq!(early, last);
}
