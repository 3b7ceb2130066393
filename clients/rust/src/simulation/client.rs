//! A simulated program: the real dispatcher on a clock of its own, and somebody who uses one lock through it.

use std::time::{Duration, UNIX_EPOCH};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redislock_engine::{Call, Config, Id, LockId, Mode, Moment, State, Terms, Wait, millis};

use super::node::{Nanos, nanos};
use crate::dispatcher::{Dispatcher, Operation, Outcome};
use crate::router::Router;

const NODE_TIMEOUT: Duration = Duration::from_millis(50);

/// What a client does all day.
#[derive(Clone, Copy, Debug)]
pub(super) enum Habit {
    /// Anything: tries, waits that are given up, sessions, shared and nested holds, upgrades and downgrades,
    /// renewals with other ttls, holds that overrun the lease.
    Any,
    /// Waits without limit, holds for this long, and comes again at once.
    Steady { hold: Duration },
    /// Gives everything back, and asks no more.
    Retired,
}

pub(super) struct Client {
    pub(super) dispatcher: Dispatcher,
    /// The server behind each of its nodes.
    pub(super) servers: Vec<usize>,
    pub(super) habit: Habit,
    /// Clients of version 0.4 never find out that a lock is free while they wait.
    pub(super) probes: bool,
    pub(super) paused_until: Nanos,
    /// When the present wait began.
    pub(super) waits_since: Nanos,
    pub(super) terms: Terms,
    pub(super) nested: u64,
    pub(super) upgrades: u64,
    pub(super) lost: u64,
    /// Connections that have ended without its knowledge.
    pub(super) broken: Vec<Id>,
    rate: f64,
    wall: u64,
    rng: SmallRng,
    /// The call that is under way.
    call: Option<Call>,
    /// The lock of each guard, and what the guard was asked for.
    guards: Vec<(LockId, Mode)>,
    fence: u64,
    acts_at: Nanos,
}

impl Client {
    pub(super) fn new(id: usize, nodes: usize, (rate, wall): (f64, u64), seed: u64, habit: Habit) -> Self {
        let names = (0..nodes).map(|node| format!("node{node}"));
        let mut config = Config::new(names, SmallRng::seed_from_u64(!seed).random());
        config.node_timeout = NODE_TIMEOUT;
        config.retry_for = NODE_TIMEOUT * 10;
        let router = Router::new(&config, &[], 2, !seed);

        let mut terms = Terms { keys: [b"k".to_vec()].into(), ..Terms::default() };
        if matches!(habit, Habit::Any) && id % 2 == 1 {
            terms = Terms { owner: id.to_string().as_bytes().into(), own: false, ..terms };
        }
        terms.session = matches!(habit, Habit::Any) && seed.is_multiple_of(3);
        Self {
            dispatcher: Dispatcher::new(config, router),
            probes: true,
            servers: (0..nodes).collect(),
            habit,
            paused_until: 0,
            waits_since: 0,
            terms,
            nested: 0,
            upgrades: 0,
            lost: 0,
            broken: Vec::new(),
            rate,
            wall,
            rng: SmallRng::seed_from_u64(seed),
            call: None,
            guards: Vec::new(),
            fence: 0,
            acts_at: 0,
        }
    }

    fn clock(&self, now: Nanos) -> Moment {
        Moment::at(Duration::from_nanos((now as f64 * self.rate) as u64))
    }

    /// Whether code of this client would find a guard valid at this moment.
    pub(super) fn believes(&mut self, now: Nanos) -> bool {
        self.valid_modes(now).next().is_some()
    }

    pub(super) fn writes(&mut self, now: Nanos) -> bool {
        self.valid_modes(now).any(|mode| mode == Mode::Exclusive)
    }

    fn valid_modes(&mut self, now: Nanos) -> impl Iterator<Item = Mode> {
        let now = self.clock(now);
        let coordinator = &mut self.dispatcher.coordinator;
        let valid = self
            .guards
            .iter()
            .filter(move |(lock, _)| matches!(coordinator.state(*lock, now), State::Held { .. }));
        valid.map(|(_, mode)| *mode)
    }

    /// The server ends a session before its client can know.
    pub(super) fn is_excused(&self) -> bool {
        self.terms.session && self.broken.iter().any(|id| self.dispatcher.router.is_shared(*id))
    }

    pub(super) fn wants(&self) -> bool {
        self.call.is_some()
    }

    /// When this client wants to be woken, in true time.
    pub(super) fn wake_at(&self, now: Nanos) -> Nanos {
        let wait = self.dispatcher.poll_timeout().since(self.clock(now)).min(Duration::from_secs(1));
        self.acts_at.min(now + (nanos(wait) as f64 / self.rate) as Nanos).max(now) + 1000
    }

    /// Gives the dispatcher an input. Returns the fence if the client has won the lock or an upgrade by it.
    pub(super) fn step(&mut self, now: Nanos, input: impl FnOnce(&mut Dispatcher)) -> Option<u64> {
        self.dispatcher.set_time(self.clock(now));
        self.dispatcher
            .coordinator
            .set_wall_clock(UNIX_EPOCH + Duration::from_micros(self.wall + now / 1000));
        input(&mut self.dispatcher);
        self.dispatcher.dispatch();
        if self.acts_at <= now {
            self.act(now);
            self.dispatcher.dispatch();
        }
        let outcomes = std::mem::take(&mut self.dispatcher.outcomes);
        let call = self.call?;
        let lock = call.lock();
        let (_, outcome) = outcomes.into_iter().find(|(other, _)| *other == Operation::Lock(call))?;
        self.call = None;
        if !matches!(outcome, Outcome::Done(_, Ok(()))) {
            self.acts_at = now + nanos(self.some(1..100));
            return None;
        }
        self.dispatcher.coordinator.accept(call, self.clock(now));
        self.dispatcher.dispatch();
        let is_nested = self.guards.iter().any(|(other, _)| *other == lock);
        let fence = self.dispatcher.coordinator.fence(lock)?;
        let is_new = std::mem::replace(&mut self.fence, fence) != fence;
        self.upgrades += u64::from(is_nested && is_new);
        self.nested += u64::from(is_nested);
        self.guards.push((lock, self.terms.mode));
        let longest = [20, 20, 2 * millis(self.terms.ttl)][self.rng.random_range(0..3)];
        let hold = if let Habit::Steady { hold } = self.habit { hold } else { self.some(1..longest) };
        self.acts_at = now + nanos(hold);
        ((!is_nested || is_new) && self.believes(now)).then_some(fence)
    }

    fn some(&mut self, millis: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(millis))
    }

    fn act(&mut self, now: Nanos) {
        let whim = if matches!(self.habit, Habit::Any) { self.rng.random_range(1..9) } else { 0 };
        // Often the next deed comes while the last one is still under way.
        let longest = if whim == 0 { 1 } else { [4, 500][self.rng.random_range(0..2)] };
        self.acts_at = now + nanos(self.some(0..longest));
        match (self.call, self.guards.last().map(|(lock, _)| *lock), whim) {
            (Some(call), _, 1) => {
                self.dispatcher.cancel(Operation::Lock(call));
                self.call = None;
            }
            (None, Some(_), 1 | 2 | 4 | 6 | 7) if !self.terms.own && self.guards.len() < 3 => {
                self.acquire(now, whim)
            }
            (Some(_), Some(_), 6 | 7) => {}
            (_, Some(lock), 3 | 4) => {
                let ttl = self.some(300..3000);
                self.dispatcher.coordinator.renew(lock, Some(ttl), self.clock(now));
            }
            (_, Some(lock), 5) => {
                self.guards.iter_mut().for_each(|(_, mode)| *mode = Mode::Shared);
                self.dispatcher.coordinator.downgrade(lock, self.clock(now));
            }
            (_, Some(lock), _) => {
                self.lost += u64::from(!self.believes(now));
                self.guards.pop();
                self.dispatcher.coordinator.release(lock, self.clock(now));
            }
            (None, None, _) if !matches!(self.habit, Habit::Retired) => {
                self.terms.renews = whim == 0 || self.rng.random();
                self.terms.nth = (!self.terms.own && self.rng.random_ratio(3, 4)).then_some(1);
                self.acquire(now, whim);
            }
            (_, None, 0) => self.acts_at = Nanos::MAX,
            _ => {}
        }
    }

    fn acquire(&mut self, now: Nanos, whim: u32) {
        self.waits_since = now;
        self.terms.ttl = self.some(300..3000);
        // So most nested requests are upgrades.
        let readers = if self.guards.is_empty() { 0.7 } else { 0.3 };
        self.terms.mode =
            if whim != 0 && self.rng.random_bool(readers) { Mode::Shared } else { Mode::Exclusive };
        self.terms.wait = match whim {
            0 | 2 => Wait::Unlimited,
            1 | 3 => Wait::Try,
            _ => Wait::UpTo(self.some(1..5000)),
        };
        self.call = Some(self.dispatcher.acquire(self.terms.clone(), 1));
    }
}
