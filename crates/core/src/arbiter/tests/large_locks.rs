//! Locks with thousands of holders or waiters: the work for one of them does not touch the others.

use super::memory::{Memory, transact};
use crate::arbiter::Arbiter;
use crate::key::{Db, Key};
use crate::lock::{Limit, Mode};
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, AcquireResult, Completion, Fault, Outcome, ReleaseScope,
    User, Wait, WaiterId,
};
use crate::time::shorthand::ms;
use crate::time::{Moment, Now, Span, Ttl};
use std::format;
use std::string::String;
use std::time::{Duration, Instant};
use std::vec::Vec;

const KEY: Key<'static> = Key { db: Db(0), name: b"k" };
const TTL: Span = Span::from_secs(1_000);

struct Server {
    arbiter: Arbiter,
    memory: Memory,
    now: Now,
}

impl Server {
    fn new() -> Self {
        let now = Now { at: Moment::START, wall_micros: 0 };
        Self { arbiter: Arbiter::new(100_000), memory: Memory::default(), now }
    }

    fn ask(
        &mut self,
        owner: &str,
        mode: Mode,
        kind: AcquireKind,
        wait: bool,
    ) -> Result<AcquireResult, Fault> {
        let params =
            AcquireParams { ttl: Ttl::new(TTL).unwrap(), mode, names_permits: false, client: None, kind };
        let wait = wait.then_some(Wait { until: None, user: User(0) });
        transact(&mut self.arbiter, &mut self.memory, self.now, |step| {
            step.acquire(&AcquireRequest::new(&[KEY], owner.as_bytes(), &params, wait))
        })
    }

    fn release(&mut self, owner: &str) -> Option<u32> {
        transact(&mut self.arbiter, &mut self.memory, self.now, |step| {
            step.release(KEY, owner.as_bytes(), ReleaseScope::One)
        })
        .unwrap()
    }

    /// Runs the deferred searches to their end. Returns the waits that they refuse.
    fn deferred_victims(&mut self) -> Vec<WaiterId> {
        while let Some(due) = self.arbiter.deadlocks.due() {
            self.now.at = self.now.at.max(due);
            self.arbiter.hand_off_due(&mut self.memory, self.now);
        }

        let completions = self.arbiter.take_completions().into_iter();
        let victims =
            completions.filter(|completion| matches!(completion.outcome, Outcome::Fault(Fault::Deadlock(_))));
        victims.map(|completion| completion.waiter).collect()
    }

    /// What one step costs: how often a key was looked up, and how many records went out.
    fn cost(&mut self, step: impl FnOnce(&mut Self)) -> (usize, usize) {
        let (finds, told) = (self.memory.opens, self.memory.records.len());
        step(self);
        (self.memory.opens - finds, self.memory.records.len() - told)
    }
}

fn name(number: usize) -> String {
    format!("owner-{number:05}")
}

fn semaphore(holders: usize) -> Server {
    let mut server = Server::new();
    let mode = Mode::Shared(Limit::new(20_000).unwrap());

    for number in 0..holders {
        server.now.at = server.now.at.plus(ms(1));
        assert!(matches!(
            server.ask(&name(number), mode, AcquireKind::Acquire, false),
            Ok(AcquireResult::Granted(_))
        ));
    }

    server
}

/// Grants, renews, re-enters and releases among many holders. Returns the cost of each, and the time of the quickest
/// round, which is the least affected by a busy machine.
fn work(holders: usize) -> (Vec<(usize, usize)>, Duration) {
    let mut server = semaphore(holders);
    let mode = Mode::Shared(Limit::NONE);
    let middle = name(holders / 2);
    let mut costs = Vec::new();
    let mut quickest = Duration::MAX;

    for round in 0..250 {
        let start = Instant::now();
        let steps: [&mut dyn FnMut(&mut Server); 5] = [
            &mut |server| {
                assert!(matches!(
                    server.ask("new", mode, AcquireKind::Acquire, false),
                    Ok(AcquireResult::Granted(_))
                ));
            },
            &mut |server| {
                let ttl = Ttl::new(TTL + ms(round)).unwrap();
                let renewed = transact(&mut server.arbiter, &mut server.memory, server.now, |step| {
                    step.renew(KEY, middle.as_bytes(), ttl, None)
                });
                assert!(renewed.unwrap().is_some());
            },
            &mut |server| {
                let nested = server.ask(&middle, mode, AcquireKind::Reenter { hold: None }, false);
                assert!(matches!(nested, Ok(AcquireResult::Granted(_))));
            },
            &mut |server| assert_eq!(server.release(&middle), Some(1)),
            &mut |server| assert_eq!(server.release("new"), Some(0)),
        ];
        costs.clear();

        for step in steps {
            costs.push(server.cost(step));
        }

        quickest = quickest.min(start.elapsed());
    }
    (costs, quickest)
}

#[test]
fn a_semaphore_of_ten_thousand_works_like_one_of_ten() {
    let (few, short) = work(10);
    let (many, long) = work(10_000);
    assert_eq!(few, many);
    assert!(
        many.iter().all(|(finds, told)| *finds <= 6 && *told == 1),
        "only its own record travels: {many:?}"
    );
    // A step that walked over all holders would take hundreds of times as long.
    assert!(long < short * 30, "{short:?} among ten, {long:?} among ten thousand");
}

#[test]
fn ten_thousand_holders_end_one_by_one() {
    let mut server = semaphore(10_000);
    assert!(matches!(
        server.ask("writer", Mode::Exclusive, AcquireKind::Acquire, true),
        Ok(AcquireResult::Queued(_))
    ));

    for _ in 0..100 {
        server.now.at = server.arbiter.queues().next_due().unwrap();
        let now = server.now;
        let (_, told) = server.cost(|server| server.arbiter.hand_off_due(&mut server.memory, now));
        assert_eq!(told, 1);
    }

    server.now.at = server.now.at.plus(TTL);

    while server.arbiter.has_work(server.now.at) {
        server.arbiter.hand_off_due(&mut server.memory, server.now);
    }

    let effects = server.arbiter.take_completions();
    assert!(matches!(effects[..], [Completion { outcome: Outcome::Granted(_), .. }]));
    assert_eq!(server.memory.lock(KEY).unwrap().len(), 1);
}

#[test]
fn a_second_upgrader_is_found_among_any_number_of_holders() {
    let mut server = semaphore(20_000);
    let upgrade = AcquireKind::Reenter { hold: None };
    assert!(matches!(server.ask(&name(7), Mode::Exclusive, upgrade, true), Ok(AcquireResult::Queued(_))));

    for number in 20_000..30_000 {
        assert!(matches!(
            server.ask(&name(number), Mode::Exclusive, upgrade, true),
            Ok(AcquireResult::Queued(_))
        ));
    }

    let second = server.ask(&name(8), Mode::Exclusive, upgrade, true);
    let Err(Fault::Deadlock(cycle)) = second else { panic!("{second:?}") };
    assert_eq!(cycle.len(), 2);
}

/// A lock with so many waiters behind it, and what a release then costs.
fn hand_off(waiters: usize) -> (usize, usize) {
    let mut server = Server::new();
    assert!(matches!(
        server.ask("holder", Mode::Exclusive, AcquireKind::Acquire, false),
        Ok(AcquireResult::Granted(_))
    ));

    for number in 0..waiters {
        let (opens, _) = server.cost(|server| {
            let asked = server.ask(&name(number), Mode::Exclusive, AcquireKind::Acquire, true);
            assert!(matches!(asked, Ok(AcquireResult::Queued(_))));
        });

        assert!(opens <= 8, "to queue behind {number} opens {opens} keys");
    }

    let cost = server.cost(|server| assert_eq!(server.release("holder"), Some(0)));
    assert_eq!(server.arbiter.take_completions().len(), 1);
    server.arbiter.queues.audit();
    cost
}

#[test]
fn a_release_costs_the_same_behind_ten_waiters_or_ten_thousand() {
    assert_eq!(hand_off(10), hand_off(10_000));
}

#[test]
fn waiters_leave_from_anywhere_in_a_long_queue() {
    let mut server = Server::new();
    assert!(matches!(
        server.ask("holder", Mode::Exclusive, AcquireKind::Acquire, false),
        Ok(AcquireResult::Granted(_))
    ));
    let mut ids = Vec::new();

    for number in 0..10_000 {
        let Ok(AcquireResult::Queued(id)) =
            server.ask(&name(number), Mode::Exclusive, AcquireKind::Acquire, true)
        else {
            panic!("not queued");
        };

        ids.push(id);
    }

    for id in ids.iter().skip(1).step_by(2).rev() {
        assert!(server.arbiter.forget(*id, server.now.at));
        assert!(server.arbiter.queues().get(*id).is_none());
    }

    server.arbiter.queues.audit();
    let left: Vec<_> = server.arbiter.queues().waiters(KEY).map(|(id, _)| id).collect();
    assert_eq!(left, ids.iter().copied().step_by(2).collect::<Vec<_>>());
}

/// Queues thousands, behind one who waits for one key or for two. The time of the quickest of the last ones.
fn queue_behind(keys: &[Key<'_>]) -> Duration {
    let mut server = Server::new();
    let ttl = Ttl::new(TTL).unwrap();
    let params = AcquireParams {
        ttl,
        mode: Mode::Exclusive,
        names_permits: false,
        client: None,
        kind: AcquireKind::Acquire,
    };
    let held = transact(&mut server.arbiter, &mut server.memory, server.now, |step| {
        step.acquire(&AcquireRequest::new(keys, b"holder", &params, None))
    });

    assert!(matches!(held, Ok(AcquireResult::Granted(_))));
    let wait = Some(Wait { until: None, user: User(0) });
    let queued = transact(&mut server.arbiter, &mut server.memory, server.now, |step| {
        step.acquire(&AcquireRequest::new(keys, b"first", &params, wait))
    });

    assert!(matches!(queued, Ok(AcquireResult::Queued(_))));
    let mut quickest = Duration::MAX;

    for number in 0..5_000 {
        let start = Instant::now();
        let asked = server.ask(&name(number), Mode::Exclusive, AcquireKind::Acquire, true);
        assert!(matches!(asked, Ok(AcquireResult::Queued(_))));
        if number >= 4_900 {
            quickest = quickest.min(start.elapsed());
        }
    }

    quickest
}

/// A search that walked the queue for each request would take at least a hundred times as long.
#[test]
fn to_queue_behind_thousands_costs_no_more_when_one_of_them_waits_for_several_keys() {
    let plain = queue_behind(&[KEY]);
    let waiting_elsewhere = queue_behind(&[KEY, Key { db: Db(0), name: b"far" }]);
    assert!(
        waiting_elsewhere < plain * 30,
        "{plain:?} behind one for one key, {waiting_elsewhere:?} behind one for two"
    );
}

/// Workers that queue for [`KEY`], whose holder waits for a third lock. There is no deadlock.
struct Workers {
    server: Server,
}

impl Workers {
    fn new() -> Self {
        let mut workers = Self { server: Server::new() };
        workers.request("last", &["third"], Mode::Exclusive);
        workers.request("holder", &["k"], Mode::Exclusive);
        workers.request("holder", &["third"], Mode::Exclusive);
        workers
    }

    /// Takes these keys, or waits for them. Returns how often that touched a key, or asked for one in vain.
    fn request(&mut self, owner: &str, names: &[&str], mode: Mode) -> usize {
        let Server { arbiter, memory, now } = &mut self.server;
        let keys: Vec<_> = names.iter().map(|name| Key { db: Db(0), name: name.as_bytes() }).collect();
        let params = AcquireParams {
            ttl: Ttl::new(TTL).unwrap(),
            mode,
            names_permits: false,
            client: None,
            kind: AcquireKind::Acquire,
        };
        let wait = Some(Wait { until: None, user: User(0) });

        let before = memory.opens + memory.asks.get();
        transact(arbiter, memory, *now, |step| {
            step.acquire(&AcquireRequest::new(&keys, owner.as_bytes(), &params, wait))
        })
        .unwrap();
        memory.opens + memory.asks.get() - before
    }

    /// Gives each worker a shared hold on a key that a writer waits for.
    fn with_permits(count: usize) -> Self {
        let mut workers = Self::new();

        for number in 0..count {
            workers.request(&name(number), &["tickets"], Mode::Shared(Limit::NONE));
        }

        workers.request("writer", &["tickets"], Mode::Exclusive);
        workers
    }
}

#[test]
fn the_search_costs_the_same_behind_many_waiters_for_several_keys() {
    let last_cost = |count: usize| {
        let mut workers = Workers::with_permits(count);
        let costs =
            (0..count).map(|number| workers.request(&name(number), &["k", &name(number)], Mode::Exclusive));
        costs.fold(0, |_, cost| cost)
    };

    assert_eq!(last_cost(100), last_cost(1_000));
}

#[test]
fn the_search_costs_the_same_beside_many_shared_locks_with_waiters() {
    let last_cost = |count: usize| {
        let mut workers = Workers::new();

        for number in 0..count {
            let key = format!("shared-{number}");
            workers.request("reader", &[&key], Mode::Shared(Limit::NONE));
            workers.request("other reader", &[&key], Mode::Shared(Limit::NONE));
            workers.request(&format!("writer-{number}"), &[&key], Mode::Exclusive);
        }

        let costs = (0..count).map(|number| workers.request(&name(number), &["k"], Mode::Exclusive));
        costs.fold(0, |_, cost| cost)
    };

    assert_eq!(last_cost(100), last_cost(1_000));
}

#[test]
fn a_request_in_a_cluster_does_not_repeat_the_searches_of_earlier_ones() {
    let last_cost = |count: usize| {
        let mut workers = Workers::with_permits(count);
        // The keys `third` and `tickets` are in another slot, and no deferred work runs in between.
        workers.server.memory.far = Some(b't');

        let costs = (0..count).map(|number| workers.request(&name(number), &["k"], Mode::Exclusive));
        costs.fold(0, |_, cost| cost)
    };

    assert_eq!(last_cost(100), last_cost(1_000));
}

/// Two owners wait for each other, one of them at the end of a queue of this length. Returns the reply to the request
/// that closes the cycle.
fn close_a_cycle_through(waiters: usize) -> (Server, Result<AcquireResult, Fault>) {
    let mut server = Server::new();
    let other = Key { db: Db(0), name: b"other" };
    let ask = |server: &mut Server, owner: &str, key, wait: bool| {
        let ttl = Ttl::new(TTL).unwrap();
        let params = AcquireParams {
            ttl,
            mode: Mode::Exclusive,
            names_permits: false,
            client: None,
            kind: AcquireKind::Acquire,
        };
        let wait = wait.then_some(Wait { until: None, user: User(0) });
        transact(&mut server.arbiter, &mut server.memory, server.now, |step| {
            step.acquire(&AcquireRequest::new(&[key], owner.as_bytes(), &params, wait))
        })
    };

    assert!(matches!(ask(&mut server, "A", KEY, false), Ok(AcquireResult::Granted(_))));
    assert!(matches!(ask(&mut server, "B", other, false), Ok(AcquireResult::Granted(_))));

    for number in 0..waiters {
        assert!(matches!(ask(&mut server, &name(number), KEY, true), Ok(AcquireResult::Queued(_))));
    }

    assert!(matches!(ask(&mut server, "B", KEY, true), Ok(AcquireResult::Queued(_))));

    let closing = ask(&mut server, "A", other, true);
    (server, closing)
}

#[test]
fn a_deadlock_is_found_through_a_queue_of_thousands() {
    let (_, closing) = close_a_cycle_through(5_000);
    let Err(Fault::Deadlock(cycle)) = closing else { panic!("{closing:?}") };
    let names: Vec<_> = cycle.iter().map(|owner| format!("{owner:?}")).collect();
    assert_eq!(names, ["A", "B"]);
}

#[test]
fn a_deadlock_is_found_through_a_lock_with_thousands_of_holders_and_waiters() {
    let mut server = semaphore(9_000);
    let other = Key { db: Db(0), name: b"other" };
    let ttl = Ttl::new(TTL).unwrap();
    let params = AcquireParams {
        ttl,
        mode: Mode::Exclusive,
        names_permits: false,
        client: None,
        kind: AcquireKind::Acquire,
    };
    let wait = Some(Wait { until: None, user: User(0) });
    let mut take = |owner: &str, key, wait| {
        transact(&mut server.arbiter, &mut server.memory, server.now, |step| {
            step.acquire(&AcquireRequest::new(&[key], owner.as_bytes(), &params, wait))
        })
    };

    assert!(matches!(take("A", other, None), Ok(AcquireResult::Granted(_))));
    assert!(matches!(take(&name(7), other, wait), Ok(AcquireResult::Queued(_))));

    for number in 9_000..18_000 {
        assert!(matches!(take(&name(number), KEY, wait), Ok(AcquireResult::Queued(_))));
    }

    let Ok(AcquireResult::Queued(closer)) = take("A", KEY, wait) else { panic!("too many for one request") };
    assert_eq!(server.deferred_victims(), [closer]);
}

/// The search of one request has a bound. The deferred work has none, but takes many slices.
#[test]
fn a_deadlock_through_a_queue_of_any_length_is_found_later() {
    let (mut server, closing) = close_a_cycle_through(50_000);
    let Ok(AcquireResult::Queued(closer)) = closing else { panic!("{closing:?}") };

    assert_eq!(server.deferred_victims(), [closer]);
}
