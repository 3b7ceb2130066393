//! A simulated server: the commands that the coordinator uses, on a clock of its own.

use std::collections::VecDeque;
use std::time::Duration;

use redis::Value;

use crate::engine::context::{Id, Question};
use crate::terms::Ask;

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
    pub(super) ttl: Duration,
    pub(super) nth: Option<u32>,
}

impl From<&Question> for Command {
    fn from(question: &Question) -> Self {
        Self { ask: question.ask, ttl: question.terms.ttl, nth: question.terms.nth }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Fence(u64),
    Null,
    Held(u64),
    Error(&'static str),
}

impl Reply {
    pub(super) fn values(self) -> Vec<Value> {
        let error = |text: &str| redis::parse_redis_value(format!("-{text}\r\n").as_bytes()).unwrap();
        vec![match self {
            Self::Fence(fence) => Value::Int(fence as i64),
            Self::Null => Value::Nil,
            Self::Held(fence) => error(&format!("HELD {fence} by this owner")),
            Self::Error(text) => error(text),
        }]
    }
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    owner: u64,
    deadline: Nanos,
    fence: u64,
    holds: u32,
}

#[derive(Clone, Copy, Debug)]
struct Waiter {
    owner: u64,
    ttl: Duration,
    ends: Option<Nanos>,
    sender: Sender,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    /// How fast this node's clock runs.
    rate: f64,
    /// By how many microseconds its wall clock differs.
    offset: u64,
    holder: Option<Holder>,
    queue: VecDeque<Waiter>,
    /// Waiters whose place a newer request took.
    replaced: Vec<Sender>,
    /// Waiters that their owner withdrew.
    withdrawn: Vec<Sender>,
    counter: u64,
    quarantine_until: Nanos,
    pub(super) up: bool,
    pub(super) frozen_until: Nanos,
}

impl Node {
    pub(super) fn new(rate: f64, offset: u64) -> Self {
        Self {
            rate,
            offset,
            holder: None,
            queue: VecDeque::new(),
            replaced: Vec::new(),
            withdrawn: Vec::new(),
            counter: 0,
            quarantine_until: 0,
            up: true,
            frozen_until: 0,
        }
    }

    fn clock(&self, now: Nanos) -> Nanos {
        (now as f64 * self.rate) as Nanos
    }

    /// When, in true time, this node's clock shows `local`; a moment later rather than earlier.
    fn true_time(&self, local: Nanos) -> Nanos {
        (local as f64 / self.rate) as Nanos + 1000
    }

    pub(super) fn crash(&mut self) {
        self.up = false;
        self.queue.clear();
    }

    /// Restarts with all that was acknowledged, or with nothing: then in quarantine for so long, or at once.
    pub(super) fn restart(&mut self, now: Nanos, keeps: bool, quarantine: Option<Duration>) {
        self.up = true;
        if !keeps {
            self.holder = None;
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

    fn grant(&mut self, now: Nanos, owner: u64, ttl: Duration) -> u64 {
        let fence = self.next_fence(now);
        self.holder = Some(Holder { owner, deadline: self.clock(now) + nanos(ttl), fence, holds: 1 });
        fence
    }

    /// Whether a request of this client waits here.
    pub(super) fn is_waiting(&self, client: usize) -> bool {
        self.queue.iter().any(|waiter| waiter.sender.client == client)
    }

    /// These connections have closed: their requests wait no more.
    pub(super) fn disconnect(&mut self, is_closed: impl Fn(Sender) -> bool) {
        self.queue.retain(|waiter| !is_closed(waiter.sender));
    }

    /// Ends what has ended, and hands on. Returns the answers to waiters, and when to look again.
    pub(super) fn settle(&mut self, now: Nanos) -> (Vec<(Sender, Reply)>, Option<Nanos>) {
        let clock = self.clock(now);
        let mut replies: Vec<_> =
            self.replaced.drain(..).map(|sender| (sender, Reply::Error("REPLACED"))).collect();
        replies.extend(self.withdrawn.drain(..).map(|sender| (sender, Reply::Null)));
        if self.holder.is_some_and(|holder| holder.deadline <= clock) {
            self.holder = None;
        }
        self.queue.retain(|waiter| {
            let over = waiter.ends.is_some_and(|ends| ends <= clock);
            if over {
                replies.push((waiter.sender, Reply::Null));
            }
            !over
        });
        if self.holder.is_none()
            && clock >= self.quarantine_until
            && let Some(waiter) = self.queue.pop_front()
        {
            let fence = self.grant(now, waiter.owner, waiter.ttl);
            replies.push((waiter.sender, Reply::Fence(fence)));
        }
        let ends = self.queue.iter().filter_map(|waiter| waiter.ends);
        let deadline = self.holder.filter(|_| !self.queue.is_empty()).map(|holder| holder.deadline);
        let next = ends.chain(deadline).min().map(|local| self.true_time(local).max(now + 1000));
        (replies, next)
    }

    /// Runs one command of `owner`; `None` where the answer comes later, or never.
    pub(super) fn run(&mut self, now: Nanos, owner: u64, sender: Sender, command: Command) -> Option<Reply> {
        let ttl =
            if let Ask::Queue { ttl, .. } | Ask::Renew { ttl } = command.ask { ttl } else { command.ttl };
        let (clock, nth) = (self.clock(now), command.nth.unwrap_or(1));
        let (deadline, is_free) = (clock + nanos(ttl), self.holder.is_none());
        let takes = matches!(command.ask, Ask::Take { .. } | Ask::Queue { .. });
        match (command.ask, self.holder.as_mut().filter(|holder| holder.owner == owner)) {
            (Ask::Ping, _) => return Some(Reply::Fence(0)),
            (Ask::Release, _) if nth == 1 => return Some(self.release_all(owner)),
            (Ask::Renew { .. } | Ask::Confirm { .. }, Some(mine)) => mine.deadline = deadline,
            (Ask::Raise { .. }, _) => {}
            (_, Some(mine)) if command.nth.is_none() => return Some(Reply::Held(mine.fence)),
            (_, Some(mine)) if !(nth - 1..=nth).contains(&mine.holds) => {
                return Some(Reply::Error("ERR HOLD does not fit"));
            }
            (Ask::Release, Some(mine)) => mine.holds = nth - 1,
            (_, Some(mine)) => (mine.holds, mine.deadline) = (nth, deadline.max(mine.deadline)),
            _ if !takes || nth > 1 => {}
            _ if clock < self.quarantine_until => return Some(Reply::Error("QUARANTINE")),
            _ if is_free => _ = self.grant(now, owner, ttl),
            (Ask::Queue { millis, .. }, _) => {
                let waiter =
                    Waiter { owner, ttl, ends: (millis > 0).then(|| clock + millis * 1_000_000), sender };
                match self.queue.iter_mut().find(|older| older.owner == owner) {
                    Some(older) => self.replaced.push(std::mem::replace(older, waiter).sender),
                    None => self.queue.push_back(waiter),
                }
                return None;
            }
            _ => {}
        }
        let to = match command.ask {
            Ask::Take { propose } | Ask::Confirm { propose } => propose.unwrap_or(0),
            Ask::Raise { to } => to,
            _ => 0,
        };
        Some(self.raise(owner, to))
    }

    fn release_all(&mut self, owner: u64) -> Reply {
        let waits = self.queue.iter().filter(|waiter| waiter.owner == owner);
        self.withdrawn.extend(waits.map(|waiter| waiter.sender));
        self.queue.retain(|waiter| waiter.owner != owner);
        self.holder.take_if(|holder| holder.owner == owner).map_or(Reply::Null, |_| Reply::Fence(0))
    }

    fn raise(&mut self, owner: u64, to: u64) -> Reply {
        match &mut self.holder {
            Some(holder) if holder.owner == owner => {
                holder.fence = holder.fence.max(to);
                self.counter = self.counter.max(holder.fence);
                Reply::Fence(holder.fence)
            }
            _ => Reply::Null,
        }
    }
}

pub(super) fn nanos(duration: Duration) -> Nanos {
    duration.as_nanos() as Nanos
}
