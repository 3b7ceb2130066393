//! Large bursts of work are done in slices, and order and deadlines stay exact.

use super::memory::{Memory, transact};
use crate::arbiter::state::BATCH_SIZE;
use crate::arbiter::{Arbiter, DeferredEvent};
use crate::key::{Db, Key};
use crate::lock::{Limit, Mode};
use crate::mailbox::IDLE_MAX;
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, AcquireResult, Address, Completion, MailboxId, Outcome,
    ReleaseScope, RequestId, User, Wait, WaiterId,
};
use crate::session::Client;
use crate::time::shorthand::ms;
use crate::time::{Moment, Now, Span, Ttl};
use std::format;
use std::vec::Vec;

const MANY: usize = 10_000;
const SHARED: Mode = Mode::Shared(Limit::NONE);
const LONG: Span = Span::from_secs(1_000);
const LATE: Moment = Moment::START.plus(LONG);

/// One run of the deferred work has a slice for each kind of work.
const MOST_PER_RUN: usize = 3 * BATCH_SIZE;

struct Server {
    arbiter: Arbiter,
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
        let now = Now { at: Moment::START, wall_micros: 0 };
        let arbiter = Arbiter::new(100_000);

        Self { arbiter, memory: Memory::default(), now, mailbox: None, session: None, requests: 0 }
    }

    fn acquire(
        &mut self,
        name: &str,
        owner: &str,
        mode: Mode,
        ttl: Span,
        until: Option<Moment>,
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
        let wait = until.map(|until| Wait { until: Some(until), user: User(0) });

        transact(&mut self.arbiter, &mut self.memory, self.now, |step| {
            step.acquire(&AcquireRequest {
                address,
                ..AcquireRequest::new(&[key(name)], owner.as_bytes(), &params, wait)
            })
        })
        .unwrap()
    }

    fn try_lock(&mut self, name: &str, owner: &str, mode: Mode, ttl: Span) -> bool {
        matches!(self.acquire(name, owner, mode, ttl, None), AcquireResult::Granted(_))
    }

    fn wait(&mut self, name: &str, owner: &str, mode: Mode, until: Moment) -> WaiterId {
        let AcquireResult::Queued(id) = self.acquire(name, owner, mode, LONG, Some(until)) else {
            panic!("{owner} does not wait")
        };
        id
    }

    /// A holds `k`, and many wait for it.
    fn with_queue(mut self, mode: Mode, until: Moment) -> (Self, Vec<WaiterId>) {
        assert!(self.try_lock("k", "A", Mode::Exclusive, LONG));

        let ids = (0..MANY).map(|number| self.wait("k", &format!("{number}"), mode, until)).collect();
        (self, ids)
    }

    /// Releases, and asserts that the command did at most one slice of hand-offs.
    fn release(&mut self, name: &str, owner: &str) -> Vec<Completion> {
        let left = transact(&mut self.arbiter, &mut self.memory, self.now, |step| {
            step.release(key(name), owner.as_bytes(), ReleaseScope::One)
        });
        assert_eq!(left, Ok(Some(0)));

        let completions = self.arbiter.take_completions();
        assert!(completions.len() <= BATCH_SIZE + 16, "{} waits ended in one command", completions.len());
        completions
    }

    fn run_until_mailbox_expires(&mut self) {
        while self.arbiter.mailboxes.ended_since().is_none() {
            self.now.at = self.arbiter.next_due().unwrap();
            self.arbiter.expire_mailboxes(self.now.at);
        }
    }

    /// Runs the deferred work as the module does, once a millisecond, and asserts that each run is short.
    fn drain(&mut self) -> Vec<Completion> {
        self.drain_until(LATE)
    }

    fn drain_until(&mut self, end: Moment) -> Vec<Completion> {
        let mut completions = self.arbiter.take_completions();

        while self.now.at < end
            && (self.arbiter.has_work(self.now.at)
                || self.arbiter.next_due().is_some_and(|due| due <= self.now.at))
        {
            let (waiters, records) = (self.arbiter.queues().len(), self.memory.records.len());
            self.arbiter.expire_mailboxes(self.now.at);
            self.arbiter.expire_waits(self.now.at);
            self.arbiter.hand_off_due(&mut self.memory, self.now);

            assert!(waiters - self.arbiter.queues().len() <= MOST_PER_RUN + 16);
            assert!(self.memory.records.len() - records <= MOST_PER_RUN);
            completions.extend(self.arbiter.take_completions());
            self.now.at = self.now.at.plus(ms(1));
        }

        self.arbiter.queues.audit();
        completions
    }
}

#[test]
fn waits_that_time_out_together_end_in_slices_and_in_order() {
    let (mut server, ids) = Server::new().with_queue(Mode::Exclusive, Moment::from_millis(10));
    server.now.at = Moment::from_millis(10);

    let completions = server.drain();
    assert!(completions.iter().all(|completion| completion.outcome == Outcome::Refused));
    assert_eq!(completions.iter().map(|completion| completion.waiter).collect::<Vec<_>>(), ids);
}

#[test]
fn a_wait_that_has_timed_out_is_not_granted_though_it_is_still_queued() {
    let (mut server, _) = Server::new().with_queue(Mode::Exclusive, Moment::from_millis(10));
    let patient = server.wait("k", "patient", Mode::Exclusive, Moment::from_millis(12));
    server.now.at = Moment::from_millis(11);

    let completions = [server.release("k", "A"), server.drain()].concat();
    assert_eq!(granted(&completions), [patient]);
}

#[test]
fn waits_that_have_timed_out_keep_nobody_from_a_free_lock() {
    let (mut server, _) = Server::new().with_queue(Mode::Exclusive, Moment::from_millis(10));
    server.now.at = Moment::from_millis(11);

    server.release("k", "A");
    assert!(server.try_lock("k", "newcomer", Mode::Exclusive, LONG));
}

#[test]
fn a_request_does_not_take_over_the_position_of_a_wait_that_has_timed_out() {
    let (mut server, ids) = Server::new().with_queue(Mode::Exclusive, Moment::from_millis(10));
    let patient = server.wait("k", "patient", Mode::Exclusive, LATE);
    server.now.at = Moment::from_millis(11);

    let again = server.wait("k", &format!("{}", MANY - 1), Mode::Exclusive, LATE);
    let completions = server.drain();

    assert_eq!(
        completions.iter().filter(|completion| completion.outcome == Outcome::Refused).count(),
        ids.len()
    );
    assert_eq!(
        server.arbiter.queues().waiters(key("k")).map(|(id, _)| id).collect::<Vec<_>>(),
        [patient, again]
    );
}

/// The slices take longer than the readers wait, but the lock was free in time.
#[test]
fn readers_are_granted_in_slices_and_in_order_and_no_writer_overtakes_them() {
    let (mut server, ids) = Server::new().with_queue(SHARED, Moment::from_millis(2));

    let first = server.release("k", "A");
    assert!(!first.is_empty());
    assert!(!server.try_lock("k", "writer", Mode::Exclusive, LONG));

    assert_eq!(granted(&[first, server.drain()].concat()), ids);
    assert!(server.now.at > Moment::from_millis(2));
}

#[test]
fn readers_time_out_if_the_server_refuses_writes_between_two_slices() {
    let (mut server, _) = Server::new().with_queue(SHARED, Moment::from_millis(2));
    server.release("k", "A");

    server.arbiter.postpone_hand_offs();
    server.now.at = Moment::from_millis(3);
    assert_eq!(granted(&server.drain()), []);
}

#[test]
fn leases_that_expire_together_on_many_keys_are_handed_off_in_slices() {
    let mut server = Server::new();
    let mut ids = Vec::new();
    for number in 0..MANY {
        assert!(server.try_lock(&format!("{number}"), "A", Mode::Exclusive, ms(10)));
        ids.push(server.wait(&format!("{number}"), "B", Mode::Exclusive, Moment::from_millis(11)));
    }

    server.now.at = Moment::from_millis(10);
    assert_eq!(granted(&server.drain()), ids);
}

#[test]
fn shared_leases_of_a_closed_session_end_in_slices_although_somebody_waits() {
    let mut server = Server::new();
    let session = Client::bound(7).unwrap();

    server.session = Some(session);
    (0..MANY).for_each(|number| assert!(server.try_lock("k", &format!("{number}"), SHARED, LONG)));
    server.session = None;
    let writer = server.wait("k", "writer", Mode::Exclusive, LATE);

    server.arbiter.defer(DeferredEvent::Closed(session));
    assert_eq!(granted(&server.drain()), [writer]);
}

#[test]
fn shared_leases_that_expire_together_are_removed_in_slices() {
    let mut server = Server::new();
    (0..MANY).for_each(|number| assert!(server.try_lock("k", &format!("{number}"), SHARED, ms(10))));
    let writer = server.wait("k", "writer", Mode::Exclusive, Moment::from_millis(11));

    server.now.at = Moment::from_millis(10);
    assert_eq!(granted(&server.drain()), [writer]);
}

#[test]
fn the_leases_of_a_closed_session_end_in_slices_and_none_can_be_renewed_meanwhile() {
    let mut server = Server::new();
    let session = Client::bound(7).unwrap();
    server.session = Some(session);
    (0..MANY).for_each(|number| assert!(server.try_lock(&format!("{number}"), "A", Mode::Exclusive, LONG)));

    let renew = |server: &mut Server| {
        transact(&mut server.arbiter, &mut server.memory, server.now, |step| {
            step.renew(key("9999"), b"A", Ttl::new(LONG).unwrap(), None).unwrap()
        })
    };
    assert!(renew(&mut server).is_some());

    server.arbiter.defer(DeferredEvent::Closed(session));
    assert_eq!(renew(&mut server), None);
    assert!(server.arbiter.bindings() >= MANY - BATCH_SIZE - 1);

    server.drain();
    assert_eq!((server.arbiter.bindings(), server.memory.slots.len()), (0, 0));
}

/// Other applications open and close connections, too, and must not pay for sessions.
#[test]
fn a_closed_connection_causes_work_only_if_it_has_a_bound_lease() {
    let mut server = Server::new();
    server.session = Client::bound(7);
    assert!(server.try_lock("k", "A", Mode::Exclusive, LONG));

    server.arbiter.defer(DeferredEvent::Closed(Client::bound(8).unwrap()));
    assert!(!server.arbiter.has_work(server.now.at));

    server.arbiter.defer(DeferredEvent::Closed(Client::bound(7).unwrap()));
    assert!(server.arbiter.has_work(server.now.at));
}

#[test]
fn the_waits_of_an_expired_mailbox_leave_in_slices_and_none_is_granted_meanwhile() {
    let mut server = Server::new();
    server.mailbox = Some(server.arbiter.open_mailbox(User(0), None, server.now.at).unwrap());
    let (mut server, _) = server.with_queue(Mode::Exclusive, LATE);
    server.mailbox = None;
    let alive = server.wait("k", "alive", Mode::Exclusive, LATE);

    server.run_until_mailbox_expires();
    assert_eq!(server.arbiter.queues().len(), MANY + 1 - BATCH_SIZE);

    let completions = [server.release("k", "A"), server.drain()].concat();
    assert_eq!(granted(&completions), [alive]);
    server.arbiter.mailboxes.audit();
}

/// Work for many slices, which begins at the time 10.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Burst {
    Readers,
    Timeouts,
    Expiries,
    ClosedSession,
}

/// How the key `other` becomes free for its waiter.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Freed {
    Release,
    Expiry,
    Deletion,
    ClosedSession,
    TimeoutAhead,
}

fn begin_burst(mut server: Server, burst: Burst) -> Server {
    let session = Client::bound(7).unwrap();

    match burst {
        Burst::Readers => (server, _) = server.with_queue(SHARED, Moment::from_millis(11)),
        Burst::Timeouts => (server, _) = server.with_queue(SHARED, Moment::from_millis(10)),
        Burst::Expiries | Burst::ClosedSession => {
            for name in (0..6 * BATCH_SIZE).map(|number| format!("{number}")) {
                server.session = Some(session);
                assert!(server.try_lock(
                    &name,
                    "A",
                    SHARED,
                    if burst == Burst::Expiries { ms(10) } else { LONG }
                ));
                server.session = None;
                server.wait(&name, &name, Mode::Exclusive, LATE);
            }
        }
    }

    server.now.at = Moment::from_millis(10);
    match burst {
        Burst::Readers => drop(server.release("k", "A")),
        Burst::ClosedSession => server.arbiter.defer(DeferredEvent::Closed(session)),
        Burst::Timeouts | Burst::Expiries => {}
    }
    server
}

/// Whether a waiter with this timeout gets a lock that becomes free at the time 13, in the middle of a burst.
fn is_granted_beside(burst: Burst, freed: Freed, until: Moment) -> bool {
    let mut server = Server::new();
    let session = Client::bound(8).unwrap();

    server.session = Some(session);
    assert!(server.try_lock("other", "X", SHARED, if freed == Freed::Expiry { ms(13) } else { LONG }));
    server.session = None;

    let waiter = if freed == Freed::TimeoutAhead {
        server.wait("other", "writer", Mode::Exclusive, Moment::from_millis(13));
        server.wait("other", "Y", SHARED, until)
    } else {
        server.wait("other", "Y", Mode::Exclusive, until)
    };

    let mut server = begin_burst(server, burst);
    let mut completions = server.drain_until(Moment::from_millis(13));
    assert_eq!(server.now.at, Moment::from_millis(13));

    match freed {
        Freed::Release => completions.extend(server.release("other", "X")),
        Freed::Deletion => {
            server.memory.delete(key("other"));
            server.arbiter.defer(DeferredEvent::Key(key("other").to_buf()));
        }
        Freed::ClosedSession => server.arbiter.defer(DeferredEvent::Closed(session)),
        Freed::Expiry | Freed::TimeoutAhead => {}
    }

    completions.extend(server.drain());
    assert!(server.arbiter.queues().is_empty());
    granted(&completions).contains(&waiter)
}

#[test]
fn beside_any_burst_a_waiter_gets_exactly_a_lock_that_was_free_in_time() {
    for burst in [Burst::Readers, Burst::Timeouts, Burst::Expiries, Burst::ClosedSession] {
        for freed in
            [Freed::Release, Freed::Expiry, Freed::Deletion, Freed::ClosedSession, Freed::TimeoutAhead]
        {
            assert!(
                is_granted_beside(burst, freed, Moment::from_millis(14)),
                "refused: {burst:?}, {freed:?}"
            );
            assert!(
                !is_granted_beside(burst, freed, Moment::from_millis(11)),
                "granted too late: {burst:?}, {freed:?}"
            );
        }
    }
}

#[test]
fn other_keys_are_handed_off_while_readers_are_let_in() {
    let mut server = Server::new();
    assert!(server.try_lock("expires", "X", Mode::Exclusive, ms(11)));
    assert!(server.try_lock("deleted", "X", Mode::Exclusive, LONG));
    let others = ["expires", "deleted"].map(|name| server.wait(name, name, Mode::Exclusive, LATE));

    let mut server = begin_burst(server, Burst::Readers);
    server.memory.delete(key("deleted"));
    server.arbiter.defer(DeferredEvent::Key(key("deleted").to_buf()));

    let early = granted(&server.drain_until(Moment::from_millis(12)));
    assert!(others.iter().all(|waiter| early.contains(waiter)));
}

#[test]
fn a_waiter_behind_the_last_lease_of_a_large_session_does_not_time_out() {
    let mut server = Server::new();
    server.session = Client::bound(7);
    assert!(server.try_lock("last", "A", Mode::Exclusive, LONG));
    server.session = None;
    let waiter = server.wait("last", "Y", Mode::Exclusive, Moment::from_millis(12));

    assert!(granted(&begin_burst(server, Burst::ClosedSession).drain()).contains(&waiter));
}

#[test]
fn a_waiter_behind_the_last_request_of_a_large_mailbox_does_not_time_out() {
    let mut server = Server::new();
    server.mailbox = Some(server.arbiter.open_mailbox(User(0), None, server.now.at).unwrap());
    let (mut server, _) = server.with_queue(Mode::Exclusive, LATE);

    assert!(server.try_lock("other", "X", SHARED, LONG));
    server.wait("other", "writer", Mode::Exclusive, LATE);
    server.mailbox = None;
    let reader = server.wait("other", "reader", SHARED, Moment::START.plus(IDLE_MAX + ms(2)));

    server.run_until_mailbox_expires();
    assert_eq!(granted(&server.drain()), [reader]);
}

#[test]
fn permits_that_are_released_during_a_burst_of_timeouts_go_to_none_of_those_waits() {
    let mut server = Server::new();
    let mode = Mode::Shared(Limit::new(2).unwrap());
    assert!(server.try_lock("k", "A", mode, LONG) && server.try_lock("k", "B", mode, LONG));
    (0..MANY).for_each(|number| _ = server.wait("k", &format!("{number}"), mode, Moment::from_millis(10)));

    server.now.at = Moment::from_millis(10);
    let completions =
        [server.drain_until(Moment::from_millis(12)), server.release("k", "A"), server.drain()].concat();
    assert_eq!(completions.len(), MANY);
    assert_eq!(granted(&completions), []);
}
