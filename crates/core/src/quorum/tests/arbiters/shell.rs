//! Connects each server's arbiter to its quorum, as the module's shell does. The comments name the files in `src` that
//! each part imitates: a change there needs the same change here.

use super::flaw::Flaw;
use super::messages::{Command, KEY, Reply, ReplyKind, Request};
use super::store::{Locks, OneKey, Ticket, Unconfirmed};
use crate::arbiter::{Acquired, Provisional, Transaction};
use crate::keyspace::Event;
use crate::lock::Holds;
use crate::quorum::tests::group::{Decision, Group, Server};
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, Address, Completion, Fault, Outcome, ReleaseScope, Renewal,
    RequestId, User, Wait,
};
use crate::time::Now;
use std::vec::Vec;

/// The error of every request that fails. The clients of the model don't look at it.
const FAILURE: Outcome = Outcome::Fault(Fault::NoMajority);

pub(super) struct Shell {
    pub(super) group: Group<Locks>,
    pub(super) flaw: Option<Flaw>,
    /// Without wall clocks, tokens come from the counter alone.
    pub(super) has_wall_clocks: bool,
    /// The replies that the clients have not got yet.
    pub(super) replies: Vec<Reply>,
    /// How many waiters were granted.
    pub(super) hand_offs: usize,
    /// How many renewals were confirmed in a quarantine.
    pub(super) reclaims: usize,
}

/// Requests: `confirmation.rs` and `commands/`.
impl Shell {
    pub(super) fn serve(&mut self, server: usize, request: Request) {
        if !self.admits(server, request.command) {
            return;
        }

        let owner = &request.owner();
        let unconfirmed = match request.command {
            Command::Acquire | Command::Wait | Command::Upgrade => self.acquire(server, request),
            Command::Renew | Command::Reclaim => self.renew(server, request),
            Command::Read => return self.read(server, request),
            Command::Downgrade => {
                self.transact(server, |locks| locks.downgrade(KEY, owner)).unwrap();
                None
            }
            Command::Release => {
                self.transact(server, |locks| locks.release(KEY, owner, ReleaseScope::All)).unwrap();
                None
            }
        };

        if let Some(unconfirmed) = unconfirmed {
            self.withhold(server, unconfirmed);
        }
        self.end_step(server);
    }

    fn admits(&self, index: usize, command: Command) -> bool {
        let server = &self.group.servers[index];
        let has_majority = server.quorum.admit_reclaim().is_ok();
        let now = self.group.now_at(index);

        let is_admitted = match command {
            Command::Read | Command::Release => true,
            Command::Reclaim => has_majority,
            Command::Renew if self.flaw == Some(Flaw::RenewsInQuarantine) => has_majority,
            Command::Renew | Command::Downgrade => server.quorum.admit_renewal(now).is_ok(),
            Command::Acquire | Command::Wait | Command::Upgrade => server.quorum.admit(now).is_ok(),
        };

        server.is_serving() && is_admitted
    }

    fn acquire(&mut self, server: usize, request: Request) -> Option<Unconfirmed> {
        let kind = match request.command {
            Command::Upgrade => AcquireKind::Reenter { hold: Holds::new(2) },
            _ => AcquireKind::Acquire,
        };
        let ttl = request.lease_length();
        let params = AcquireParams { ttl, mode: request.mode, names_permits: false, client: None, kind };

        let address = (request.command == Command::Wait).then(|| self.open_mailbox(server, request));
        let wait = address.map(|address| Wait { until: None, user: address.user });
        let owner = request.owner();
        let acquire = AcquireRequest { address, ..AcquireRequest::new(&[KEY], &owner, &params, wait) };

        let acquired = self.transact(server, |locks| locks.acquire_provisionally(&acquire));
        let Ok(Acquired::Provisional(completion, provisional)) = acquired else { return None };

        let reply = reply_for(request, &completion.outcome, ReplyKind::Granted).filter(|_| address.is_none());
        Some(Unconfirmed { provisional, completion: Some(completion), reply })
    }

    fn renew(&mut self, server: usize, request: Request) -> Option<Unconfirmed> {
        let reclaim = request.token.filter(|_| request.command == Command::Reclaim);
        let renewal = Renewal { ttl: request.lease_length(), client: None, reclaim, only_extends: false };
        let mut provisional = Provisional::default();

        let tokens = self.transact(server, |locks| {
            locks.renew_all(&[KEY], &request.owner(), renewal, Some(&mut provisional))
        });
        let reply = Reply { request, token: tokens.ok()?[0]?, kind: ReplyKind::Renewed };

        Some(Unconfirmed { provisional, completion: None, reply: Some(reply) })
    }

    fn open_mailbox(&mut self, server: usize, request: Request) -> Address {
        let now = self.group.now_at(server);
        let store = &mut self.group.servers[server].store;

        let mailbox = store.arbiter.open_mailbox(User::default(), None, now).unwrap();
        store.mailboxes.insert((request.client, request.generation), mailbox);

        Address { mailbox, request: RequestId(1), user: User::default() }
    }

    /// No mailbox expires here. That stands for a client that keeps reading, and loses the replies.
    fn read(&mut self, server: usize, request: Request) {
        let now = self.group.now_at(server);
        let Locks { arbiter, key, mailboxes, .. } = &mut self.group.servers[server].store;
        let Some(mailbox) = mailboxes.get(&(request.client, request.generation)) else { return };

        let read = arbiter.mailboxes_mut().begin_read(*mailbox, User::default(), 0, None, now).unwrap();
        let delivery = arbiter.deliver(read, now, key.leases()).unwrap();

        for item in delivery.outcomes {
            let kind = ReplyKind::GrantedInMailbox { left: item.lease };
            self.replies.extend(reply_for(request, &item.outcome, kind));
        }
    }
}

/// The reply for a grant, which is of the given kind, or for `HELD`.
fn reply_for(request: Request, outcome: &Outcome, kind: ReplyKind) -> Option<Reply> {
    match outcome {
        Outcome::Granted(grant) => Some(Reply { request, token: grant.fence, kind }),
        Outcome::Fault(Fault::AlreadyHeld(token)) => {
            Some(Reply { request, token: *token, kind: ReplyKind::Held })
        }
        _ => None,
    }
}

/// Steps: `step/mod.rs` and `drain.rs`.
impl Shell {
    /// Carries out what the quorums have decided, and does the deferred work, until nothing is left.
    pub(super) fn settle(&mut self) {
        loop {
            for decision in core::mem::take(&mut self.group.decisions) {
                self.carry_out(decision);
            }
            for server in 0..self.group.size() {
                self.drain(server);
            }

            if self.group.decisions.is_empty() {
                return;
            }
        }
    }

    fn drain(&mut self, server: usize) {
        if !self.group.servers[server].is_serving() {
            return;
        }

        let now = self.begin_step(server);
        let Server { quorum, store: Locks { arbiter, key, .. }, .. } = &mut self.group.servers[server];

        if !arbiter.queues().is_empty() && quorum.admit(now.at).is_err() {
            arbiter.dismiss_all(&FAILURE, now.at);
        }
        if arbiter.has_work(now.at) {
            arbiter.hand_off_due(key, now);
        }

        if !key.writes.is_empty() || arbiter.has_results() {
            self.end_step(server);
        }
    }

    fn transact<T>(&mut self, server: usize, request: impl FnOnce(&mut Transaction<'_, OneKey>) -> T) -> T {
        let now = self.begin_step(server);
        let Locks { arbiter, key, .. } = &mut self.group.servers[server].store;

        let mut transaction = arbiter.begin(key, now);
        let result = request(&mut transaction);
        transaction.end();

        result
    }

    /// Tells the arbiter about the quarantine, and reads the server's clocks.
    fn begin_step(&mut self, index: usize) -> Now {
        let server = &mut self.group.servers[index];
        server.store.arbiter.quarantine = server.quorum.quarantine_end();

        let wall = if self.has_wall_clocks { server.clock.wall(self.group.now) } else { 0 };
        Now { at: server.clock.monotonic(self.group.now), wall_micros: wall * 1_000 }
    }

    /// Replicates the step's writes, answers its waiters, and lets the quorum ask the replicas.
    fn end_step(&mut self, index: usize) {
        let server = &mut self.group.servers[index];
        let timing = server.clock.transfer_timing(self.group.now);

        for write in core::mem::take(&mut server.store.key.writes) {
            let is_left_out = write.event == Event::Resent && self.flaw == Some(Flaw::HeldWritesNothing);

            if !is_left_out {
                server.replicate(write.encode(timing));
            }
        }

        server.store.arbiter.report_late();
        for completion in server.store.arbiter.take_completions() {
            self.complete(index, completion);
        }

        self.group.work(index);
    }
}

/// Replies that wait: `unconfirmed.rs`.
impl Shell {
    /// Answers a waiter. A grant waits for the replicas first.
    fn complete(&mut self, server: usize, mut completion: Completion) {
        let now = self.group.now_at(server);
        let Server { quorum, store: Locks { arbiter, key, .. }, .. } = &mut self.group.servers[server];

        let Some(provisional) = arbiter.make_provisional(&mut completion, now, key.leases()) else {
            arbiter.post(completion, now);
            return;
        };
        let unconfirmed = Unconfirmed { provisional, completion: Some(completion), reply: None };

        self.hand_offs += 1;
        match quorum.admit(now) {
            Ok(()) => self.withhold(server, unconfirmed),
            Err(_) => self.fail(server, unconfirmed),
        }
    }

    fn withhold(&mut self, server: usize, unconfirmed: Unconfirmed) {
        let Server { quorum, store, .. } = &mut self.group.servers[server];
        let length = unconfirmed.provisional.length;

        quorum.withhold(store.keep(unconfirmed), &[KEY], length);
    }

    fn carry_out(&mut self, decision: Decision<Ticket>) {
        let Decision { server, confirmed, failed, is_in_quarantine } = decision;

        for ticket in confirmed {
            let unconfirmed = self.group.servers[server].store.take(ticket);

            self.reclaims += usize::from(is_in_quarantine && unconfirmed.completion.is_none());
            self.confirm(server, unconfirmed);
        }

        for ticket in failed.into_iter().rev() {
            let unconfirmed = self.group.servers[server].store.take(ticket);
            self.fail(server, unconfirmed);
        }
    }

    fn confirm(&mut self, server: usize, unconfirmed: Unconfirmed) {
        let now = self.group.now_at(server);
        let arbiter = &mut self.group.servers[server].store.arbiter;

        arbiter.confirm(unconfirmed.provisional);
        self.replies.extend(unconfirmed.reply);

        if let Some(completion) = unconfirmed.completion
            && let Some(for_blocked_client) = arbiter.post(completion, now)
        {
            arbiter.show_outcome(&for_blocked_client.outcome);
        }
    }

    fn fail(&mut self, server: usize, mut unconfirmed: Unconfirmed) {
        let now = self.group.now_at(server);
        let arbiter = &mut self.group.servers[server].store.arbiter;

        arbiter.fail(unconfirmed.provisional, unconfirmed.completion.as_mut(), FAILURE);

        if let Some(completion) = unconfirmed.completion {
            arbiter.post(completion, now);
        }
    }
}
