//! A simulated server: the commands that the coordinator uses, on a clock of its own.

use std::time::Duration;

use redislock_engine::{Ask, Terms};

use super::mailbox::{Mailboxes, Outcome};
use super::protocol::{Command, Letter, Nanos, Reply, Sender, nanos};

#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    owner: u64,
    pub(super) deadline: Nanos,
    pub(super) fence: u64,
    /// The mailbox that has its grant, while no reply has shown it.
    unshown_in: Option<u64>,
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
    replies: Vec<(Sender, Reply)>,
    pub(super) mailboxes: Mailboxes,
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
            mailboxes: Mailboxes::default(),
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
        self.mailboxes.disconnect_readers(self.clock(now), is_closed);
    }

    fn answer(&mut self, waiter: Waiter, reply: Reply) {
        let Some(via) = waiter.command.via else { return self.replies.push((waiter.sender, reply)) };

        if let Some(holder) = self.holder(waiter.owner).filter(|_| matches!(reply, Reply::Fence(_))) {
            holder.unshown_in = Some(via.mailbox);
        }
        self.mailboxes.post(via, waiter.owner, reply);
    }

    fn refuse_waiters(&mut self, is_over: impl Fn(&Waiter) -> bool) {
        for waiter in self.queue.extract_if(.., |waiter| is_over(waiter)).collect::<Vec<_>>() {
            self.answer(waiter, Reply::Null);
        }
    }

    /// The requests of an expired mailbox leave their queues, and the grants that no reply has shown are undone.
    fn expire_mailboxes(&mut self, clock: Nanos) {
        for name in self.mailboxes.expire(clock, &mut self.replies) {
            self.queue.retain(|waiter| waiter.command.via.is_none_or(|via| via.mailbox != name));
            self.holders.retain(|holder| holder.unshown_in != Some(name));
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
        self.mailboxes.answer_reads(clock, &mut self.replies, |outcome, arrived| {
            letter(&mut self.holders, outcome, arrived)
        });
        let ends = self.queue.iter().filter_map(|waiter| waiter.ends).chain(self.mailboxes.deadlines());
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
            Ask::Other if command.reads_mailbox => {
                return self.mailboxes.read(self.clock(now), sender, command.via, &mut self.replies);
            }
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
        if request.command.via.is_some_and(|via| !self.mailboxes.contains(via.mailbox)) {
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

/// A grant is checked against the lease at the moment in which it is sent.
fn letter(holders: &mut [Holder], Outcome { id, owner, reply }: Outcome, read_arrived: Nanos) -> Letter {
    let Reply::Fence(fence) = reply else { return Letter { id, reply, lease: 0 } };
    let Some(holder) = holders.iter_mut().find(|it| it.owner == owner && it.fence == fence) else {
        return Letter {
            id,
            reply: Reply::Error("TRYAGAIN the lease ended before its grant was read"),
            lease: 0,
        };
    };

    holder.unshown_in = None;
    Letter { id, reply, lease: (holder.deadline - read_arrived) / 1_000_000 }
}
