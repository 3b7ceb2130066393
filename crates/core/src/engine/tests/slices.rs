//! Large bursts of work are done in slices, and order and deadlines stay exact.

use super::memory::{Memory, transact};
use crate::engine::state::SLICE;
use crate::engine::{DeferredEvent, Engine};
use crate::key::{Db, Key};
use crate::lock::{Limit, Mode};
use crate::request::{
    AcquireKind, AcquireParams, AcquireResult, Address, Caller, Completion, MailboxId, Outcome, ReleaseScope,
    RequestId, User, Wait, WaiterId,
};
use crate::session::Client;
use crate::time::{Millis, Now, Ttl};
use std::format;
use std::vec::Vec;

const MANY: usize = 10_000;
const SHARED: Mode = Mode::Shared(Limit::NONE);
const LONG: u64 = 1_000_000;

/// One run of the deferred work has a slice for each kind of work.
const MOST_PER_RUN: usize = 3 * SLICE;

struct Server {
    engine: Engine,
    memory: Memory,
    now: Now,
    /// The mailbox and the session of the next requests.
    mailbox: Option<MailboxId>,
    session: Option<Client>,
    requests: u64,
}

fn key(name: &str) -> Key<'_> {
    Key { db: Db(0), name: name.as_bytes() }
}

fn granted(completions: &[Completion]) -> Vec<WaiterId> {
    let grants = completions.iter().filter(|completion| matches!(completion.outcome, Outcome::Granted(_)));
    grants.map(|completion| completion.waiter).collect()
}

impl Server {
    fn new() -> Self {
        let now = Now { at: Millis(0), wall_micros: 0 };
        let engine = Engine::new(100_000);

        Self { engine, memory: Memory::default(), now, mailbox: None, session: None, requests: 0 }
    }

    fn acquire(
        &mut self,
        name: &str,
        owner: &str,
        mode: Mode,
        ttl: u64,
        until: Option<u64>,
    ) -> AcquireResult {
        self.requests += 1;
        let request = RequestId(self.requests);
        let address = self.mailbox.map(|mailbox| Address { mailbox, request, user: User(0) });

        let params = AcquireParams {
            ttl: Ttl::new(ttl).unwrap(),
            mode,
            names_permits: false,
            client: self.session,
            kind: AcquireKind::Acquire,
        };
        let wait = until.map(|until| Wait { until: Some(Millis(until)), user: User(0) });

        transact(&mut self.engine, &mut self.memory, self.now, |step| {
            step.acquire(Caller { address, holding: &[] }, &[key(name)], owner.as_bytes(), &params, wait)
        })
        .unwrap()
    }

    fn try_lock(&mut self, name: &str, owner: &str, mode: Mode, ttl: u64) -> bool {
        matches!(self.acquire(name, owner, mode, ttl, None), AcquireResult::Granted(_))
    }

    fn wait(&mut self, name: &str, owner: &str, mode: Mode, until: u64) -> WaiterId {
        let AcquireResult::Queued(id) = self.acquire(name, owner, mode, LONG, Some(until)) else {
            panic!("{owner} does not wait")
        };
        id
    }

    /// A holds `k`, and many wait for it.
    fn with_queue(mut self, mode: Mode, until: u64) -> (Self, Vec<WaiterId>) {
        assert!(self.try_lock("k", "A", Mode::Exclusive, LONG));

        let ids = (0..MANY).map(|number| self.wait("k", &format!("{number}"), mode, until)).collect();
        (self, ids)
    }

    /// Releases, and asserts that the command did at most one slice of hand-offs.
    fn release(&mut self, name: &str, owner: &str) -> Vec<Completion> {
        let left = transact(&mut self.engine, &mut self.memory, self.now, |step| {
            step.release(key(name), owner.as_bytes(), ReleaseScope::One)
        });
        assert_eq!(left, Ok(Some(0)));

        let completions = self.engine.take_completions();
        assert!(completions.len() <= SLICE + 16, "{} waits ended in one command", completions.len());
        completions
    }

    /// Runs the deferred work as the module does, once a millisecond, and asserts that each run is short.
    fn drain(&mut self) -> Vec<Completion> {
        let mut completions = self.engine.take_completions();

        while self.engine.has_work(self.now.at)
            || self.engine.next_due().is_some_and(|due| due <= self.now.at)
        {
            let (waiters, records) = (self.engine.queues().len(), self.memory.records.len());
            self.engine.expire_mailboxes(self.now.at);
            self.engine.expire_waits(self.now.at);
            self.engine.hand_off_due(&mut self.memory, self.now);

            assert!(waiters - self.engine.queues().len() <= MOST_PER_RUN + 16);
            assert!(self.memory.records.len() - records <= MOST_PER_RUN);
            completions.extend(self.engine.take_completions());
            self.now.at = self.now.at.plus(1);
        }

        self.engine.queues.audit();
        completions
    }
}

#[test]
fn waits_that_time_out_together_end_in_slices_and_in_order() {
    let (mut server, ids) = Server::new().with_queue(Mode::Exclusive, 10);
    server.now.at = Millis(10);

    let completions = server.drain();
    assert!(completions.iter().all(|completion| completion.outcome == Outcome::Refused));
    assert_eq!(completions.iter().map(|completion| completion.waiter).collect::<Vec<_>>(), ids);
}

#[test]
fn a_wait_that_has_timed_out_is_not_granted_though_it_is_still_queued() {
    let (mut server, _) = Server::new().with_queue(Mode::Exclusive, 10);
    let patient = server.wait("k", "patient", Mode::Exclusive, 12);
    server.now.at = Millis(11);

    let completions = [server.release("k", "A"), server.drain()].concat();
    assert_eq!(granted(&completions), [patient]);
}

#[test]
fn waits_that_have_timed_out_keep_nobody_from_a_free_lock() {
    let (mut server, _) = Server::new().with_queue(Mode::Exclusive, 10);
    server.now.at = Millis(11);

    server.release("k", "A");
    assert!(server.try_lock("k", "newcomer", Mode::Exclusive, LONG));
}

#[test]
fn a_request_does_not_take_over_the_position_of_a_wait_that_has_timed_out() {
    let (mut server, ids) = Server::new().with_queue(Mode::Exclusive, 10);
    let patient = server.wait("k", "patient", Mode::Exclusive, LONG);
    server.now.at = Millis(11);

    let again = server.wait("k", &format!("{}", MANY - 1), Mode::Exclusive, LONG);
    let completions = server.drain();

    assert_eq!(
        completions.iter().filter(|completion| completion.outcome == Outcome::Refused).count(),
        ids.len()
    );
    assert_eq!(
        server.engine.queues().waiters(key("k")).map(|(id, _)| id).collect::<Vec<_>>(),
        [patient, again]
    );
}

/// The slices take longer than the readers wait, but the lock was free in time.
#[test]
fn readers_are_granted_in_slices_and_in_order_and_no_writer_overtakes_them() {
    let (mut server, ids) = Server::new().with_queue(SHARED, 2);

    let first = server.release("k", "A");
    assert!(!first.is_empty());
    assert!(!server.try_lock("k", "writer", Mode::Exclusive, LONG));

    assert_eq!(granted(&[first, server.drain()].concat()), ids);
    assert!(server.now.at > Millis(2));
}

#[test]
fn readers_time_out_if_the_server_refuses_writes_between_two_slices() {
    let (mut server, _) = Server::new().with_queue(SHARED, 2);
    server.release("k", "A");

    server.engine.postpone_hand_offs();
    server.now.at = Millis(3);
    assert_eq!(granted(&server.drain()), []);
}

#[test]
fn leases_that_expire_together_on_many_keys_are_handed_off_in_slices() {
    let mut server = Server::new();
    let mut ids = Vec::new();
    for number in 0..MANY {
        assert!(server.try_lock(&format!("{number}"), "A", Mode::Exclusive, 10));
        ids.push(server.wait(&format!("{number}"), "B", Mode::Exclusive, 11));
    }

    server.now.at = Millis(10);
    assert_eq!(granted(&server.drain()), ids);
}

#[test]
fn shared_leases_of_a_closed_session_end_in_slices_although_somebody_waits() {
    let mut server = Server::new();
    let session = Client::bound(7).unwrap();

    server.session = Some(session);
    (0..MANY).for_each(|number| assert!(server.try_lock("k", &format!("{number}"), SHARED, LONG)));
    server.session = None;
    let writer = server.wait("k", "writer", Mode::Exclusive, LONG);

    server.engine.defer(DeferredEvent::Closed(session));
    assert_eq!(granted(&server.drain()), [writer]);
}

#[test]
fn shared_leases_that_expire_together_are_removed_in_slices() {
    let mut server = Server::new();
    (0..MANY).for_each(|number| assert!(server.try_lock("k", &format!("{number}"), SHARED, 10)));
    let writer = server.wait("k", "writer", Mode::Exclusive, 11);

    server.now.at = Millis(10);
    assert_eq!(granted(&server.drain()), [writer]);
}

#[test]
fn the_leases_of_a_closed_session_end_in_slices_and_none_can_be_renewed_meanwhile() {
    let mut server = Server::new();
    let session = Client::bound(7).unwrap();
    server.session = Some(session);
    (0..MANY).for_each(|number| assert!(server.try_lock(&format!("{number}"), "A", Mode::Exclusive, LONG)));

    let renew = |server: &mut Server| {
        transact(&mut server.engine, &mut server.memory, server.now, |step| {
            step.renew(key("9999"), b"A", Ttl::new(LONG).unwrap(), None).unwrap()
        })
    };
    assert!(renew(&mut server).is_some());

    server.engine.defer(DeferredEvent::Closed(session));
    assert_eq!(renew(&mut server), None);
    assert!(server.engine.bindings() >= MANY - SLICE - 1);

    server.drain();
    assert_eq!((server.engine.bindings(), server.memory.slots.len()), (0, 0));
}

#[test]
fn the_waits_of_an_expired_mailbox_leave_in_slices_and_none_is_granted_meanwhile() {
    let mut server = Server::new();
    server.mailbox = Some(server.engine.open_mailbox(User(0), None, server.now.at).unwrap());
    let (mut server, _) = server.with_queue(Mode::Exclusive, LONG);
    server.mailbox = None;
    let alive = server.wait("k", "alive", Mode::Exclusive, LONG);

    server.now.at = Millis(10_000);
    server.engine.expire_mailboxes(server.now.at);
    assert_eq!(server.engine.queues().len(), MANY + 1 - SLICE);

    let completions = [server.release("k", "A"), server.drain()].concat();
    assert_eq!(granted(&completions), [alive]);
    server.engine.mailboxes.audit();
}
