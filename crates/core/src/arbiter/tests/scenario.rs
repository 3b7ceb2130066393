//! A test scenario that is decoded from arbitrary bytes, so that a fuzzer can generate it.

use super::op::{ANY, Kind, Op, Request, Scope, Token};
use super::world::World;
use std::fmt;
use std::vec::Vec;

/// The rules of a world and its steps. Each step is compared with the model.
pub struct Scenario {
    rules: Rules,
    steps: Vec<Op>,
}

/// One step a line.
impl fmt::Debug for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}:", self.rules)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "  {step:?}"))
    }
}

/// Which steps a scenario may have. The model can't predict all combinations; `properties.rs` says why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    /// Requests for one key each.
    Single,
    /// Requests for several keys, too. The deferred work runs after each step.
    Several,
    /// Requests for several keys, with `max-waiters` set to 3.
    Short,
    /// Requests for one key each, and locks that move to other keys.
    Moving,
    /// Requests for one key each, on a node of a cluster.
    Clustered,
}

impl Scenario {
    /// Decodes a scenario. All bytes are valid.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Self {
        let mut bytes = Bytes { rest: bytes };
        let rules = [Rules::Single, Rules::Several, Rules::Short, Rules::Moving, Rules::Clustered];
        let rules = rules[bytes.below(5)];
        let steps = core::iter::from_fn(|| (!bytes.rest.is_empty()).then(|| bytes.step(rules))).take(200);
        Self { rules, steps: steps.collect() }
    }

    /// Takes the world through all steps.
    ///
    /// # Panics
    /// When the arbiter does anything else than the model.
    pub fn play(&self) {
        let mut world = World::new(if self.rules == Rules::Short { 3 } else { 1_000 });
        world.clustered = self.rules == Rules::Clustered;

        for step in &self.steps {
            world.step(step);
            if matches!(self.rules, Rules::Several | Rules::Short) {
                world.step(&Op::Drain);
            }
        }

        if !matches!(self.rules, Rules::Short | Rules::Moving) {
            assert_eq!(world.model.stuck(), [], "somebody waits for ever");
        }
    }
}

/// The bytes that were not read yet. Behind their end come zeros.
struct Bytes<'a> {
    rest: &'a [u8],
}

impl Bytes<'_> {
    fn next(&mut self) -> u8 {
        let Some((first, rest)) = self.rest.split_first() else { return 0 };
        self.rest = rest;
        *first
    }

    fn below(&mut self, bound: u8) -> usize {
        usize::from(self.next() % bound)
    }

    fn owner(&mut self) -> u8 {
        self.next() % 5
    }

    fn key(&mut self) -> u8 {
        [0, 0, 0, 1, 1, 1, 2, 3][self.below(8)]
    }

    fn millis(&mut self) -> u64 {
        u64::from(self.next())
    }

    fn session(&mut self) -> Option<u8> {
        [None, None, None, None, Some(0), Some(1), Some(2)][self.below(7)]
    }

    fn hold(&mut self) -> u32 {
        1 + u32::from(self.next() % 3)
    }

    fn step(&mut self, rules: Rules) -> Op {
        let is_several = matches!(rules, Rules::Several | Rules::Short);

        match self.next() % 32 {
            0..=5 => Op::Acquire(self.request()),
            6..=8 if is_several => Op::Acquire(self.request_for_several()),
            6..=8 => Op::Acquire(self.request()),
            9..=13 => Op::Release { owner: self.owner(), key: self.key(), part: self.part() },
            choice @ (14 | 15) => {
                let (owner, key, ttl) = (self.owner(), self.key(), 1 + self.millis());
                Op::Renew { owner, key, ttl, session: self.session(), only_extends: choice == 15 }
            }
            16 => Op::Downgrade { owner: self.owner(), key: self.key() },
            17 => Op::Raise { owner: self.owner(), key: self.key(), token: self.token() },
            18 => {
                let (key, owner) = (self.key(), self.next() % 6);
                Op::Break { key, owner: (owner < 5).then_some(owner) }
            }
            19..=21 => Op::Pass { millis: self.millis() % 32 },
            22 => Op::Drain,
            23 => Op::Delete { key: self.key() },
            24 => Op::Overwrite { key: self.key() },
            25 | 26 => Op::Close { session: self.next() % 3 },
            27 => Op::Forget { nth: self.below(8) },
            28 => Op::Dismiss { nth: self.below(8) },
            29 => Op::Undelivered { nth: self.below(4) },
            30 if rules == Rules::Moving => Op::Rename { from: self.next() % 4, to: self.next() % 4 },
            31 if rules == Rules::Moving => Op::SwapDatabases,
            _ => Op::Undelivered { nth: 0 },
        }
    }

    fn request(&mut self) -> Request {
        let (owner, keys) = (self.owner(), [self.key()].into());
        let kind = match self.next() % 11 {
            0..=3 => Kind::Exclusive,
            4 | 5 => Kind::Shared(ANY),
            limit @ (6 | 7) => Kind::Shared(u32::from(limit) - 4),
            permits => {
                Kind::Weighted { limit: 4 + u32::from(self.next() % 4), permits: u32::from(permits) - 6 }
            }
        };

        let nests = match self.next() % 8 {
            0..=2 => None,
            3..=5 => Some(None),
            _ => Some(Some(self.hold())),
        };

        let (ttl, wait, session) = (1 + self.millis(), self.wait(), self.session());
        Request { owner, keys, kind, ttl, wait, session, nests }
    }

    /// A request for several keys is always exclusive, as in LOCK.MACQUIRE.
    fn request_for_several(&mut self) -> Request {
        let keys = [&[0, 1][..], &[1, 0], &[0, 2], &[2, 1], &[0, 1, 2], &[2, 1, 0]][self.below(6)].into();
        let (owner, ttl, wait, session) = (self.owner(), 1 + self.millis(), self.wait(), self.session());
        Request { owner, keys, kind: Kind::Exclusive, ttl, wait, session, nests: None }
    }

    fn wait(&mut self) -> Option<Option<u64>> {
        match self.next() {
            0..64 => None,
            64..160 => Some(None),
            millis => Some(Some(u64::from(millis) - 160)),
        }
    }

    fn part(&mut self) -> Scope {
        match self.next() % 4 {
            0 | 1 => Scope::One,
            2 => Scope::All,
            _ => Scope::Nth(self.hold()),
        }
    }

    fn token(&mut self) -> Token {
        match self.next() {
            0 => Token::TooFar,
            above @ 1..128 => Token::Above(u64::from(above)),
            below => Token::Below(u64::from(below) - 128),
        }
    }
}
