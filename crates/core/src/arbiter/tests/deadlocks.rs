//! Random histories of competing owners. Every deadlock is reported at once to exactly one of them, and nothing else is
//! reported as a deadlock.

use super::convert::{key, mode};
use super::memory::{Memory, transact};
use super::model::{Error, Model, Reply};
use super::op::{ANY, Kind, Request, Scope};
use super::random::Random;
use super::world::depth;
use crate::arbiter::Arbiter;
use crate::key::Key;
use crate::owner::Owner;
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, AcquireResult, Completion, Fault, Outcome, ReleaseScope,
    User, Wait, WaiterId,
};
use crate::time::shorthand::ms;
use crate::time::{Moment, Now, Ttl};
use std::collections::{BTreeMap, BTreeSet};
use std::println;
use std::vec;
use std::vec::Vec;

const NOW: Now = Now { at: Moment::from_millis(1), wall_micros: 1 };

/// The arbiter and the model of one history. No time passes, so only releases free a lock.
struct History {
    arbiter: Arbiter,
    memory: Memory,
    model: Model,
    waiters: BTreeMap<WaiterId, usize>,
    /// The lengths of the reported cycles.
    cycles: Vec<usize>,
}

impl History {
    fn new() -> Self {
        let mut model = Model::new(1_000);
        model.now = NOW.at.as_millis();
        Self {
            arbiter: Arbiter::new(1_000),
            memory: Memory::default(),
            model,
            waiters: BTreeMap::new(),
            cycles: Vec::new(),
        }
    }

    fn is_waiting(&self, owner: u8) -> bool {
        self.model.queue.iter().any(|waiting| waiting.request.owner == owner)
    }

    /// Sends a request, and checks its reply against every order in which the others could continue.
    fn ask(&mut self, request: &Request) {
        let name = [b'A' + request.owner];
        let keys: Vec<Key<'_>> = request.keys.iter().map(|number| key(*number)).collect();
        let params = AcquireParams {
            ttl: Ttl::new(ms(request.ttl)).unwrap(),
            mode: mode(request.kind),
            names_permits: request.kind.permits() > 1,
            client: None,
            kind: if request.nests.is_some() {
                AcquireKind::Reenter { hold: None }
            } else {
                AcquireKind::Acquire
            },
        };

        let wait = request.wait.map(|_| Wait { until: None, user: User(0) });
        let got = transact(&mut self.arbiter, &mut self.memory, NOW, |step| {
            step.acquire(&AcquireRequest::new(&keys, &name, &params, wait))
        });
        let before = self.model.clone();
        let reply = self.model.ask(request);

        match (&got, &reply) {
            (Ok(AcquireResult::Granted(_)), Reply::Granted { .. })
            | (Ok(AcquireResult::Refused), Reply::Refused) => {}
            (Ok(AcquireResult::Queued(waiter)), Reply::Queued(id)) => {
                self.waiters.insert(*waiter, *id);
                assert!(can_end_well(&self.model), "a deadlock that nobody was told of: {request:?}");
            }
            (Err(Fault::Deadlock(cycle)), Reply::Error(Error::Deadlock)) => {
                let mut closed = before;
                closed.force(request);
                assert!(!can_end_well(&closed), "a deadlock that is none: {request:?}");
                assert_eq!(cycle[0].as_bytes(), name);
                let owners: BTreeSet<&Owner> = cycle.iter().collect();
                assert_eq!(owners.len(), cycle.len());
                assert!(owners.iter().skip(1).all(|owner| owner.as_bytes().len() == 1));
                self.cycles.push(cycle.len());
            }
            (Err(fault), Reply::Error(_)) => assert!(!matches!(fault, Fault::Deadlock(_)), "{fault:?}"),
            _ => panic!("{request:?}: the arbiter says {got:?}, the model {reply:?}"),
        }

        self.settle();
    }

    /// Releases all locks of an owner.
    fn release_all(&mut self, owner: u8) {
        let keys: Vec<u8> = self.model.holders.iter().filter(|h| h.owner == owner).map(|h| h.key).collect();

        for number in keys {
            let name = [b'A' + owner];
            let left = transact(&mut self.arbiter, &mut self.memory, NOW, |step| {
                step.release(key(number), &name, ReleaseScope::All)
            })
            .unwrap();
            assert_eq!(left, Some(0));
            self.model.release(number, owner, Scope::All);
            self.model.serve();
        }

        self.settle();
    }

    fn settle(&mut self) {
        self.model.serve();
        let mut told: BTreeMap<usize, Reply> = self.model.completions.drain(..).collect();

        for Completion { waiter, outcome, .. } in self.arbiter.take_completions() {
            let id = self.waiters.remove(&waiter).expect("a second answer");
            let reply = told.remove(&id);
            match (&outcome, &reply) {
                (Outcome::Granted(_), Some(Reply::Granted { .. }))
                | (Outcome::Refused, Some(Reply::Refused))
                | (Outcome::Replaced, Some(Reply::Replaced)) => {}
                _ => panic!("the arbiter told {outcome:?}, the model {reply:?}"),
            }
        }

        assert!(told.is_empty(), "{told:?}");
        self.arbiter.queues.audit();
    }

    /// Every owner that does not wait releases its locks, until nobody waits.
    fn end(mut self, random: &mut Random) -> Vec<usize> {
        while !self.waiters.is_empty() {
            let free = (0..8).filter(|owner| !self.is_waiting(*owner));
            let free: Vec<u8> =
                free.filter(|owner| self.model.holders.iter().any(|h| h.owner == *owner)).collect();
            assert!(!free.is_empty(), "everybody waits");
            self.release_all(free[usize::from(random.below(free.len() as u8))]);
        }

        self.cycles
    }
}

/// Whether the owners that don't wait can release their locks in some order, so that in the end nobody waits. It tries
/// every order.
fn can_end_well(model: &Model) -> bool {
    let mut world = model.clone();
    world.serve();
    if world.queue.is_empty() {
        return true;
    }

    let waits = |owner: u8| world.queue.iter().any(|waiting| waiting.request.owner == owner);
    let owners: BTreeSet<u8> = world.holders.iter().map(|holder| holder.owner).collect();
    owners.into_iter().filter(|owner| !waits(*owner)).any(|owner| {
        let mut after = world.clone();
        after.holders.retain(|holder| holder.owner != owner);
        can_end_well(&after)
    })
}

/// Which kinds of request a history has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// Exclusive requests for one key.
    Plain,
    /// Shared modes, limits, upgrades, several keys at once, and owners with several requests.
    Rich,
    /// The requests of `Rich`, most of which take some of five permits.
    Weighted,
}

fn request(random: &mut Random, style: Style, owner: u8, keys: u8) -> Request {
    let mut kind = Kind::Exclusive;
    let mut names = vec![random.below(keys)];
    let mut nests = None;
    if style != Style::Plain {
        kind = [Kind::Exclusive, Kind::Exclusive, Kind::Shared(ANY), Kind::Shared(2), Kind::Shared(3)]
            [usize::from(random.below(5))];
        if style == Style::Weighted && !random.one_in(5) {
            kind = match 1 + u32::from(random.below(4)) {
                1 => Kind::Shared(5),
                permits => Kind::Weighted { limit: 5, permits },
            };
        }
        nests = random.one_in(2).then_some(None);
        if random.one_in(4) {
            names = random.order(keys);
            names.truncate(usize::from(2 + random.below(2)));
            (kind, nests) = (Kind::Exclusive, None);
        }
    }

    let wait = (!random.one_in(6)).then_some(None);
    Request { owner, keys: names, kind, ttl: 1_000, wait, session: None, nests }
}

fn live(number: u64, style: Style) -> Vec<usize> {
    let mut random = Random::new(number);
    let (owners, mut keys) = (2 + random.below(4), 2 + random.below(4));
    // In every third history, each owner begins with its own key and mostly asks for the next owner's. That makes long
    // cycles.
    let ring = number.is_multiple_of(3);
    if ring {
        keys = owners;
    }

    let mut history = History::new();

    for owner in (0..owners).filter(|_| ring) {
        let own =
            Request { wait: None, keys: vec![owner], ..request(&mut random, Style::Plain, owner, keys) };
        history.ask(&own);
    }

    for _ in 0..24 {
        let owner = random.below(owners);
        // An owner usually waits for one request at a time, but sometimes it uses a second connection.
        if history.is_waiting(owner) && !(style != Style::Plain && random.one_in(4)) {
            continue;
        }

        if random.one_in(6) {
            history.release_all(owner);
        } else {
            let mut request = request(&mut random, style, owner, keys);
            if ring && request.keys.len() == 1 && !random.one_in(4) {
                request.keys = vec![(owner + 1) % keys];
            }

            history.ask(&request);
        }
    }

    history.end(&mut random)
}

fn live_many(style: Style, histories: u64) {
    let mut by_length = BTreeMap::<usize, usize>::new();

    for number in 0..histories * u64::from(depth()) {
        for length in live(number, style) {
            *by_length.entry(length).or_default() += 1;
        }
    }

    println!("{style:?}: {histories} histories, cycles by length: {by_length:?}");

    for length in 2..=5 {
        assert!(by_length.get(&length).is_some_and(|count| *count >= 5), "too few cycles of {length}");
    }
}

#[test]
fn ten_thousand_histories_of_one_key_at_a_time() {
    live_many(Style::Plain, 10_000);
}

#[test]
fn ten_thousand_histories_with_modes_limits_upgrades_and_several_keys() {
    live_many(Style::Rich, 10_000);
}

#[test]
fn ten_thousand_histories_with_weights() {
    live_many(Style::Weighted, 10_000);
}

/// Each owner holds its own key and asks for the next one's, in any order. Only the last request gets `DEADLOCK`.
#[test]
fn whoever_closes_a_cycle_is_refused_and_nobody_else() {
    for number in 0..1_000 {
        let mut random = Random::new(number);
        let count = 2 + random.below(4);
        let mut history = History::new();
        let hold = |owner: u8, key: u8| Request {
            owner,
            keys: vec![key],
            kind: Kind::Exclusive,
            ttl: 1_000,
            wait: Some(None),
            session: None,
            nests: None,
        };

        for owner in 0..count {
            history.ask(&hold(owner, owner));
        }

        let order = random.order(count);

        for (asked, owner) in order.iter().enumerate() {
            assert_eq!(history.cycles, [], "told too early");
            history.ask(&hold(*owner, (owner + 1) % count));
            assert_eq!(history.waiters.len(), (asked + 1).min(order.len() - 1));
        }

        assert_eq!(history.cycles, [usize::from(count)]);
        history.end(&mut random);
    }
}
