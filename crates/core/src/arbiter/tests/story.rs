//! Stories are scripted tests, in the text files of `crates/core/stories`. A line `== name` begins a story, and `#` a
//! comment. Each other line has one step, and after the arrow its expected result.
//!
//! ```text
//! A acquire k 100 wait 500    -> #1         the token; also reenter (x2 #1), renew, fence, downgrade
//! B acquire k 100 wait ever   -> waits
//! @50                                       the clock is at 50 now, and the deferred work runs
//! @100!                                     the clock is at 100 now, and no timer fires
//! A release k                 -> 0, B: #2   the reply, then the replies to waiters
//! look k                      -> B alone x1 #2 for 100
//! stream                      -> k A released, k B granted
//! log                         -> k A x1 expired after 100     what LOCK.LOG shows, newest first
//! ```
//!
//! The module's own tests (tests/module/stories.rs) play the stories without clock steps on real servers, too.
//!
//! The wall clock stands at 0, so tokens count from 1. The key `1:k` is in database 1. These are the other steps:
//!
//! ```text
//! break k, break k A, break k A 2     LOCK.BREAK, with an owner and its token
//! del k, set k, rename k l, flush     the server's commands
//! swap                                SWAPDB 0 1
//! move k                              the key's slot migrates to another node
//! mirror k                            a command has changed the key's native TTL
//! expire k 300, persist k             a client has done that; `max-ttl` is 1000
//! far k, near                         keys that begin with k are in another slot, until `near`
//! close 7                             the connection of session 7 closes
//! gone B, unblock B                   a waiter disconnects, or gets CLIENT UNBLOCK
//! untold B                            the reply to B's last hand-off could not be delivered
//! abdicate                            the server becomes a replica
//! count A k 9                         sets A's hold count
//! wall 7, saw 9                       sets the wall clock, or raises the token counter
//! queue 3, log 3, retire yes          sets max-waiters, the length of the log, or the setting `retire`
//! stats, bound, due                   shows the statistics, the number of bindings, or the next timer
//! ```

mod notation;
mod parse;

use super::memory::{Content, Memory, transact};
use crate::arbiter::{Arbiter, DeferredEvent, Prolongation, Transaction};
use crate::key::{Db, KeyBuf};
use crate::lock::{Holds, Lease};
use crate::log::BreakCause;
use crate::owner::Owner;
use crate::request::{AcquireKind, AcquireRequest, AcquireResult, Completion, Grant, Outcome, WaiterId};
use crate::time::shorthand::ms;
use crate::time::{Moment, Now, Span};
use parse::{Request, key, number};
use std::collections::BTreeMap;
use std::string::{String, ToString};
use std::vec::Vec;
use std::{format, vec};

/// Plays the steps of one story on a new server. Returns the result of each.
pub(super) fn play(steps: &[&str]) -> Vec<String> {
    let mut server = Server::new();

    steps.iter().map(|step| server.play(&step.split_whitespace().collect::<Vec<_>>()).join(", ")).collect()
}

struct Waiter {
    owner: String,
    keys: Vec<KeyBuf>,
}

struct HandOff {
    keys: Vec<KeyBuf>,
    grant: Grant,
}

/// Does the part of the module's shell.
struct Server {
    arbiter: Arbiter,
    memory: Memory,
    now: Now,
    waiters: BTreeMap<WaiterId, Waiter>,
    /// The last hand-off to each owner.
    hand_offs: BTreeMap<String, HandOff>,
}

impl Server {
    fn new() -> Self {
        Self {
            arbiter: Arbiter::new(1_000),
            memory: Memory::default(),
            now: Now { at: Moment::START, wall_micros: 0 },
            waiters: BTreeMap::new(),
            hand_offs: BTreeMap::new(),
        }
    }

    /// The results of a step: its own reply, and then the replies that waiters get after the deferred work has run.
    fn play(&mut self, step: &[&str]) -> Vec<String> {
        if let Some(results) = self.inspect(step) {
            return results;
        }

        let mut results = Vec::new();
        match *step {
            [time] if time.starts_with('@') => {
                self.now.at = Moment::from_millis(number(time.trim_matches(['@', '!'])));
                if time.ends_with('!') {
                    return results;
                }
            }
            ["log", max_len] => {
                self.arbiter.log.max_len = number(max_len);
                return results;
            }
            [owner, verb, keys, ref arguments @ ..] if owner.chars().all(char::is_uppercase) => {
                results.push(self.request(verb, &Request::new(owner, keys, arguments)));
            }
            ["break", name, ref holder @ ..] => results.push(self.break_lock(&key(name), holder)),
            _ => self.apply_event(step),
        }

        results.extend(self.run_deferred_work());
        results
    }

    /// Returns the replies to waiters.
    fn run_deferred_work(&mut self) -> Vec<String> {
        self.arbiter.hand_off_due(&mut self.memory, self.now);
        self.arbiter.report_late();

        self.arbiter.queues.audit();
        self.arbiter.bindings.audit();

        let mut replies = Vec::new();
        for Completion { waiter, outcome, .. } in self.arbiter.take_completions() {
            let Waiter { owner, keys } = self.waiters.remove(&waiter).expect("a wait ends only once");
            replies.push(format!("{owner}: {}", notation::outcome(&outcome)));

            if let Outcome::Granted(grant) = outcome {
                self.hand_offs.insert(owner, HandOff { keys, grant });
            }
        }

        replies
    }

    fn transact<T>(&mut self, request: impl FnOnce(&mut Transaction<'_, Memory>) -> T) -> T {
        transact(&mut self.arbiter, &mut self.memory, self.now, request)
    }
}

/// The lock commands. Each returns its reply.
impl Server {
    fn request(&mut self, verb: &str, request: &Request<'_>) -> String {
        let owner = request.owner.as_bytes();
        let keys = request.borrowed_keys();

        match verb {
            "acquire" => self.acquire(request, AcquireKind::Acquire),
            "reenter" => self.acquire(request, AcquireKind::Reenter { hold: request.hold() }),
            "renew" => {
                let tokens = self.transact(|step| step.renew_all(&keys, owner, request.renewal(), None));
                notation::token_reply(tokens.map(|tokens| tokens[0]))
            }
            "release" => match self.transact(|step| step.release(keys[0], owner, request.release_scope())) {
                Ok(Some(remaining_holds)) => remaining_holds.to_string(),
                Ok(None) => "null".into(),
                Err(fault) => notation::fault(&fault),
            },
            "fence" => {
                let token = parse::token(request.arguments[0]);
                notation::token_reply(self.transact(|step| step.raise(keys[0], owner, token)))
            }
            "downgrade" => notation::token_reply(self.transact(|step| step.downgrade(keys[0], owner))),
            _ => panic!("no such verb: {verb}"),
        }
    }

    fn acquire(&mut self, request: &Request<'_>, kind: AcquireKind) -> String {
        let keys = request.borrowed_keys();
        let params = request.acquire_params(kind);
        let holding = request.holding();
        let acquisition = AcquireRequest {
            holding: &holding,
            ..AcquireRequest::new(&keys, request.owner.as_bytes(), &params, request.wait(self.now.at))
        };

        match self.transact(|step| step.acquire(&acquisition)) {
            Ok(AcquireResult::Repeated) => "repeated".into(),
            Ok(AcquireResult::Granted(grant)) => notation::grant(grant),
            Ok(AcquireResult::Refused) => "null".into(),
            Ok(AcquireResult::Queued(id)) => {
                self.waiters.insert(id, Waiter { owner: request.owner.into(), keys: request.keys.clone() });
                "waits".into()
            }
            Err(fault) => notation::fault(&fault),
        }
    }

    /// `holder` is empty, an owner, or an owner and its token.
    fn break_lock(&mut self, key: &KeyBuf, holder: &[&str]) -> String {
        let owner = holder.first().map(|owner| owner.as_bytes());
        let token = holder.get(1).map(|token| parse::token(token));

        match self.transact(|step| step.revoke(key.as_key(), owner, token, None)) {
            Ok(count) => count.to_string(),
            Err(fault) => notation::fault(&fault),
        }
    }
}

/// The steps that have no reply.
impl Server {
    fn apply_event(&mut self, step: &[&str]) {
        match *step {
            ["del", name] => self.delete(key(name)),
            ["set", name] => self.overwrite(key(name)),
            ["rename", from, to] => self.rename(key(from), &key(to)),
            ["flush"] => self.flush(),
            ["swap"] => self.swap_databases(),
            ["move", name] => self.migrate(key(name)),
            ["mirror", name] => self.arbiter.defer(DeferredEvent::TtlChanged(key(name))),
            ["expire", name, length] => self.prolong(key(name), Some(ms(number(length)))),
            ["persist", name] => self.prolong(key(name), None),
            ["far", name] => self.memory.far = name.bytes().next(),
            ["near"] => self.memory.far = None,

            ["close", id] => self.arbiter.defer(DeferredEvent::Closed(parse::session(id))),
            ["gone", owner] => self.disconnect_waiter(owner),
            ["unblock", owner] => {
                self.arbiter.dismiss(self.waiter_id(owner), Outcome::Unblocked, self.now.at)
            }
            ["untold", owner] => self.report_undelivered(owner),
            ["abdicate"] => self.arbiter.step_down(&Outcome::Unblocked, self.now.at),

            ["count", owner, name, holds] => self.set_hold_count(owner, &key(name), parse::holds(holds)),
            ["wall", micros] => self.now.wall_micros = number(micros),
            ["saw", token] => self.arbiter.counter.raise(parse::token(token)),
            ["queue", max_waiters] => self.arbiter.max_waiters = number(max_waiters),
            ["retire", value] => self.arbiter.set_retired(value == "yes"),

            _ => panic!("no such step: {step:?}"),
        }
    }

    fn delete(&mut self, key: KeyBuf) {
        if let Some(lock) = self.memory.lock(key.as_key()) {
            self.arbiter.removed(self.now.at, key.as_key(), lock, BreakCause::Deletion);
        }

        self.memory.delete(key.as_key());
        self.arbiter.defer(DeferredEvent::Key(key));
    }

    fn overwrite(&mut self, key: KeyBuf) {
        self.memory.overwrite(key.as_key());
        self.arbiter.defer(DeferredEvent::Name(key.name));
    }

    fn rename(&mut self, from: KeyBuf, to: &KeyBuf) {
        self.memory.rename(from.as_key(), to.as_key());
        self.arbiter.defer(DeferredEvent::Departed(from.clone()));
        self.arbiter.defer(DeferredEvent::Key(from));
        self.arbiter.defer(self.memory.arrived(to.as_key()));
    }

    /// A story's lengths include the millisecond that the core adds to what a client asks for.
    fn prolong(&mut self, key: KeyBuf, length: Option<Span>) {
        let end = length.map(|length| self.now.at.plus(length - ms(1)));
        let prolongation = Prolongation::new(self.now.at, end, ms(999)).unwrap();

        self.arbiter.defer(DeferredEvent::Prolonged(key, prolongation));
    }

    fn flush(&mut self) {
        self.memory.slots.clear();
        self.arbiter.defer(DeferredEvent::Database(None));
    }

    fn swap_databases(&mut self) {
        self.memory.swap(Db(0), Db(1));
        self.arbiter.swapped(Db(0), Db(1));
    }

    fn migrate(&mut self, key: KeyBuf) {
        self.memory.slots.insert(key.clone(), Content::Elsewhere);
        self.arbiter.defer(DeferredEvent::Key(key));
    }

    fn disconnect_waiter(&mut self, owner: &str) {
        let id = self.waiter_id(owner);

        self.arbiter.forget(id, self.now.at);
        self.waiters.remove(&id);
    }

    fn report_undelivered(&mut self, owner: &str) {
        let HandOff { keys, grant } = self.hand_offs.remove(owner).expect("this owner has had a hand-off");
        let owner = Owner::new(owner.as_bytes()).unwrap();

        self.arbiter.defer(DeferredEvent::Undelivered { keys, owner, grant });
    }

    /// Lets a story reach the highest hold count without as many requests.
    fn set_hold_count(&mut self, owner: &str, key: &KeyBuf, holds: Holds) {
        let Some(Content::Lock(lock)) = self.memory.slots.get_mut(key) else { panic!("no lock") };
        let lease = lock.get(owner.as_bytes()).expect("this owner holds the lock");

        lock.set(owner.as_bytes(), Lease { holds, ..lease });
    }

    fn waiter_id(&self, owner: &str) -> WaiterId {
        let (id, _) =
            self.waiters.iter().find(|(_, waiter)| waiter.owner == owner).expect("this owner waits");
        *id
    }
}

/// The steps that show the state. They run no deferred work, so that a story can show what is still pending.
impl Server {
    /// Returns `None` if the step is of another kind.
    fn inspect(&mut self, step: &[&str]) -> Option<Vec<String>> {
        Some(match *step {
            ["look", name] => vec![self.describe_key(&key(name))],
            ["stream"] => core::mem::take(&mut self.memory.records).iter().map(notation::record).collect(),
            ["log"] => self.arbiter.log.iter().map(notation::log_entry).collect(),
            ["stats"] => vec![format!("{:?}", self.arbiter.stats)],
            ["bound"] => vec![self.arbiter.bindings().to_string()],
            ["due"] => {
                vec![
                    self.arbiter
                        .queues()
                        .next_due()
                        .map_or("never".into(), |due| due.as_millis().to_string()),
                ]
            }
            _ => return None,
        })
    }

    /// Describes the holders of a key, and then its waiters.
    fn describe_key(&self, key: &KeyBuf) -> String {
        let content = match self.memory.slots.get(key) {
            None => "free".into(),
            Some(Content::Other) => "data".into(),
            Some(Content::Foreign) => "foreign".into(),
            Some(Content::Elsewhere) => "elsewhere".into(),
            Some(Content::Lock(lock)) => {
                let holders = lock.iter().map(|(owner, lease)| self.describe_holder(key, owner, &lease));
                holders.collect::<Vec<_>>().join(" + ")
            }
        };

        let waiters = self.arbiter.queues().waiters(key.as_key());
        let mut parts = vec![content];
        parts.extend(waiters.map(|(_, waiter)| format!("{:?}", waiter.owner)));
        parts.join(" | ")
    }

    fn describe_holder(&self, key: &KeyBuf, owner: &Owner, lease: &Lease) -> String {
        let mode = notation::mode(lease.mode);
        let token = notation::token(lease.fence);
        let ttl = lease.deadline.since(self.now.at).as_millis();
        let bound = self.arbiter.binding(key.as_key(), owner.as_bytes(), lease).map_or("", |_| " bound");

        format!("{owner:?} {mode} x{} {token} for {ttl}{bound}", lease.holds.get())
    }
}
