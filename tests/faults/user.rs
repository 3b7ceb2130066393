//! Simulated users, which send the module's commands over a plain connection, one thread each.
//!
//! A user acquires a lock with random options, takes a few random [`Action`]s, and usually releases it. It records each
//! request and its reply as an [`Event`], for the history checker.

pub(crate) mod job;
pub(crate) mod keeper;
pub(crate) mod redlock;

use std::io;
use std::iter::repeat_n;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use redislock_testkit::{Client, Reply};

use crate::history::{At, Event, Mode, Outcome, Request, Verb};
use crate::mailbox::{self, Answer, Lease};
use crate::stage::Stage;

/// The longest TTL of an ordinary request, in milliseconds.
pub(crate) const MAX_TTL: u64 = 600;

/// The length of a group's quarantine, and the longest lease at its [`KEYS`]. A lease that a failover has lost must
/// still be valid when the next primary could grant.
pub(crate) const QUARANTINE_TIME: u64 = 4_000;

/// The keys that all users contend for. The last two share a slot, for multi-key requests.
pub(crate) const KEYS: [&str; 6] = ["a", "b", "c", "d", "{p}x", "{p}y"];

/// Leases on these keys may be as long as `max-ttl` allows.
const LONG_KEYS: [&str; 3] = ["long:a", "long:b", "long:c"];

/// Most requests for this key are for permits, so that semaphore holders often overlap.
const SEMAPHORE: &str = KEYS[3];

/// The reply timeout, in addition to a request's WAIT. Clients behind a proxy use the shorter `PATIENCE_FAR`.
const PATIENCE: Duration = Duration::from_secs(12);
const PATIENCE_FAR: Duration = Duration::from_millis(800);

/// What a holder does next.
#[derive(Clone, Copy)]
enum Action {
    Work,
    Renew,
    Reenter,
    /// Simulates a process pause that is longer than the lease.
    OutsleepLease,
    Disconnect,
    Echo,
    GuardedWrite,
}

/// Each action with its weight. A change of the weights or of their order changes what every seed does.
const ACTIONS: [(Action, u8); 7] = [
    (Action::Work, 3),
    (Action::Renew, 3),
    (Action::Reenter, 1),
    (Action::OutsleepLease, 1),
    (Action::Disconnect, 1),
    (Action::Echo, 1),
    (Action::GuardedWrite, 2),
];

/// The mode in which a user asks for one key.
#[derive(Clone, Copy)]
enum Sharing {
    Reader,
    /// A semaphore with a random limit, which other holders need not agree with.
    AnyLimit,
    /// Permits at [`SEMAPHORE`], and an exclusive lock at any other key.
    AsTheKeyIsMeant,
    Exclusive,
}

const SHARING: [(Sharing, u8); 4] =
    [(Sharing::Reader, 1), (Sharing::AnyLimit, 1), (Sharing::AsTheKeyIsMeant, 5), (Sharing::Exclusive, 1)];

/// Draws one of the choices, each with a probability in proportion to its weight.
fn draw<T: Copy>(rng: &mut Rng, choices: &[(T, u8)]) -> T {
    let total: u8 = choices.iter().map(|(_, weight)| weight).sum();
    let ticket = rng.u8(..total);

    let mut tickets = choices.iter().flat_map(|(choice, weight)| repeat_n(*choice, usize::from(*weight)));
    tickets.nth(usize::from(ticket)).expect("it is below the total")
}

/// Returns true with a probability of `1 / calls`.
fn one_in(rng: &mut Rng, calls: u8) -> bool {
    rng.u8(..calls) == 0
}

/// A simulated user with one connection. Its seed determines its random choices.
pub(crate) struct User<'s> {
    stage: &'s Stage,
    index: usize,
    /// Whether the user connects through a proxy, and so is subject to network faults.
    is_far: bool,
    /// In a group: the member that gets this user's requests until one fails, even if another member has been promoted.
    member: usize,
    rng: Rng,
    /// Numbers the user's owner ids. Each acquisition has a new one, so a lost request can't be confused with a later one.
    life: u32,
    connection: Option<(u16, Client)>,
    events: Vec<Event>,
}

impl<'s> User<'s> {
    pub(crate) fn new(stage: &'s Stage, index: usize, seed: u64) -> Self {
        let rng = Rng::with_seed(seed ^ (index as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        Self {
            stage,
            index,
            is_far: index % 3 == 2,
            member: 0,
            rng,
            life: 0,
            connection: None,
            events: Vec::new(),
        }
    }

    /// Uses locks until the run ends, and returns the recorded events.
    pub(crate) fn live(mut self) -> Vec<Event> {
        while !self.stage.is_over() {
            self.use_a_lock();
            self.pause(0, 40);
        }
        self.hang_up(&[]);
        self.events
    }

    /// Polls LOCK.INFO and LOCK.WAITERS until the run ends, and returns the recorded events.
    pub(crate) fn watch(mut self) -> Vec<Event> {
        self.is_far = false;
        while !self.stage.is_over() {
            let verb = if self.rng.bool() { Verb::Info } else { Verb::Waiters };
            let key = self.rng.choice(KEYS).expect("there are keys");
            let request = self.request(verb, &[key]);
            self.ask(request);
            self.pause(2, 12);
        }
        self.events
    }

    fn pause(&mut self, from: u64, to: u64) {
        thread::sleep(Duration::from_millis(self.rng.u64(from..=to)));
    }

    fn request(&self, verb: Verb, keys: &[&str]) -> Request {
        Request::new(verb, keys, self.name())
    }

    fn name(&self) -> String {
        format!("u{}.{}", self.index, self.life)
    }

    /// Acquires a lock, uses it, and releases it, with the mistakes that real applications make.
    fn use_a_lock(&mut self) {
        // An old primary that still grants gives no error, which would make anybody look for its successor.
        if self.stage.machines().is_some() && one_in(&mut self.rng, 4) {
            self.try_another_member();
        }

        self.life += 1;
        let take = self.draw_acquisition();

        match self.ask(take.clone()) {
            Some(Outcome::Held(_)) => self.hold(&take),
            // Some users release after a refusal, too, as in a `finally` block.
            Some(Outcome::No) if one_in(&mut self.rng, 8) => {
                self.ask(Request { verb: Verb::Release, ..take });
            }
            _ => {}
        }
    }

    /// Draws the keys and the options of a request for a lock.
    fn draw_acquisition(&mut self) -> Request {
        let is_pair = one_in(&mut self.rng, 8);
        let one_key = [*self.rng.choice(&KEYS).expect("there are keys")];
        let keys = if is_pair { &KEYS[4..] } else { &one_key[..] };
        let mut take = self.request(Verb::Acquire, keys);

        take.ttl = if self.rng.bool() { self.rng.u64(20..100) } else { self.rng.u64(100..=MAX_TTL) };
        if self.stage.is_group() && one_in(&mut self.rng, 8) {
            take.ttl = self.rng.u64(MAX_TTL..=QUARANTINE_TIME);
        }

        take.wait = self.rng.bool().then(|| self.stage.wait(self.rng.u64(20..6_000)));
        take.session = one_in(&mut self.rng, 5);

        // A lock on several keys is always exclusive, and not reentrant.
        if is_pair {
            return take;
        }

        take.mode = match draw(&mut self.rng, &SHARING) {
            Sharing::Reader => Mode::Shared(None),
            Sharing::AnyLimit => Mode::Shared(Some(self.rng.u32(1..4))),
            Sharing::AsTheKeyIsMeant if keys == [SEMAPHORE] => Mode::Shared(Some(5)),
            Sharing::AsTheKeyIsMeant | Sharing::Exclusive => Mode::Exclusive,
        };
        if let Mode::Shared(Some(limit)) = take.mode {
            take.permits = self.rng.u32(1..=limit);
        }

        if one_in(&mut self.rng, 4) {
            take.verb = Verb::Reenter(1);
        }
        take
    }

    /// Takes up to three actions under the lock that `take` was granted, and usually releases it.
    fn hold(&mut self, take: &Request) {
        let grantor = self.member;

        // After a blocking wait, the client doesn't know when its lease began, so it renews first.
        if take.wait.is_some() && !self.uses_mailbox(take) && !self.renew(take, take.ttl) {
            return;
        }

        let mut holds = 1;
        for _ in 0..self.rng.u8(..4) {
            let action = draw(&mut self.rng, &ACTIONS);
            if !self.act(action, take, &mut holds) || self.has_left_machine(grantor) {
                return;
            }
        }

        let forgets_release = one_in(&mut self.rng, 10);
        if !forgets_release {
            self.ask(Request { verb: Verb::Release, ..take.clone() });
        }
    }

    /// Performs one action. `holds` is the hold count. Returns whether the user continues with this lock.
    fn act(&mut self, action: Action, take: &Request, holds: &mut u32) -> bool {
        match action {
            Action::Work => {
                self.pause(0, take.ttl / 3);
                true
            }
            Action::Renew => {
                let ttl = self.rng.u64(20..=MAX_TTL);
                self.renew(take, ttl)
            }
            Action::Reenter if take.keys.len() == 1 => {
                *holds += 1;
                self.holds_on(Request { verb: Verb::Reenter(*holds), wait: None, ..take.clone() })
            }
            Action::OutsleepLease => {
                self.pause(take.ttl, take.ttl + 50);
                true
            }
            Action::Disconnect => {
                self.hang_up(&take.keys);
                self.rng.bool()
            }
            Action::GuardedWrite if self.stage.servers()[0].version().has_guard() => {
                let write = self.request(Verb::Guard, &[&take.keys[0]]);
                self.ask(write) != Some(Outcome::No)
            }
            // An echo also takes the place of an action that this lock or this server does not allow.
            Action::Echo | Action::Reenter | Action::GuardedWrite => {
                let echo = self.request(Verb::Echo, &[&take.keys[0]]);
                self.ask(echo);
                true
            }
        }
    }

    /// Renews the lease that `take` was granted. Returns whether the user still holds it.
    fn renew(&mut self, take: &Request, ttl: u64) -> bool {
        self.holds_on(Request { verb: Verb::Renew, ttl, wait: None, ..take.clone() })
    }

    /// Sends a renewal or reentry, and retries once if the reply is lost. Returns whether the user still holds the lock.
    fn holds_on(&mut self, request: Request) -> bool {
        if self.stage.machines().is_some() {
            return matches!(self.ask(request), Some(Outcome::Held(_)));
        }

        // In a group, retry on other members to find the new primary, as real clients do.
        if self.stage.is_group() {
            let is_answer = |outcome: &Outcome| !matches!(outcome, Outcome::Lost | Outcome::Error);
            let answer = (0..40).find_map(|_| self.ask(request.clone()).filter(is_answer));
            return matches!(answer, Some(Outcome::Held(_)));
        }

        let first = self.ask(request.clone());
        let answer = if first == Some(Outcome::Lost) { self.ask(request) } else { first };
        matches!(answer, Some(Outcome::Held(_)))
    }

    /// Most users wait with a mailbox. The others block their connection.
    fn uses_mailbox(&self, request: &Request) -> bool {
        // In a group, even the grant of a free lock waits for the replicas.
        let may_wait = request.wait.is_some() || self.stage.is_group();
        request.takes() && may_wait && !request.session && self.index % 4 != 3
    }

    /// Locks jobs for `max-ttl`, and never releases them. There are ten new jobs a second, so every failover has recent
    /// long leases to lose. It also requests earlier jobs, whose leases are still valid after a quarantine.
    pub(crate) fn schedule_jobs(mut self) -> Vec<Event> {
        while !self.stage.is_over() {
            let age = if self.rng.bool() { 0 } else { self.rng.u64(..self.stage.max_ttl) };
            let due = self.stage.now().saturating_sub(Duration::from_millis(age));
            let key = format!("{{q}}job:{}", due.as_millis() / 100);

            self.life += 1;
            let take = Request { ttl: self.stage.max_ttl, ..self.request(Verb::Acquire, &[&key]) };
            self.ask(take);
            self.pause(10, 40);
        }

        self.events
    }

    /// Takes leases of `max-ttl`, keeps them for seconds, and sometimes renews them meanwhile.
    pub(crate) fn hold_long_leases(mut self) -> Vec<Event> {
        while !self.stage.is_over() {
            let key = self.rng.choice(LONG_KEYS).expect("there are keys");

            self.life += 1;
            let take = Request { ttl: self.stage.max_ttl, ..self.request(Verb::Acquire, &[key]) };

            if matches!(self.ask(take.clone()), Some(Outcome::Held(_))) {
                self.pause(0, take.ttl / 2);
                if self.rng.bool() && self.renew(&take, take.ttl) {
                    self.pause(0, take.ttl / 2);
                }
                self.ask(Request { verb: Verb::Release, ..take });
            }
            self.pause(10, 80);
        }

        self.events
    }

    /// Sends and records a request. Returns the outcome for its first key, or `None` without a connection or a valid reply.
    fn ask(&mut self, request: Request) -> Option<Outcome> {
        let port = match self.stage.is_group() {
            true => self.stage.port_of(self.member, self.is_far),
            false => self.stage.port(&request.keys[0], self.is_far),
        };
        if self.connection.as_ref().is_some_and(|(known, _)| *known != port) {
            self.hang_up(&request.keys);
        }
        if self.connection.is_none() {
            let Ok(client) = Client::try_connect(port) else {
                self.pause(5, 20);
                self.try_another_member();
                return None;
            };
            self.connection = Some((port, client));
        }
        let uses_mailbox = self.uses_mailbox(&request);
        let (_, client) = self.connection.as_mut()?;
        let patience = if self.is_far { PATIENCE_FAR } else { PATIENCE };
        client.set_patience(patience + Duration::from_millis(request.wait.unwrap_or(0)));
        let sent = self.stage.now();
        let answer = match uses_mailbox {
            true => mailbox::ask(client, &request, self.stage, patience),
            false => client.try_cmd(&request.words()).map(|reply| Answer { reply, lease: None }),
        };
        let ended = self.stage.now();
        let ignored =
            !self.is_far && answer.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);

        let (reply, lease) = answer.map_or((None, None), |answer| (Some(answer.reply), answer.lease));
        let outcome = self.write_down(request.clone(), sent, ended, reply, ignored);
        if let Some(lease) = lease {
            self.write_down_lease(request, &lease, ended);
        }
        outcome
    }

    /// Records a mailbox's lease as a renewal sent at the time of the LOCK.NEXT, since both give the same guarantee.
    fn write_down_lease(&mut self, take: Request, lease: &Lease, ended: At) {
        let reply = match take.keys.len() {
            1 => Reply::Int(lease.token),
            keys => Reply::Array(vec![Reply::Int(lease.token); keys]),
        };
        let renewal = Request { verb: Verb::Renew, ttl: lease.millis, wait: None, ..take };
        self.write_down(renewal, lease.read_sent, ended, Some(reply), false);
    }

    fn write_down(
        &mut self,
        request: Request,
        sent: At,
        ended: At,
        reply: Option<Reply>,
        ignored: bool,
    ) -> Option<Outcome> {
        let event = Event { client: self.index, request, sent, ended, reply, ignored };
        let outcome = event.outcome(0);
        let keys = event.request.keys.clone();
        if let Some(Reply::Error(error)) = &event.reply {
            self.stage.heard(&keys[0], error);
            self.pause(1, 10);
        }
        self.events.push(event);
        if outcome == Some(Outcome::Lost) {
            self.hang_up(&keys);
        }
        if matches!(outcome, Some(Outcome::Lost | Outcome::Error)) {
            self.try_another_member();
        }
        outcome
    }

    fn try_another_member(&mut self) {
        if self.stage.is_group() {
            self.member = self.rng.usize(..self.stage.servers().len());
            self.pause(10, 40);
        }
    }

    /// Whether the user has gone on to another of three machines.
    ///
    /// Without `replicas`, a successor renews every lease on record, and the old primary grants until a moment after the
    /// Sentinels have switched. So a holder may take its lease only to a server that a Sentinel names, and only with a second
    /// left. Most leases of ordinary users are shorter, so only [keepers](keeper) move theirs.
    fn has_left_machine(&self, member: usize) -> bool {
        self.stage.machines().is_some() && self.member != member
    }

    /// On three machines, goes to the primary that a random Sentinel names, or to `fallback` if it does not answer.
    fn follow_sentinel(&mut self, fallback: usize) {
        let Some(group) = self.stage.machines() else { return };
        let asked = self.rng.usize(..group.sentinels.len());

        self.member = group.primary_according_to(asked).unwrap_or(fallback);
    }

    /// Disconnects, and records that for `keys`, which the user may still hold.
    fn hang_up(&mut self, keys: &[String]) {
        if self.connection.take().is_none() {
            return;
        }
        let now = self.stage.now();
        let request = Request { keys: keys.to_vec(), ..self.request(Verb::Close, &[]) };
        self.events.push(Event {
            client: self.index,
            request,
            sent: now,
            ended: now,
            reply: None,
            ignored: false,
        });
    }
}
