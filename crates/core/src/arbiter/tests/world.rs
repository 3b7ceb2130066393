//! Takes an arbiter, its replica and the model through the same steps, and compares them after each step.
//!
//! This file applies the steps, and compares the replies. `world/checks.rs` compares the state that they leave.

mod checks;
mod shape;

use super::convert::{
    acquire_params, count_reply, error_of, fence_reply, key, key_buf, key_name, kind_of, owner_name,
    release_scope, session_client,
};
use super::memory::{Memory, transact};
use super::model::{Error, Model, Reply};
use super::op::{Op, Request, Scope, Token};
use crate::arbiter::{Arbiter, DeferredEvent, Transaction};
use crate::fence::{Counter, Fence};
use crate::key::{Db, Key};
use crate::owner::Owner;
use crate::request::{
    AcquireRequest, AcquireResult, Completion, Fault, Grant, Outcome, Renewal, User, Wait, WaiterId,
};
use crate::time::{Moment, Now, Span, Ttl};
use std::collections::BTreeMap;
use std::vec::Vec;

/// How many of the latest hand-offs [`Op::Undelivered`] can choose from.
const KEPT_HAND_OFFS: usize = 4;

/// A factor for the number of test cases: 1, or the value of `REDISLOCK_DEPTH`.
pub(super) fn depth() -> u32 {
    std::env::var("REDISLOCK_DEPTH").ok().and_then(|depth| depth.parse().ok()).unwrap_or(1)
}

/// A hand-off, as the module would remember it to undo it.
#[derive(Clone, Debug)]
struct HandOff {
    keys: Vec<u8>,
    owner: u8,
    grant: Grant,
    /// The model's number for the grant.
    grant_number: usize,
}

#[cfg_attr(test, derive(Clone))]
pub(super) struct World {
    pub(super) arbiter: Arbiter,
    pub(super) model: Model,
    pub(super) memory: Memory,
    replica: Arbiter,
    replica_memory: Memory,
    /// The model's id for each of the arbiter's waiters.
    waiters: BTreeMap<WaiterId, usize>,
    /// The request of each waiter, by the model's id.
    queued_requests: BTreeMap<usize, Request>,
    hand_offs: Vec<HandOff>,
    /// The completions of the arbiter that the model has not produced yet.
    unmatched: Vec<Completion>,
    /// The highest token in the replication stream so far.
    highest_replicated: Fence,
    /// Whether a request reaches the keys of its own slot only, as on a node of a cluster. Each name is a slot.
    pub(super) clustered: bool,
}

impl World {
    pub(super) fn new(max_waiters: usize) -> Self {
        let mut arbiter = Arbiter::new(max_waiters);
        // The exhaustive search copies a world for each of its steps, and a log would make that slow.
        arbiter.log.max_len = 0;

        Self {
            arbiter,
            model: Model::new(max_waiters),
            memory: Memory::default(),
            replica: Arbiter::new(0),
            replica_memory: Memory::default(),
            waiters: BTreeMap::new(),
            queued_requests: BTreeMap::new(),
            hand_offs: Vec::new(),
            unmatched: Vec::new(),
            highest_replicated: Fence::default(),
            clustered: false,
        }
    }

    /// Applies one step to the arbiter and the model, and compares them. A step that only lets time pass is not
    /// compared.
    pub(super) fn step(&mut self, op: &Op) {
        if let Op::Pass { millis } = op {
            self.model.now += millis;
            return;
        }

        if runs_after_due_work(op) {
            self.model.catch_up();
        }

        self.memory.far = if self.clustered { name_in_other_slot(op) } else { None };
        self.apply(op);
        self.memory.far = None;

        self.model.catch_up();
        self.run_deferred_work();

        assert_eq!(self.unmatched, [], "the arbiter has ended a wait, and the model has not");
        assert_eq!(self.model.completions, [], "the model has ended a wait, and the arbiter has not");
        self.replicate();
        self.compare_state();
        self.check_invariants();
    }

    fn apply(&mut self, op: &Op) {
        match *op {
            Op::Acquire(ref request) => self.acquire(request),
            Op::Renew { owner, key, ttl, session, only_extends } => {
                self.renew(owner, key, ttl, session, only_extends);
            }
            Op::Release { owner, key, part } => self.release(owner, key, part),
            Op::Raise { owner, key, token } => self.raise(owner, key, token),
            Op::Downgrade { owner, key } => self.downgrade(owner, key),
            Op::Break { key, owner } => self.break_lock(owner, key),

            Op::Delete { key } => self.delete(key),
            Op::Overwrite { key } => self.overwrite(key),
            Op::Rename { from, to } => self.rename(from, to),
            Op::SwapDatabases => self.swap_databases(),

            Op::Close { session } => self.close_session(session),
            Op::Forget { nth } => self.forget_waiter(nth),
            Op::Dismiss { nth } => self.dismiss_waiter(nth),
            Op::Undelivered { nth } => self.undo_hand_off(nth),

            Op::Drain | Op::Pass { .. } => {}
        }
    }

    fn now(&self) -> Now {
        // The wall clock is slow, so that some tokens come from it, and others from the counter.
        Now { at: Moment::from_millis(self.model.now), wall_micros: 1_000 + self.model.now / 8 }
    }

    fn transact<T>(&mut self, request: impl FnOnce(&mut Transaction<'_, Memory>) -> T) -> T {
        let now = self.now();
        transact(&mut self.arbiter, &mut self.memory, now, request)
    }

    /// Runs the hand-offs and timeouts that are due, in the arbiter and the model.
    fn run_deferred_work(&mut self) {
        let now = self.now();

        self.arbiter.hand_off_due(&mut self.memory, now);
        self.model.finish_millisecond();
        self.match_completions();
    }
}

/// The lock commands.
///
/// A request may first run hand-offs that are due. If its reply can have a token, the model needs the tokens of those,
/// so it calls `match_completions` before it asks the model. `release` and `break_lock` reply only with a count.
impl World {
    fn acquire(&mut self, request: &Request) {
        let name = owner_name(request.owner);
        let keys: Vec<Key<'_>> = request.keys.iter().copied().map(key).collect();
        let params = acquire_params(request);
        let now = self.now().at;
        let wait = request
            .wait
            .map(|wait| Wait { until: wait.map(|wait| now.plus(Span::from_millis(wait))), user: User(0) });

        let actual = self.transact(|step| step.acquire(&AcquireRequest::new(&keys, &name, &params, wait)));
        self.match_completions();

        let expected = match self.model.ask(request) {
            Reply::Error(Error::Unsure) => self.accept_queued_or_deadlock(&actual),
            reply => reply,
        };
        self.compare_acquisition(request, &actual, &expected);
    }

    /// If the model can't tell whether its newest wait closes a cycle, it follows the arbiter.
    fn accept_queued_or_deadlock(&mut self, actual: &Result<AcquireResult, Fault>) -> Reply {
        let newest = self.model.queue.iter().map(|waiting| waiting.id).max().unwrap();
        if matches!(actual, Ok(AcquireResult::Queued(_))) {
            return Reply::Queued(newest);
        }

        self.model.queue.retain(|waiting| waiting.id != newest);
        Reply::Error(Error::Deadlock)
    }

    fn compare_acquisition(
        &mut self,
        request: &Request,
        actual: &Result<AcquireResult, Fault>,
        expected: &Reply,
    ) {
        match (actual, expected) {
            (Ok(AcquireResult::Refused), Reply::Refused) => {}
            (Ok(AcquireResult::Granted(grant)), Reply::Granted { .. }) => self.match_grant(grant, expected),

            (Ok(AcquireResult::Queued(waiter)), Reply::Queued(id)) => {
                self.waiters.insert(*waiter, *id);
                self.queued_requests.insert(*id, request.clone());
            }

            // The cycle goes through another slot, so the deferred work reports it in the same event-loop iteration.
            (Ok(AcquireResult::Queued(waiter)), Reply::Error(Error::Deadlock)) if self.clustered => {
                let id = self.model.new_id();
                self.waiters.insert(*waiter, id);
                self.model.completions.push((id, Reply::Error(Error::Deadlock)));
            }

            (Err(fault), Reply::Error(error)) => {
                assert_eq!(error_of(fault), *error);

                if let Fault::Deadlock(cycle) = fault {
                    self.check_cycle(request, cycle);
                }
            }

            _ => panic!("the arbiter replies {actual:?}, the model {expected:?}"),
        }
    }

    fn renew(&mut self, owner: u8, key_number: u8, ttl: u64, session: Option<u8>, only_extends: bool) {
        let client = session.map(session_client);
        let renewal =
            Renewal { ttl: Ttl::new(Span::from_millis(ttl)).unwrap(), client, reclaim: None, only_extends };

        let actual =
            self.transact(|step| step.renew_all(&[key(key_number)], &owner_name(owner), renewal, None));
        self.match_completions();
        let expected = self.model.renew(key_number, owner, ttl, session, only_extends);

        assert_eq!(fence_reply(actual.map(|tokens| tokens[0])), expected, "renew");
    }

    fn release(&mut self, owner: u8, key_number: u8, scope: Scope) {
        let actual =
            self.transact(|step| step.release(key(key_number), &owner_name(owner), release_scope(scope)));
        let expected = self.model.release(key_number, owner, scope);

        assert_eq!(count_reply(actual), expected, "release");
    }

    fn raise(&mut self, owner: u8, key_number: u8, token: Token) {
        // The token is relative to the counter, so the hand-offs that are due in any slot must have taken theirs.
        let other_slot = self.memory.far.take();
        self.run_deferred_work();
        self.memory.far = other_slot;

        let counter = self.arbiter.counter.last().get();
        let fence = match token {
            Token::Above(distance) => counter + distance,
            Token::Below(distance) => counter.saturating_sub(distance),
            Token::TooFar => self.now().wall_micros + Counter::LEAP_MAX + 1 + counter,
        };

        let actual =
            self.transact(|step| step.raise(key(key_number), &owner_name(owner), Fence::new(fence).unwrap()));
        let expected = self.model.raise(key_number, owner, fence, token == Token::TooFar);

        assert_eq!(fence_reply(actual), expected, "raise");
        assert!(self.arbiter.counter.last().get() >= counter);
    }

    fn downgrade(&mut self, owner: u8, key_number: u8) {
        let actual = self.transact(|step| step.downgrade(key(key_number), &owner_name(owner)));
        self.match_completions();
        let expected = self.model.downgrade(key_number, owner);

        assert_eq!(fence_reply(actual), expected, "downgrade");
    }

    fn break_lock(&mut self, owner: Option<u8>, key_number: u8) {
        let name = owner.map(owner_name);
        let name = name.as_ref().map(|name| &name[..]);

        let actual = self.transact(|step| step.revoke(key(key_number), name, None, None));
        let expected = self.model.break_lock(key_number, owner);

        assert_eq!(count_reply(actual.map(|count| Some(count as u32))), expected, "break");
    }
}

/// The server's own commands, which the arbiter only learns of by events.
impl World {
    fn delete(&mut self, key_number: u8) {
        self.on_both_servers(|memory| memory.delete(key(key_number)));
        self.arbiter.defer(DeferredEvent::Key(key_buf(key_number)));
        self.model.delete(key_number);
    }

    fn overwrite(&mut self, key_number: u8) {
        self.on_both_servers(|memory| memory.overwrite(key(key_number)));
        // For this event, the server reports the key's name without its database.
        self.arbiter.defer(DeferredEvent::Name(key_name(key_number).into()));
        self.model.overwrite(key_number);
    }

    fn rename(&mut self, from: u8, to: u8) {
        if from == to || !self.memory.slots.contains_key(&key_buf(from)) {
            return;
        }

        self.on_both_servers(|memory| _ = memory.rename(key(from), key(to)));
        self.arbiter.defer(DeferredEvent::Key(key_buf(from)));
        self.arbiter.defer(self.memory.arrived(key(to)));
        self.model.rename(from, to);
    }

    fn swap_databases(&mut self) {
        self.on_both_servers(|memory| memory.swap(Db(0), Db(1)));
        self.arbiter.swapped(Db(0), Db(1));
        self.model.swap();
    }

    /// Applies a command to the keys of the primary and its replica. The replica gets all earlier records first.
    fn on_both_servers(&mut self, command: impl Fn(&mut Memory)) {
        self.replicate();

        command(&mut self.memory);
        command(&mut self.replica_memory);
    }
}

/// Events of connections.
impl World {
    fn close_session(&mut self, session: u8) {
        while let Some(nth) =
            self.model.queue.iter().position(|waiting| waiting.request.session == Some(session))
        {
            self.forget_waiter(nth);
        }

        self.arbiter.defer(DeferredEvent::Closed(session_client(session)));
        self.model.close(session);
    }

    fn forget_waiter(&mut self, nth: usize) {
        let Some(id) = self.model.leave(nth) else { return };
        let waiter = self.arbiter_waiter(id);
        let now = self.now().at;

        assert!(self.arbiter.forget(waiter, now), "a waiter was not found");
        assert!(!self.arbiter.forget(waiter, now), "a waiter was found after its removal");
        self.waiters.remove(&waiter);
    }

    fn dismiss_waiter(&mut self, nth: usize) {
        let Some(id) = self.model.leave(nth) else { return };
        let waiter = self.arbiter_waiter(id);
        let now = self.now().at;

        // The second call must not produce a second completion.
        self.arbiter.dismiss(waiter, Outcome::Refused, now);
        self.arbiter.dismiss(waiter, Outcome::Refused, now);
        self.model.completions.push((id, Reply::Refused));
    }

    fn undo_hand_off(&mut self, nth: usize) {
        let Some(index) = nth.checked_rem(self.hand_offs.len()) else { return };
        let HandOff { keys, owner, grant, grant_number } = self.hand_offs.remove(index);

        self.arbiter.defer(DeferredEvent::Undelivered {
            keys: keys.iter().copied().map(key_buf).collect(),
            owner: Owner::new(&owner_name(owner)).unwrap(),
            grant,
        });

        // A grant that another reply may have shown must stay.
        if self.model.unshown.remove(&grant_number) {
            self.model.undo_grant(&keys, owner, grant.fence.get(), grant.upgraded.map(kind_of));
        }
    }

    fn arbiter_waiter(&self, model_id: usize) -> WaiterId {
        self.waiters.iter().find_map(|(waiter, id)| (*id == model_id).then_some(*waiter)).unwrap()
    }
}

/// The ends of waits.
impl World {
    /// Compares each of the arbiter's completions with the model's. One that the model has not reached yet is kept.
    fn match_completions(&mut self) {
        self.unmatched.extend(self.arbiter.take_completions());

        for completion in core::mem::take(&mut self.unmatched) {
            let waiter = completion.waiter;
            let id =
                *self.waiters.get(&waiter).unwrap_or_else(|| panic!("a second completion of {waiter:?}"));

            let Some(index) = self.model.completions.iter().position(|(other, _)| *other == id) else {
                self.unmatched.push(completion);
                continue;
            };

            let (_, expected) = self.model.completions.remove(index);
            self.waiters.remove(&waiter);
            self.compare_completion(id, &completion.outcome, &expected);
        }
    }

    fn compare_completion(&mut self, id: usize, actual: &Outcome, expected: &Reply) {
        match (actual, expected) {
            (Outcome::Granted(grant), Reply::Granted { grant: grant_number, .. }) => {
                self.match_grant(grant, expected);
                self.remember_hand_off(id, *grant, *grant_number);
            }
            (Outcome::Refused, Reply::Refused) | (Outcome::Replaced, Reply::Replaced) => {}
            (Outcome::Fault(fault), Reply::Error(error)) => assert_eq!(error_of(fault), *error),
            _ => panic!("the arbiter ends a wait with {actual:?}, the model with {expected:?}"),
        }
    }

    /// Compares a grant, and gives its token to the model, which does not predict tokens.
    fn match_grant(&mut self, actual: &Grant, expected: &Reply) {
        let Reply::Granted { grant: grant_number, holds, upgraded } = *expected else {
            panic!("no grant: {expected:?}")
        };

        assert_eq!(actual.holds.get(), holds);
        assert_eq!(actual.upgraded.map(kind_of), upgraded);
        self.model.reveal(grant_number, actual.fence.get());
    }

    fn remember_hand_off(&mut self, id: usize, grant: Grant, grant_number: usize) {
        let Request { owner, keys, .. } = self.queued_requests[&id].clone();

        self.hand_offs.push(HandOff { keys, owner, grant, grant_number });
        self.hand_offs.drain(..self.hand_offs.len().saturating_sub(KEPT_HAND_OFFS));
    }
}

/// The arbiter does its due work before a request. The server's own commands and events can come before that work.
fn runs_after_due_work(op: &Op) -> bool {
    keys_of_request(op).is_some() || matches!(op, Op::Undelivered { .. })
}

/// The name of the key that a request can't reach in a cluster. Only requests for one key have such a limit here.
fn name_in_other_slot(op: &Op) -> Option<u8> {
    let [key_number] = *keys_of_request(op)? else { return None };

    Some(if key_name(key_number) == b"a" { b'b' } else { b'a' })
}

/// The keys of a lock command, or `None` for any other step.
fn keys_of_request(op: &Op) -> Option<&[u8]> {
    match op {
        Op::Acquire(request) => Some(&request.keys),
        Op::Renew { key, .. }
        | Op::Release { key, .. }
        | Op::Raise { key, .. }
        | Op::Downgrade { key, .. }
        | Op::Break { key, .. } => Some(core::slice::from_ref(key)),
        _ => None,
    }
}
