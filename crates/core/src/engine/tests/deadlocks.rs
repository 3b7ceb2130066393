//! Random histories of competing owners. Every deadlock is reported at once to exactly one of them, and nothing else is
//! reported as a deadlock.

use super::memory::{Memory, transact};
use super::model::{Model, Said, Why};
use super::op::{ANY, Kind, Part, Wish};
use super::random::Random;
use super::world::{depth, key, mode};
use crate::engine::Engine;
use crate::key::Key;
use crate::owner::Owner;
use crate::request::{
    AcquireKind, AcquireResult, Ask, Completion, Fault, Outcome, ReleaseScope, User, Wait, WaiterId,
};
use crate::time::{Millis, Now, Ttl};
use std::collections::{BTreeMap, BTreeSet};
use std::println;
use std::vec;
use std::vec::Vec;

const NOW: Now = Now { at: Millis(1), wall_micros: 1 };

/// The engine and the model of one history. No time passes, so only releases free a lock.
struct History {
    engine: Engine,
    memory: Memory,
    model: Model,
    waiters: BTreeMap<WaiterId, usize>,
    /// The lengths of the reported cycles.
    cycles: Vec<usize>,
}

impl History {
    fn new() -> Self {
        let mut model = Model::new(1_000);
        model.now = NOW.at.get();
        Self {
            engine: Engine::new(1_000),
            memory: Memory::default(),
            model,
            waiters: BTreeMap::new(),
            cycles: Vec::new(),
        }
    }

    fn is_waiting(&self, owner: u8) -> bool {
        self.model.queue.iter().any(|waiting| waiting.wish.owner == owner)
    }

    /// Sends a request, and checks its reply against every order in which the others could continue.
    fn ask(&mut self, wish: &Wish) {
        let name = [b'A' + wish.owner];
        let keys: Vec<Key<'_>> = wish.keys.iter().map(|number| key(*number)).collect();
        let ask = Ask {
            ttl: Ttl::new(wish.ttl).unwrap(),
            mode: mode(wish.kind),
            client: None,
            kind: if wish.nests.is_some() {
                AcquireKind::Reenter { hold: None }
            } else {
                AcquireKind::Acquire
            },
        };

        let wait = wish.wait.map(|_| Wait { until: None, user: User(0) });
        let got =
            transact(&mut self.engine, &mut self.memory, NOW, |step| step.acquire(&keys, &name, &ask, wait));
        let before = self.model.clone();
        let said = self.model.ask(wish);

        match (&got, &said) {
            (Ok(AcquireResult::Granted(_)), Said::Granted { .. })
            | (Ok(AcquireResult::Refused), Said::Refused) => {}
            (Ok(AcquireResult::Queued(waiter)), Said::Queued(id)) => {
                self.waiters.insert(*waiter, *id);
                assert!(can_end_well(&self.model), "a deadlock that nobody was told of: {wish:?}");
            }
            (Err(Fault::Deadlock(cycle)), Said::Wrong(Why::Deadlock)) => {
                let mut closed = before;
                closed.force(wish);
                assert!(!can_end_well(&closed), "a deadlock that is none: {wish:?}");
                assert_eq!(cycle[0].as_bytes(), name);
                let owners: BTreeSet<&Owner> = cycle.iter().collect();
                assert_eq!(owners.len(), cycle.len());
                assert!(owners.iter().skip(1).all(|owner| owner.as_bytes().len() == 1));
                self.cycles.push(cycle.len());
            }
            (Err(fault), Said::Wrong(_)) => assert!(!matches!(fault, Fault::Deadlock(_)), "{fault:?}"),
            _ => panic!("{wish:?}: the engine says {got:?}, the model {said:?}"),
        }

        self.settle();
    }

    /// Releases all locks of an owner.
    fn release_all(&mut self, owner: u8) {
        let keys: Vec<u8> = self.model.holders.iter().filter(|h| h.owner == owner).map(|h| h.key).collect();

        for number in keys {
            let name = [b'A' + owner];
            let left = transact(&mut self.engine, &mut self.memory, NOW, |step| {
                step.release(key(number), &name, ReleaseScope::All)
            })
            .unwrap();
            assert_eq!(left, Some(0));
            self.model.release(number, owner, Part::All);
            self.model.serve();
        }

        self.settle();
    }

    fn settle(&mut self) {
        self.model.serve();
        let mut told: BTreeMap<usize, Said> = self.model.told.drain(..).collect();

        for Completion { waiter, outcome, .. } in self.engine.take_completions() {
            let id = self.waiters.remove(&waiter).expect("a second answer");
            let said = told.remove(&id);
            match (&outcome, &said) {
                (Outcome::Granted(_), Some(Said::Granted { .. }))
                | (Outcome::Refused, Some(Said::Refused))
                | (Outcome::Replaced, Some(Said::Replaced)) => {}
                _ => panic!("the engine told {outcome:?}, the model {said:?}"),
            }
        }

        assert!(told.is_empty(), "{told:?}");
        self.engine.queues.audit();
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

    let waits = |owner: u8| world.queue.iter().any(|waiting| waiting.wish.owner == owner);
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
}

fn wish(random: &mut Random, style: Style, owner: u8, keys: u8) -> Wish {
    let mut kind = Kind::Alone;
    let mut names = vec![random.below(keys)];
    let mut nests = None;
    if style == Style::Rich {
        kind = [Kind::Alone, Kind::Alone, Kind::Together(ANY), Kind::Together(2), Kind::Together(3)]
            [usize::from(random.below(5))];
        nests = random.one_in(2).then_some(None);
        if random.one_in(4) {
            names = random.order(keys);
            names.truncate(usize::from(2 + random.below(2)));
            (kind, nests) = (Kind::Alone, None);
        }
    }

    let wait = (!random.one_in(6)).then_some(None);
    Wish { owner, keys: names, kind, ttl: 1_000, wait, session: None, nests }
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
        let own = Wish { wait: None, keys: vec![owner], ..wish(&mut random, Style::Plain, owner, keys) };
        history.ask(&own);
    }

    for _ in 0..24 {
        let owner = random.below(owners);
        // An owner usually waits for one request at a time, but sometimes it uses a second connection.
        if history.is_waiting(owner) && !(style == Style::Rich && random.one_in(4)) {
            continue;
        }

        if random.one_in(6) {
            history.release_all(owner);
        } else {
            let mut wish = wish(&mut random, style, owner, keys);
            if ring && wish.keys.len() == 1 && !random.one_in(4) {
                wish.keys = vec![(owner + 1) % keys];
            }

            history.ask(&wish);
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

/// Each owner holds its own key and asks for the next one's, in any order. Only the last request gets `DEADLOCK`.
#[test]
fn whoever_closes_a_cycle_is_told_and_nobody_else() {
    for number in 0..1_000 {
        let mut random = Random::new(number);
        let count = 2 + random.below(4);
        let mut history = History::new();
        let hold = |owner: u8, key: u8| Wish {
            owner,
            keys: vec![key],
            kind: Kind::Alone,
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
