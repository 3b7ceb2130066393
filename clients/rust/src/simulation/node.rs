//! A simulated server: the commands that the coordinator uses, on a clock of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use redis::{Arg, Cmd, Value};
use redislock_engine::{Ask, Id, Mode, Terms};

use super::mailbox::{Letter, Mailbox, Via};
use crate::router::message::{Message, Payload};

/// Nanoseconds.
pub(super) type Nanos = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) client: usize,
    pub(super) connection: Id,
    pub(super) serial: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Command {
    pub(super) ask: Ask,
    ttl: Duration,
    nth: Option<u32>,
    is_shared: bool,
    binds: bool,
    has_gt: bool,
    pub(super) is_blind_probe: bool,
    pub(super) reads_holders: bool,
    downgrades: bool,
    reads_mailbox: bool,
    pub(super) via: Option<Via>,
}

impl Command {
    pub(super) fn new(terms: &Terms, ask: Ask) -> Self {
        let ttl = match ask {
            Ask::Queue { blocking_ttl: ttl, .. } | Ask::Renew { ttl, .. } => ttl,
            _ => terms.ttl,
        };

        Self {
            ask,
            ttl,
            nth: terms.nth,
            is_shared: terms.mode != Mode::Exclusive,
            binds: false,
            has_gt: false,
            downgrades: ask == Ask::Downgrade || ask == Ask::Release && terms.upgrades,
            is_blind_probe: false,
            reads_holders: false,
            reads_mailbox: false,
            via: None,
        }
    }

    pub(super) fn of(message: &Message) -> Self {
        let Message { payload, via, .. } = message;
        let mut command = match payload {
            Payload::Lock(transmit) => Self::new(&transmit.question().terms, transmit.question().ask),
            Payload::Ping => Self::new(&Terms::default(), Ask::Ping),
            _ => Self::new(&Terms::default(), Ask::Other),
        };

        let commands = message.commands();
        let sends =
            |word: &[u8]| commands.iter().flat_map(Cmd::args_iter).any(|arg| arg == Arg::Simple(word));
        command.binds = sends(b"SESSION");
        command.has_gt = sends(b"GT");
        command.reads_holders = command.ask == Ask::Other && sends(b"LOCK.INFO");
        command.is_blind_probe = command.ask == Ask::Other && sends(b"LOCK.ACQUIRE");
        command.reads_mailbox = matches!(payload, Payload::ReadMailbox);

        if let Some(via) = via {
            let mailbox =
                String::from_utf8_lossy(&via.mailbox).parse().expect("a simulated server has named it");
            command.via = Some(Via { mailbox, number: via.number });
            if let Ask::Queue { ttl, .. } = command.ask {
                command.ttl = ttl;
            }
        }
        command
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Fence(u64),
    Null,
    Held(u64),
    Error(&'static str),
    Pending,
    Mail {
        mailbox: u64,
        cursor: u64,
        letters: Vec<Letter>,
    },
    NoIdleLimit,
    /// Their tokens, by their owners.
    Holders(BTreeMap<u64, u64>),
}

impl Reply {
    pub(super) fn values(self) -> Vec<Value> {
        let error = |text: &str| redis::parse_redis_value(format!("-{text}\r\n").as_bytes()).unwrap();
        vec![match self {
            Self::Fence(fence) => Value::Int(fence as i64),
            Self::Null => Value::Nil,
            Self::Held(fence) => error(&format!("HELD {fence} by this owner")),
            Self::Error(text) => error(text),
            Self::Pending => Value::SimpleString("PENDING".into()),
            Self::Mail { mailbox, cursor, letters } => {
                let letters = Value::Array(letters.iter().map(Letter::value).collect());
                Value::Array(vec![bulk(&mailbox.to_string()), Value::Int(cursor as i64), letters])
            }
            Self::Holders(holders) => {
                let holder = |(owner, fence): (u64, u64)| {
                    let owner = (bulk("owner"), bulk(&owner.to_string()));
                    Value::Map(vec![owner, (bulk("fence"), Value::Int(fence as i64))])
                };
                Value::Map(vec![(bulk("holders"), Value::Array(holders.into_iter().map(holder).collect()))])
            }
            Self::NoIdleLimit => Value::Map(vec![(bulk("timeout"), bulk("0"))]),
        }]
    }
}

impl Letter {
    fn value(&self) -> Value {
        let int = |number: u64| Value::Int(number as i64);
        Value::Array(match self.reply {
            Reply::Fence(fence) => vec![int(self.id), bulk("granted"), int(fence), int(1), int(self.lease)],
            Reply::Error(text) => vec![int(self.id), bulk("error"), bulk(text)],
            _ => vec![int(self.id), bulk("refused")],
        })
    }
}

fn bulk(text: &str) -> Value {
    Value::BulkString(text.into())
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    owner: u64,
    pub(super) deadline: Nanos,
    pub(super) fence: u64,
    /// The mailbox that has its grant, while no reply has shown it.
    pub(super) unshown_in: Option<u64>,
    holds: u32,
    is_shared: bool,
    session: Option<Sender>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    owner: u64,
    pub(super) command: Command,
    ends: Option<Nanos>,
    sender: Sender,
}

impl Waiter {
    /// No other nested request ever waits.
    fn upgrades(&self) -> bool {
        self.command.nth > Some(1)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    /// How fast this node's clock runs.
    rate: f64,
    /// By how many microseconds its wall clock differs.
    offset: u64,
    pub(super) holders: Vec<Holder>,
    pub(super) queue: Vec<Waiter>,
    /// Answers to requests that have blocked.
    pub(super) replies: Vec<(Sender, Reply)>,
    pub(super) mailboxes: Vec<Mailbox>,
    pub(super) mailboxes_made: u64,
    /// Whether the clients' ACL user lacks the permission for `LOCK.NEXT` here.
    pub(super) denies_mailboxes: bool,
    counter: u64,
    quarantine_until: Nanos,
    pub(super) up: bool,
    /// What its distance adds to each message.
    pub(super) latency: Nanos,
    pub(super) frozen_until: Nanos,
    /// Until then it answers every command with an error.
    pub(super) busy_until: Nanos,
}

impl Node {
    pub(super) fn new(rate: f64, offset: u64) -> Self {
        Self {
            rate,
            offset,
            holders: Vec::new(),
            queue: Vec::new(),
            replies: Vec::new(),
            mailboxes: Vec::new(),
            mailboxes_made: 0,
            denies_mailboxes: false,
            counter: 0,
            quarantine_until: 0,
            up: true,
            latency: 0,
            frozen_until: 0,
            busy_until: 0,
        }
    }

    pub(super) fn clock(&self, now: Nanos) -> Nanos {
        (now as f64 * self.rate) as Nanos
    }

    /// When, in true time, this node's clock shows `local`; a moment later rather than earlier.
    fn true_time(&self, local: Nanos) -> Nanos {
        (local as f64 / self.rate) as Nanos + 1000
    }

    pub(super) fn crash(&mut self) {
        self.up = false;
        self.queue.clear();
        self.mailboxes.clear();
        self.holders.iter_mut().for_each(|holder| holder.session = None);
    }

    /// Restarts with all that was acknowledged, or with nothing: then in quarantine for so long, or at once.
    pub(super) fn restart(&mut self, now: Nanos, keeps: bool, quarantine: Option<Duration>) {
        self.up = true;
        if !keeps {
            self.holders.clear();
            self.counter = 0;
            if let Some(quarantine) = quarantine {
                self.quarantine_until = self.clock(now) + nanos(quarantine);
            }
        }
    }

    fn next_fence(&mut self, now: Nanos) -> u64 {
        self.counter = (self.counter + 1).max(self.offset + self.clock(now) / 1000);
        self.counter
    }

    pub(super) fn holder(&mut self, owner: u64) -> Option<&mut Holder> {
        self.holders.iter_mut().find(|holder| holder.owner == owner)
    }

    fn has_room(&self, request: &Waiter) -> bool {
        self.holders
            .iter()
            .all(|other| other.owner == request.owner || other.is_shared && request.command.is_shared)
    }

    /// Grants a first hold or an upgrade.
    fn grant(&mut self, now: Nanos, Waiter { owner, command, sender, .. }: Waiter) -> Reply {
        let old = self.holders.extract_if(.., |holder| holder.owner == owner).next();
        let (holds, deadline, session) =
            old.map_or((1, 0, None), |old| (old.holds + 1, old.deadline, old.session));
        let deadline = deadline.max(self.clock(now) + nanos(command.ttl));
        let (fence, session) = (self.next_fence(now), command.binds.then_some(sender).or(session));
        self.holders.push(Holder {
            owner,
            deadline,
            fence,
            unshown_in: None,
            holds,
            is_shared: command.is_shared,
            session,
        });
        Reply::Fence(fence)
    }

    /// Adds the lease of an owner that is gone.
    pub(super) fn add_stale_lease(&mut self, now: Nanos, ttl: Duration) {
        let command = Command::new(&Terms::new("k", ttl), Ask::Take { propose: None });
        let sender = Sender { client: usize::MAX, connection: 0, serial: 0 };
        self.grant(now, Waiter { owner: u64::MAX, command, ends: None, sender });
    }

    /// Whether a request of this client waits here.
    pub(super) fn is_waiting(&self, client: usize) -> bool {
        self.queue.iter().any(|waiter| waiter.sender.client == client)
    }

    /// These connections have closed: their waits and their sessions end.
    pub(super) fn disconnect(&mut self, now: Nanos, is_closed: impl Fn(Sender) -> bool) {
        self.queue.retain(|waiter| waiter.command.via.is_some() || !is_closed(waiter.sender));
        self.holders.retain(|holder| !holder.session.is_some_and(&is_closed));
        self.disconnect_readers(now, is_closed);
    }

    fn answer(&mut self, waiter: Waiter, reply: Reply) {
        match waiter.command.via {
            Some(via) => self.post(via, waiter.owner, reply),
            None => self.replies.push((waiter.sender, reply)),
        }
    }

    fn refuse_waiters(&mut self, is_over: impl Fn(&Waiter) -> bool) {
        for waiter in self.queue.extract_if(.., |waiter| is_over(waiter)).collect::<Vec<_>>() {
            self.answer(waiter, Reply::Null);
        }
    }

    /// Ends what has ended, and hands off. Returns the answers to waiters, and when to look again.
    pub(super) fn settle(&mut self, now: Nanos) -> (Vec<(Sender, Reply)>, Option<Nanos>) {
        let clock = self.clock(now);
        self.expire_mailboxes(clock);
        self.holders.retain(|holder| holder.deadline > clock);
        let owners: Vec<_> = self.holders.iter().map(|holder| holder.owner).collect();
        self.refuse_waiters(|waiter| {
            waiter.ends.is_some_and(|ends| ends <= clock)
                || waiter.upgrades() && !owners.contains(&waiter.owner)
        });
        while self.queue.first().is_some_and(|first| self.has_room(first)) {
            let waiter = self.queue.remove(0);
            let reply = self.grant(now, waiter);
            self.answer(waiter, reply);
        }
        self.answer_reads(clock);
        let ends = self.queue.iter().filter_map(|waiter| waiter.ends).chain(self.mailbox_deadlines());
        let deadlines = self.holders.iter().filter(|_| !self.queue.is_empty()).map(|holder| holder.deadline);
        let next = ends.chain(deadlines).min().map(|local| self.true_time(local).max(now + 1000));
        (std::mem::take(&mut self.replies), next)
    }

    /// Runs one command of `owner`; `None` where the answer comes later, or never.
    pub(super) fn run(&mut self, now: Nanos, owner: u64, sender: Sender, command: Command) -> Option<Reply> {
        if now < self.busy_until {
            return Some(Reply::Error("BUSY"));
        }
        match command.ask {
            Ask::Other if command.reads_mailbox && self.denies_mailboxes => {
                return Some(Reply::Error("NOPERM"));
            }
            Ask::Other if command.reads_mailbox => return self.read(now, sender, command.via),
            Ask::Other if command.reads_holders => return Some(self.show_holders()),
            Ask::Other if command.is_blind_probe => {
                let reply = self.take(now, Waiter { owner, command, ends: None, sender });
                self.release_all(owner);
                return reply;
            }
            Ask::Other => return Some(Reply::NoIdleLimit),
            Ask::Ping => {}
            // Whatever the reply is, it may show the grant.
            _ => self.holder(owner).into_iter().for_each(|mine| mine.unshown_in = None),
        }

        let (deadline, nth) = (self.clock(now) + nanos(command.ttl), command.nth.unwrap_or(1));
        let request = Waiter { owner, command, ends: None, sender };
        self.holder(owner).into_iter().for_each(|mine| mine.is_shared |= command.downgrades);
        let misfit = Some(Reply::Error("ERR HOLD does not fit"));
        match (command.ask, self.holder(owner)) {
            (Ask::Ping, _) => return Some(Reply::Fence(0)),
            (Ask::Release, _) if nth == 1 => return Some(self.release_all(owner)),
            (Ask::Take { .. } | Ask::Queue { .. }, None) if nth == 1 => return self.take(now, request),
            (Ask::Raise { .. } | Ask::Downgrade, _) | (_, None) => {}
            (Ask::Renew { .. }, Some(mine)) if command.has_gt => mine.deadline = deadline.max(mine.deadline),
            (Ask::Renew { .. } | Ask::Confirm { .. }, Some(mine)) => mine.deadline = deadline,
            (_, Some(mine)) if command.nth.is_none() => return Some(Reply::Held(mine.fence)),
            (_, Some(mine)) if !(nth - 1..=nth).contains(&mine.holds) => return misfit,
            (Ask::Release, Some(mine)) => mine.holds = nth - 1,
            (_, Some(mine)) if mine.is_shared && !command.is_shared => {
                return if mine.holds == nth { misfit } else { self.take(now, request) };
            }
            (_, Some(mine)) => (mine.holds, mine.deadline) = (nth, deadline.max(mine.deadline)),
        }
        Some(self.confirm(request))
    }

    fn take(&mut self, now: Nanos, request: Waiter) -> Option<Reply> {
        if self.clock(now) < self.quarantine_until {
            return Some(Reply::Error("QUARANTINE"));
        }
        if self.has_room(&request) && (self.queue.is_empty() || request.upgrades()) {
            self.grant(now, request);
            return Some(self.confirm(request));
        }
        let Ask::Queue { timeout: millis, .. } = request.command.ask else { return Some(Reply::Null) };
        if request.command.via.is_some_and(|via| !self.has_mailbox(via.mailbox)) {
            return Some(Reply::Error("NOMAILBOX unknown"));
        }
        let waiter = Waiter { ends: (millis > 0).then(|| self.clock(now) + millis * 1_000_000), ..request };
        let has_upgrade = self.queue.first().is_some_and(Waiter::upgrades);
        match self.queue.iter_mut().find(|older| older.owner == waiter.owner) {
            Some(older) if older.command.is_shared != waiter.command.is_shared => {
                return Some(Reply::Error("ERR it waits"));
            }
            Some(older) => {
                let older = std::mem::replace(older, waiter);
                self.answer(older, Reply::Error("REPLACED"));
            }
            None if !waiter.upgrades() => self.queue.push(waiter),
            None if has_upgrade => return Some(Reply::Error("DEADLOCK")),
            None => self.queue.insert(0, waiter),
        }
        request.command.via.map(|_| Reply::Pending)
    }

    fn show_holders(&mut self) -> Reply {
        if self.holders.is_empty() && self.queue.is_empty() {
            return Reply::Null;
        }

        self.holders.iter_mut().for_each(|holder| holder.unshown_in = None);
        Reply::Holders(self.holders.iter().map(|holder| (holder.owner, holder.fence)).collect())
    }

    fn release_all(&mut self, owner: u64) -> Reply {
        self.refuse_waiters(|waiter| waiter.owner == owner);
        self.holders
            .extract_if(.., |holder| holder.owner == owner)
            .next()
            .map_or(Reply::Null, |_| Reply::Fence(0))
    }

    /// Moves the binding and raises the fence as the request says, and answers with the fence.
    fn confirm(&mut self, Waiter { owner, command, sender, .. }: Waiter) -> Reply {
        let Some(mine) = self.holder(owner) else { return Reply::Null };
        let fence = mine.fence.max(match command.ask {
            Ask::Take { propose } | Ask::Confirm { propose } => propose.unwrap_or(0),
            Ask::Raise { to } => to,
            _ => 0,
        });
        (mine.fence, mine.session) = (fence, command.binds.then_some(sender).or(mine.session));
        self.counter = self.counter.max(fence);
        Reply::Fence(fence)
    }
}

pub(super) fn nanos(duration: Duration) -> Nanos {
    duration.as_nanos() as Nanos
}
