//! Clients that wait with mailboxes, over a network that delays, repeats and loses messages.
//!
//! The clients follow docs/clients.md. After every step, no two of them believe that they hold the same key. When the
//! network works again, every client that lives gets its lock, and nothing stays behind.

use super::memory::{Memory, transact};
use super::world::depth;
use crate::arbiter::{Arbiter, Delivery, DeliveryItem};
use crate::key::{Db, Key};
use crate::lock::{Holds, Lease, Mode};
use crate::mailbox::{DISCONNECTED_MAX, IDLE_MAX, OUTCOMES_MAX, READ_MAX, Read};
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, AcquireResult, Address, Fault, FullOf, MailboxId, Outcome,
    ReleaseScope, RequestId, User, Wait,
};
use crate::session::Client;
use crate::time::shorthand::{ms, secs};
use crate::time::{Moment, Now, Span};
use crate::uptime::HEARTBEAT;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::string::String;
use std::vec::Vec;
use std::{format, vec};

const KEY: Key<'static> = Key { db: Db(0), name: b"k" };
const USER: User = User(0);
const TTL: Span = Span::from_secs(10);

/// The server, as the shell drives it.
struct Server {
    arbiter: Arbiter,
    memory: Memory,
    now: Moment,
}

impl Server {
    fn new() -> Self {
        Self { arbiter: Arbiter::new(10_000), memory: Memory::default(), now: Moment::START }
    }

    fn moment(&self) -> Now {
        Now { at: self.now, wall_micros: 0 }
    }

    fn open(&mut self) -> MailboxId {
        self.arbiter.open_mailbox(USER, None, self.now).unwrap()
    }

    fn ask(
        &mut self,
        owner: &str,
        mode: Mode,
        mailbox: MailboxId,
        request: u64,
    ) -> Result<AcquireResult, Fault> {
        let kind = AcquireKind::Reenter { hold: Some(Holds::ONE) };
        let params = AcquireParams {
            ttl: Lease::length(TTL).unwrap(),
            mode,
            names_permits: false,
            client: None,
            kind,
        };

        self.send(&[KEY], owner, &params, mailbox, request)
    }

    fn send(
        &mut self,
        keys: &[Key<'_>],
        owner: &str,
        params: &AcquireParams,
        mailbox: MailboxId,
        request: u64,
    ) -> Result<AcquireResult, Fault> {
        let address = Address { mailbox, request: RequestId(request), user: USER };
        let wait = Some(Wait { until: None, user: USER });

        let now = self.moment();
        let answer = transact(&mut self.arbiter, &mut self.memory, now, |step| {
            let plain = AcquireRequest::new(keys, owner.as_bytes(), params, wait);
            step.acquire(&AcquireRequest { address: Some(address), ..plain })
        });

        self.drain();
        answer
    }

    fn release(&mut self, owner: &str) {
        let now = self.moment();
        transact(&mut self.arbiter, &mut self.memory, now, |step| {
            step.release(KEY, owner.as_bytes(), ReleaseScope::All).unwrap();
        });

        self.drain();
    }

    fn begin_read(&mut self, mailbox: MailboxId, cursor: u64, connection: u64) -> Result<Read, Fault> {
        let read = self.arbiter.mailboxes_mut().begin_read(
            mailbox,
            USER,
            cursor,
            Client::new(connection),
            self.now,
        )?;

        if self.arbiter.resume_hand_offs(read) {
            self.drain();
        }
        Ok(read)
    }

    fn deliver(&mut self, read: Read) -> Result<Delivery, Fault> {
        let memory = &self.memory;
        self.arbiter.deliver(read, self.now, |key: Key<'_>, owner: &[u8]| memory.lock(key)?.get(owner))
    }

    fn read(&mut self, mailbox: MailboxId, cursor: u64) -> Result<Delivery, Fault> {
        let read = self.begin_read(mailbox, cursor, 1)?;
        self.deliver(read)
    }

    fn pass(&mut self, mut time: Span) {
        while time > HEARTBEAT {
            time -= HEARTBEAT;
            self.now = self.now.plus(HEARTBEAT);
            self.arbiter.expire_mailboxes(self.now);
        }

        self.stall(time);
    }

    /// Time passes, and no timer fires before its end.
    fn stall(&mut self, time: Span) {
        self.now = self.now.plus(time);
        self.drain();
    }

    fn drain(&mut self) {
        let now = self.moment();
        self.arbiter.expire_mailboxes(now.at);
        self.arbiter.hand_off_due(&mut self.memory, now);

        for completion in self.arbiter.take_completions() {
            assert_eq!(self.arbiter.post(completion, now.at), None, "every waiter has a mailbox");
        }

        self.arbiter.mailboxes.audit();
        self.arbiter.queues.audit();
    }

    fn holder(&self) -> Option<String> {
        let (owner, _) = self.memory.lock(KEY)?.iter().find(|(_, lease)| lease.runs(self.now))?;
        Some(String::from_utf8_lossy(owner.as_bytes()).into_owned())
    }
}

/// A holds the key. B waits with the first mailbox, and C behind it with the second.
fn two_waiters() -> (Server, MailboxId, MailboxId) {
    let mut server = Server::new();
    let first = server.open();
    let second = server.open();

    assert!(matches!(server.ask("A", Mode::Exclusive, first, 1), Ok(AcquireResult::Granted(_))));
    assert!(matches!(server.ask("B", Mode::Exclusive, first, 2), Ok(AcquireResult::Queued(_))));
    assert!(matches!(server.ask("C", Mode::Exclusive, second, 1), Ok(AcquireResult::Queued(_))));

    (server, first, second)
}

/// Lets the mailboxes other than this one expire.
fn outlive_others(server: &mut Server, mailbox: MailboxId) {
    server.pass(IDLE_MAX - ms(1));
    server.read(mailbox, 0).unwrap();
    server.pass(ms(1));
}

#[test]
fn a_lease_counts_from_the_arrival_of_the_read() {
    let (mut server, mailbox, _) = two_waiters();
    let read = server.begin_read(mailbox, 0, 1).unwrap();
    assert!(server.arbiter.mailboxes_mut().block(read, READ_MAX));

    server.pass(ms(700));
    server.release("A");

    assert_eq!(server.arbiter.mailboxes_mut().take_woken(), [read]);
    let outcomes = server.deliver(read).unwrap().outcomes;
    assert!(
        matches!(
            outcomes[..],
            [DeliveryItem { request: RequestId(2), outcome: Outcome::Granted(_), lease }] if lease == ms(10_700)
        ),
        "{outcomes:?}"
    );

    // The next read did not get that reply, and is told what is left.
    server.pass(secs(1));
    let outcomes = server.read(mailbox, 0).unwrap().outcomes;
    assert!(
        matches!(
            outcomes[..],
            [DeliveryItem { request: RequestId(2), outcome: Outcome::Granted(_), lease }] if lease == secs(9)
        ),
        "{outcomes:?}"
    );
}

#[test]
fn a_read_reports_the_shortest_lease_of_a_grant_with_several_keys() {
    let keys = [KEY, Key { db: Db(0), name: b"other" }];

    for shortened in keys {
        let mut server = Server::new();
        let mailbox = server.open();
        server.ask("A", Mode::Exclusive, mailbox, 1).unwrap();

        let params = AcquireParams {
            ttl: Lease::length(TTL).unwrap(),
            mode: Mode::Exclusive,
            names_permits: false,
            client: None,
            kind: AcquireKind::Acquire,
        };
        server.send(&keys, "B", &params, mailbox, 2).unwrap();
        server.release("A");

        let now = server.moment();
        transact(&mut server.arbiter, &mut server.memory, now, |step| {
            step.renew(shortened, b"B", Lease::length(ms(300)).unwrap(), None).unwrap();
        });

        assert_eq!(server.read(mailbox, 0).unwrap().outcomes[0].lease, ms(300));
    }
}

#[test]
fn a_grant_that_no_reply_has_shown_is_undone_with_its_mailbox() {
    let (mut server, _, second) = two_waiters();
    server.release("A");
    assert_eq!(server.holder().as_deref(), Some("B"));

    outlive_others(&mut server, second);
    assert_eq!(server.holder().as_deref(), Some("C"));
}

#[test]
fn a_grant_that_a_read_has_shown_outlives_its_mailbox() {
    let (mut server, first, second) = two_waiters();
    server.release("A");
    server.read(first, 0).unwrap();

    outlive_others(&mut server, second);
    assert_eq!(server.read(first, 0), Err(Fault::NoMailbox));
    assert_eq!(server.holder().as_deref(), Some("B"));
}

#[test]
fn a_grant_that_another_request_has_shown_outlives_its_mailbox() {
    let (mut server, _, second) = two_waiters();
    server.release("A");
    assert!(matches!(server.ask("B", Mode::Exclusive, second, 9), Ok(AcquireResult::Granted(_))));

    outlive_others(&mut server, second);
    assert_eq!(server.holder().as_deref(), Some("B"));
}

#[test]
fn the_arbiter_has_results_only_until_the_woken_read_is_taken() {
    let (mut server, mailbox, _) = two_waiters();
    let read = server.begin_read(mailbox, 0, 1).unwrap();
    assert!(server.arbiter.mailboxes_mut().block(read, READ_MAX));
    assert!(!server.arbiter.has_results());

    server.release("A");
    assert!(server.arbiter.has_results());

    server.arbiter.mailboxes_mut().take_woken();
    assert!(!server.arbiter.has_results());
}

#[test]
fn a_mailbox_expires_sooner_after_its_connection_has_closed() {
    let (mut server, first, _) = two_waiters();
    let read = server.begin_read(first, 0, 7).unwrap();
    assert!(server.arbiter.mailboxes_mut().block(read, READ_MAX));
    assert!(server.arbiter.mailboxes_mut().disconnected(Client::new(7).unwrap(), server.now));

    server.pass(DISCONNECTED_MAX - ms(1));
    assert_eq!(server.arbiter.queues().len(), 2);

    server.pass(ms(1));
    assert_eq!(server.arbiter.queues().len(), 1);
}

/// The server of [`two_waiters`], after B's reader has lost its connection and A has released.
fn reserved_for_b() -> (Server, MailboxId, MailboxId) {
    let (mut server, first, second) = two_waiters();
    server.begin_read(first, 0, 7).unwrap();
    server.arbiter.mailboxes_mut().disconnected(Client::new(7).unwrap(), server.now);

    server.release("A");
    server.pass(DISCONNECTED_MAX - ms(1));
    assert_eq!(server.holder(), None);

    (server, first, second)
}

#[test]
fn a_key_is_reserved_for_a_disconnected_reader_until_its_mailbox_expires() {
    let (mut server, ..) = reserved_for_b();

    server.pass(ms(1));
    assert_eq!(server.holder().as_deref(), Some("C"));
}

#[test]
fn a_reserved_key_goes_to_a_reader_that_returns() {
    let (mut server, first, _) = reserved_for_b();

    assert_eq!(server.read(first, 0).unwrap().outcomes[0].lease, TTL);
    assert_eq!(server.holder().as_deref(), Some("B"));
}

#[test]
fn a_reserved_key_goes_to_an_owner_that_asks_with_another_mailbox() {
    let (mut server, _, second) = reserved_for_b();

    server.ask("B", Mode::Exclusive, second, 9).unwrap();
    assert_eq!(server.holder().as_deref(), Some("B"));
}

#[test]
fn a_stall_of_any_length_leaves_a_reader_its_time() {
    for stall in [IDLE_MAX - ms(1), IDLE_MAX, IDLE_MAX.times(100)] {
        let (mut server, first, second) = two_waiters();
        server.release("A");

        server.stall(stall);
        server.pass(IDLE_MAX - secs(1));
        assert!(server.read(first, 0).is_ok());

        server.pass(secs(1));
        assert_eq!(server.read(second, 0), Err(Fault::NoMailbox));
    }
}

#[test]
fn a_reply_has_a_bounded_number_of_outcomes() {
    let mut server = Server::new();
    let mailbox = server.open();
    let shared = Mode::Shared(crate::lock::Limit::NONE);
    server.ask("A", Mode::Exclusive, mailbox, 1).unwrap();

    for number in 0..=OUTCOMES_MAX as u64 {
        server.ask(&format!("reader-{number}"), shared, mailbox, 2 + number).unwrap();
    }

    server.release("A");

    let first = server.read(mailbox, 0).unwrap();
    assert_eq!(first.outcomes.len(), OUTCOMES_MAX);
    assert_eq!(server.read(mailbox, first.cursor + 1), Err(Fault::Cursor { highest: first.cursor }));
    assert_eq!(server.read(mailbox, first.cursor).unwrap().outcomes.len(), 1);
}

#[test]
fn outcomes_that_nobody_acknowledges_count_against_the_limit() {
    let (mut server, mailbox, _) = two_waiters();
    server.arbiter.max_waiters = 3;

    // Each takeover leaves the outcome REPLACED.
    let answers: Vec<_> =
        (10..15).map(|request| server.ask("B", Mode::Exclusive, mailbox, request)).collect();
    assert_eq!(answers.last(), Some(&Err(Fault::QueueFull(FullOf::OwnOutcomes(3)))));
    assert_eq!(server.ask("D", Mode::Exclusive, mailbox, 20), Err(Fault::QueueFull(FullOf::OwnOutcomes(3))));
    assert_eq!(server.arbiter.mailboxes().outcomes(), 3);

    let cursor = server.read(mailbox, 0).unwrap().cursor;
    server.read(mailbox, cursor).unwrap();
    assert!(matches!(server.ask("D", Mode::Exclusive, mailbox, 20), Ok(AcquireResult::Queued(_))));
}

#[test]
fn readers_that_never_acknowledge_leave_room_for_the_others() {
    let mut server = Server::new();
    server.arbiter.max_waiters = 10;
    let healthy = server.open();
    server.ask("A", Mode::Exclusive, healthy, 0).unwrap();

    for _ in 0..5 {
        let faulty = server.open();
        let mut request = 0;

        while server.ask("B", Mode::Exclusive, faulty, request).is_ok() {
            request += 1;
            server.release("B");
            server.read(faulty, 0).unwrap();
        }
    }

    assert_eq!(server.arbiter.mailboxes().fullest().outcomes, 10);
    assert!(server.arbiter.mailboxes().outcomes() < 20);
    assert!(matches!(server.ask("C", Mode::Exclusive, healthy, 1), Ok(AcquireResult::Queued(_))));
}

#[test]
fn mailboxes_that_nobody_reads_stop_at_twice_the_limit() {
    let mut server = Server::new();
    server.arbiter.max_waiters = 10;
    let first = server.open();
    server.ask("A", Mode::Exclusive, first, 0).unwrap();

    for _ in 0..5 {
        let unread = server.open();

        for request in 0..10 {
            _ = server.ask("B", Mode::Exclusive, unread, request);
            server.release("B");
        }
    }

    assert_eq!(server.ask("C", Mode::Exclusive, first, 1), Err(Fault::QueueFull(FullOf::Outcomes(20))));
}

/// A message on its way. `sent` is when the client sent the request or the read.
#[derive(Clone, Debug)]
enum Message {
    Acquire { process: usize, owner: String, mailbox: MailboxId, request: u64, sent: Moment },
    Reply { process: usize, request: u64, answer: Result<AcquireResult, Fault>, sent: Moment },
    Read { process: usize, mailbox: MailboxId, cursor: u64, sent: Moment },
    Delivery { process: usize, mailbox: MailboxId, delivery: Result<Delivery, Fault>, sent: Moment },
}

/// A task that wants the lock once.
#[derive(Debug)]
struct Task {
    owner: String,
    request: u64,
    /// Until when it believes that it holds the lock.
    deadline: Option<Moment>,
}

#[derive(Debug)]
struct Process {
    mailbox: MailboxId,
    cursor: u64,
    tasks: Vec<Task>,
}

#[derive(Clone, Debug)]
enum Step {
    NewTask(usize),
    AskAgain(usize),
    Read(usize),
    Release(usize),
    Disconnect(usize),
    Arrive(usize),
    Repeat(usize),
    Lose(usize),
    Pass(Span),
}

const PROCESSES: usize = 3;

struct World {
    server: Server,
    processes: Vec<Process>,
    network: Vec<Message>,
    /// The blocked reads: their process, and when it sent them.
    blocked: BTreeMap<Read, (usize, Moment)>,
    last_number: u64,
    grants: usize,
}

impl World {
    fn new() -> Self {
        let mut server = Server::new();
        let processes = (0..PROCESSES).map(|_| Process { mailbox: server.open(), cursor: 0, tasks: vec![] });

        Self {
            processes: processes.collect(),
            server,
            network: Vec::new(),
            blocked: BTreeMap::new(),
            last_number: 0,
            grants: 0,
        }
    }

    fn step(&mut self, step: &Step) {
        let now = self.server.now;
        let message = |nth: &usize| nth.checked_rem(self.network.len());

        match step {
            Step::NewTask(process) => {
                self.last_number += 1;
                let task = Task { owner: format!("task-{}", self.last_number), request: 0, deadline: None };
                self.processes[*process].tasks.push(task);
                self.ask(*process, self.processes[*process].tasks.len() - 1);
            }
            Step::AskAgain(process) => self.ask_all(*process),
            Step::Read(process) => {
                let Process { mailbox, cursor, .. } = self.processes[*process];
                self.network.push(Message::Read { process: *process, mailbox, cursor, sent: now });
            }
            Step::Release(process) => {
                for task in self.processes[*process].tasks.extract_if(.., |task| task.deadline.is_some()) {
                    self.server.release(&task.owner);
                }
            }
            Step::Disconnect(process) => {
                let connection = Client::new(*process as u64 + 1).unwrap();
                self.server.arbiter.mailboxes_mut().disconnected(connection, now);
                self.blocked.retain(|_, (reader, _)| reader != process);
            }
            Step::Arrive(nth) => {
                if let Some(index) = message(nth) {
                    let message = self.network.remove(index);
                    self.receive(message);
                }
            }
            Step::Repeat(nth) => {
                if let Some(index) = message(nth) {
                    self.network.push(self.network[index].clone());
                }
            }
            Step::Lose(nth) => {
                if let Some(index) = message(nth) {
                    self.network.remove(index);
                }
            }
            Step::Pass(time) => self.server.pass(*time),
        }

        self.answer_reads();
        self.check_exclusion();
    }

    /// Sends the request of a task, with a new id.
    fn ask(&mut self, process: usize, task: usize) {
        self.last_number += 1;
        let mailbox = self.processes[process].mailbox;
        let task = &mut self.processes[process].tasks[task];
        task.request = self.last_number;

        let owner = task.owner.clone();
        self.network.push(Message::Acquire {
            process,
            owner,
            mailbox,
            request: task.request,
            sent: self.server.now,
        });
    }

    fn ask_all(&mut self, process: usize) {
        for task in 0..self.processes[process].tasks.len() {
            if self.processes[process].tasks[task].deadline.is_none() {
                self.ask(process, task);
            }
        }
    }

    fn receive(&mut self, message: Message) {
        match message {
            Message::Acquire { process, owner, mailbox, request, sent } => {
                let answer = self.server.ask(&owner, Mode::Exclusive, mailbox, request);
                self.network.push(Message::Reply { process, request, answer, sent });
            }
            Message::Reply { process, request, answer, sent } => match answer {
                Ok(AcquireResult::Granted(_)) => self.end_request(process, request, Some(sent.plus(TTL))),
                Ok(AcquireResult::Queued(_) | AcquireResult::Repeated) | Err(Fault::NoMailbox) => {}
                other => panic!("{other:?}"),
            },
            Message::Read { process, mailbox, cursor, sent } => {
                match self.server.begin_read(mailbox, cursor, process as u64 + 1) {
                    Ok(read) if self.server.arbiter.mailboxes_mut().block(read, READ_MAX) => {
                        self.blocked.insert(read, (process, sent));
                    }
                    read => {
                        let delivery = read.and_then(|read| self.server.deliver(read));
                        self.network.push(Message::Delivery { process, mailbox, delivery, sent });
                    }
                }
            }
            Message::Delivery { process, mailbox, .. } if mailbox != self.processes[process].mailbox => {}
            Message::Delivery { process, delivery: Err(fault), .. } => {
                assert_eq!(fault, Fault::NoMailbox);
                self.processes[process].mailbox = self.server.open();
                self.processes[process].cursor = 0;
                self.ask_all(process);
            }
            Message::Delivery { process, delivery: Ok(delivery), sent, .. } => {
                self.processes[process].cursor = delivery.cursor.max(self.processes[process].cursor);

                for DeliveryItem { request: RequestId(request), outcome, lease } in delivery.outcomes {
                    let deadline = match outcome {
                        Outcome::Granted(_) => Some(sent.plus(lease)),
                        _ => None,
                    };
                    self.end_request(process, request, deadline);
                }
            }
        }
    }

    /// A request was granted until this time, or must be sent again.
    fn end_request(&mut self, process: usize, request: u64, deadline: Option<Moment>) {
        let tasks = &mut self.processes[process].tasks;
        let Some(task) = tasks.iter().position(|task| task.request == request && task.deadline.is_none())
        else {
            return;
        };

        tasks[task].deadline = deadline.filter(|deadline| *deadline > self.server.now);

        match tasks[task].deadline {
            Some(_) => self.grants += 1,
            None => self.ask(process, task),
        }
    }

    fn answer_reads(&mut self) {
        for read in self.server.arbiter.mailboxes_mut().take_woken() {
            if let Some((process, sent)) = self.blocked.remove(&read) {
                let delivery = self.server.deliver(read);
                self.network.push(Message::Delivery { process, mailbox: read.mailbox, delivery, sent });
            }
        }
    }

    /// A task believes that it holds the lock only while the server says so.
    fn check_exclusion(&self) {
        let tasks = self.processes.iter().flat_map(|process| &process.tasks);

        for task in tasks.filter(|task| task.deadline.is_some_and(|deadline| deadline > self.server.now)) {
            assert_eq!(self.server.holder().as_ref(), Some(&task.owner), "{task:?} at {:?}", self.server.now);
        }
    }

    fn task_count(&self) -> usize {
        self.processes.iter().map(|process| process.tasks.len()).sum()
    }

    /// The network works again. A client repeats only the requests whose reply it has not seen, but this one repeats all.
    fn heal(&mut self) {
        (0..PROCESSES).for_each(|process| self.step(&Step::AskAgain(process)));

        for _ in 0..2_000 {
            if self.task_count() == 0 {
                return;
            }

            (0..PROCESSES).for_each(|process| self.step(&Step::Read(process)));
            while !self.network.is_empty() {
                self.step(&Step::Arrive(0));
            }

            (0..PROCESSES).for_each(|process| self.step(&Step::Release(process)));
            self.step(&Step::Pass(secs(1)));
        }

        panic!("tasks wait for ever: {:?}", self.processes);
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (0..PROCESSES).prop_map(Step::NewTask),
        1 => (0..PROCESSES).prop_map(Step::AskAgain),
        5 => (0..PROCESSES).prop_map(Step::Read),
        2 => (0..PROCESSES).prop_map(Step::Release),
        1 => (0..PROCESSES).prop_map(Step::Disconnect),
        16 => (0..4_usize).prop_map(Step::Arrive),
        2 => (0..8_usize).prop_map(Step::Repeat),
        2 => (0..8_usize).prop_map(Step::Lose),
        3 => (1..3_000_u64).prop_map(ms).prop_map(Step::Pass),
    ];

    proptest::collection::vec(step, 0..200)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000 * depth(),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_two_hold_and_everybody_is_served_whatever_the_network_does(steps in steps()) {
        let mut world = World::new();
        steps.iter().for_each(|step| world.step(step));
        world.heal();

        let tasks = steps.iter().filter(|step| matches!(step, Step::NewTask(_))).count();
        prop_assert_eq!(world.grants, tasks);

        // Nobody reads any more: first the blocked reads end, then the mailboxes.
        world.step(&Step::Pass(READ_MAX));
        world.step(&Step::Pass(IDLE_MAX));

        let arbiter = &world.server.arbiter;
        prop_assert!(arbiter.queues().is_empty());
        prop_assert!(arbiter.unshown.is_empty());
        prop_assert_eq!((arbiter.mailboxes().count(), arbiter.mailboxes().outcomes()), (0, 0));
        prop_assert_eq!(arbiter.next_due(), None);
    }
}
