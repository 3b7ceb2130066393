//! A simulated program: the real dispatcher on its own clock, and application code that uses one lock through it.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redislock_engine::{Call, Config, Id, LockId, Mode, Moment, State, Terms, Wait, millis};

use super::protocol::{Nanos, nanos};
use crate::dispatcher::{Dispatcher, Operation, Outcome};
use crate::router::Router;

const NODE_TIMEOUT: Duration = Duration::from_millis(50);
const TTL_MILLIS: Range<u64> = 300..3000;
const MAX_NESTED_GUARDS: usize = 3;

/// How a client uses the lock.
#[derive(Clone, Copy, Debug)]
pub(super) enum Workload {
    /// Everything: non-blocking and cancelled acquisitions, sessions, shared and nested holds, upgrades and downgrades,
    /// renewals with other TTLs, and holds that outlast their lease.
    Random,
    /// Waits without a timeout, holds for this long, and starts again at once.
    Steady { hold: Duration },
    /// Releases all guards, and acquires no more.
    Finish,
}

/// What a client does in its next action. It does the first of these that its state and the plan allow: cancel its
/// acquisition, nest a hold, act `as_holder`, or acquire the lock.
#[derive(Clone, Copy)]
struct Plan {
    /// Whether it cancels an acquisition that is in progress.
    cancels: bool,
    /// Whether a holder acquires the lock again, if it can.
    nests: bool,
    /// What a holder does otherwise.
    as_holder: HolderAction,
    /// How an acquisition waits.
    wait: WaitKind,
}

#[derive(Clone, Copy)]
enum HolderAction {
    Release,
    ReleaseUnlessAcquiring,
    Renew,
    Downgrade,
}

#[derive(Clone, Copy)]
enum WaitKind {
    Try,
    Timeout,
    Unlimited,
}

impl Plan {
    const STEADY: Self =
        Self { cancels: false, nests: false, as_holder: HolderAction::Release, wait: WaitKind::Unlimited };

    /// The plans of the random workload. An entry is repeated to make it more likely.
    const RANDOM: [Self; 8] = {
        use HolderAction::{Downgrade, Release, ReleaseUnlessAcquiring, Renew};
        use WaitKind::{Timeout, Try, Unlimited};

        [
            Self { cancels: true, nests: true, as_holder: Release, wait: Try },
            Self { cancels: false, nests: true, as_holder: Release, wait: Unlimited },
            Self { cancels: false, nests: false, as_holder: Renew, wait: Try },
            Self { cancels: false, nests: true, as_holder: Renew, wait: Timeout },
            Self { cancels: false, nests: false, as_holder: Downgrade, wait: Timeout },
            Self { cancels: false, nests: true, as_holder: ReleaseUnlessAcquiring, wait: Timeout },
            Self { cancels: false, nests: true, as_holder: ReleaseUnlessAcquiring, wait: Timeout },
            Self { cancels: false, nests: false, as_holder: Release, wait: Timeout },
        ]
    };
}

/// The clocks of one machine.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    /// The speed of its monotonic clock, relative to true time.
    pub(super) rate: f64,
    /// Its wall time when the world begins.
    pub(super) wall_micros: u64,
}

struct Guard {
    lock: LockId,
    /// The mode that the application relies on.
    mode: Mode,
}

pub(super) struct Client {
    pub(super) dispatcher: Dispatcher,
    /// The server behind each of its nodes.
    pub(super) servers: Vec<usize>,
    pub(super) workload: Workload,
    pub(super) paused_until: Nanos,
    /// When its latest acquisition began, and with which options.
    pub(super) waiting_since: Nanos,
    pub(super) terms: Terms,
    pub(super) nested: u64,
    pub(super) upgrades: u64,
    pub(super) lost: u64,
    /// Connections that have ended, perhaps without its knowledge.
    pub(super) broken_connections: Vec<Id>,
    clock: Clock,
    rng: SmallRng,
    /// The acquisition that is in progress.
    call: Option<Call>,
    /// The innermost guard is the last.
    guards: Vec<Guard>,
    last_fence: u64,
    next_action_at: Nanos,
}

impl Client {
    pub(super) fn new(id: usize, nodes: usize, clock: Clock, seed: u64, workload: Workload) -> Self {
        let names = (0..nodes).map(|node| format!("node{node}"));
        let mut config = Config::new(names, SmallRng::seed_from_u64(!seed).random());
        config.node_timeout = NODE_TIMEOUT;
        config.retry_for = NODE_TIMEOUT * 10;
        let router = Router::new(&config, &[], 2, !seed);

        let is_random = matches!(workload, Workload::Random);
        let mut terms = Terms { keys: [b"k".to_vec()].into(), ..Terms::default() };
        terms.session = is_random && seed.is_multiple_of(3);

        // Only a client that supplies its owner can nest holds.
        if is_random && id % 2 == 1 {
            terms.owner = id.to_string().as_bytes().into();
            terms.own = false;
        }

        Self {
            dispatcher: Dispatcher::new(config, router),
            servers: (0..nodes).collect(),
            workload,
            paused_until: 0,
            waiting_since: 0,
            terms,
            nested: 0,
            upgrades: 0,
            lost: 0,
            broken_connections: Vec::new(),
            clock,
            rng: SmallRng::seed_from_u64(seed),
            call: None,
            guards: Vec::new(),
            last_fence: 0,
            next_action_at: 0,
        }
    }

    /// Whether the application would find one of its guards valid at this moment.
    pub(super) fn has_valid_guard(&mut self, now: Nanos) -> bool {
        self.valid_modes(now).next().is_some()
    }

    pub(super) fn has_exclusive_guard(&mut self, now: Nanos) -> bool {
        self.valid_modes(now).any(|mode| mode == Mode::Exclusive)
    }

    fn valid_modes(&mut self, now: Nanos) -> impl Iterator<Item = Mode> {
        let now = self.local_time(now);
        let coordinator = &mut self.dispatcher.coordinator;
        let is_valid = move |guard: &&Guard| matches!(coordinator.state(guard.lock, now), State::Held { .. });

        self.guards.iter().filter(is_valid).map(|guard| guard.mode)
    }

    /// Whether its session may have ended at the server before the client can know. Then no guarantee applies to it.
    pub(super) fn has_lost_session(&self) -> bool {
        self.terms.session && self.broken_connections.iter().any(|id| self.dispatcher.router.is_shared(*id))
    }

    pub(super) fn is_acquiring(&self) -> bool {
        self.call.is_some()
    }

    /// When this client wants to be woken, in true time.
    pub(super) fn wake_at(&self, now: Nanos) -> Nanos {
        let local_wait =
            self.dispatcher.poll_timeout().since(self.local_time(now)).min(Duration::from_secs(1));
        let timer = now + (nanos(local_wait) as f64 / self.clock.rate) as Nanos;

        // The extra microsecond keeps time moving, in spite of rounding.
        self.next_action_at.min(timer).max(now) + 1000
    }

    /// Gives the dispatcher an input. Returns the token if the client has got the lock or an upgrade by it.
    pub(super) fn step(&mut self, now: Nanos, input: impl FnOnce(&mut Dispatcher)) -> Option<u64> {
        let wall_time = UNIX_EPOCH + Duration::from_micros(self.clock.wall_micros + now / 1000);
        self.dispatcher.set_time(self.local_time(now));
        self.dispatcher.coordinator.set_wall_clock(wall_time);

        input(&mut self.dispatcher);
        self.dispatcher.dispatch();

        if self.next_action_at <= now {
            self.act(now);
            self.dispatcher.dispatch();
        }

        self.finish_acquisition(now)
    }

    /// Handles the outcome of the acquisition in progress, if it has one.
    fn finish_acquisition(&mut self, now: Nanos) -> Option<u64> {
        let outcomes = std::mem::take(&mut self.dispatcher.outcomes);
        let call = self.call?;
        let (_, outcome) = outcomes.into_iter().find(|(operation, _)| *operation == Operation::Lock(call))?;
        self.call = None;

        if matches!(outcome, Outcome::Done(_, Ok(()))) {
            return self.accept_grant(call, now);
        }

        self.next_action_at = now + nanos(self.random_millis(1..100));
        None
    }

    fn accept_grant(&mut self, call: Call, now: Nanos) -> Option<u64> {
        self.dispatcher.coordinator.accept(call, self.local_time(now));
        self.dispatcher.dispatch();

        let lock = call.lock();
        let fence = self.dispatcher.coordinator.fence(lock)?;
        let is_nested = self.guards.iter().any(|guard| guard.lock == lock);
        let is_upgrade = is_nested && fence != self.last_fence;

        self.nested += u64::from(is_nested);
        self.upgrades += u64::from(is_upgrade);

        self.last_fence = fence;
        self.guards.push(Guard { lock, mode: self.terms.mode });
        self.next_action_at = now + nanos(self.hold_time());

        let is_new_grant = !is_nested || is_upgrade;
        (is_new_grant && self.has_valid_guard(now)).then_some(fence)
    }

    fn hold_time(&mut self) -> Duration {
        // A third of the random holds may outlast their lease. The steady workload ignores this draw, but to skip it
        // would change the history of every seed.
        let max_millis = self.pick(&[20, 20, 2 * millis(self.terms.ttl)]);

        match self.workload {
            Workload::Steady { hold } => hold,
            Workload::Random | Workload::Finish => self.random_millis(1..max_millis),
        }
    }

    /// Runs the application's next action.
    fn act(&mut self, now: Nanos) {
        let plan = if self.is_random() { self.pick(&Plan::RANDOM) } else { Plan::STEADY };

        // After a short pause, the next action often comes while this one is still in progress.
        let max_pause = if self.is_random() { self.pick(&[4, 500]) } else { 1 };
        self.next_action_at = now + nanos(self.random_millis(0..max_pause));

        if let Some(call) = self.call.filter(|_| plan.cancels) {
            self.dispatcher.cancel(Operation::Lock(call));
            self.call = None;
        } else if let Some(guard) = self.guards.last() {
            self.act_as_holder(guard.lock, plan, now);
        } else if !self.is_acquiring() && !matches!(self.workload, Workload::Finish) {
            self.acquire_first_guard(plan.wait, now);
        } else if !self.is_random() {
            // There is nothing to do until an acquisition ends.
            self.next_action_at = Nanos::MAX;
        }
    }

    fn act_as_holder(&mut self, lock: LockId, plan: Plan, now: Nanos) {
        let can_nest = !self.is_acquiring() && !self.terms.own && self.guards.len() < MAX_NESTED_GUARDS;
        if plan.nests && can_nest {
            return self.acquire(plan.wait, now);
        }

        match plan.as_holder {
            HolderAction::ReleaseUnlessAcquiring if self.is_acquiring() => {}
            HolderAction::Release | HolderAction::ReleaseUnlessAcquiring => {
                self.lost += u64::from(!self.has_valid_guard(now));
                self.guards.pop();
                self.dispatcher.coordinator.release(lock, self.local_time(now));
            }
            HolderAction::Renew => {
                let ttl = self.random_millis(TTL_MILLIS);
                self.dispatcher.coordinator.renew(lock, Some(ttl), self.local_time(now));
            }
            HolderAction::Downgrade => {
                self.guards.iter_mut().for_each(|guard| guard.mode = Mode::Shared);
                self.dispatcher.coordinator.downgrade(lock, self.local_time(now));
            }
        }
    }

    fn acquire_first_guard(&mut self, wait: WaitKind, now: Nanos) {
        self.terms.renews = !self.is_random() || self.rng.random();

        let is_reentrant = !self.terms.own && self.rng.random_ratio(3, 4);
        self.terms.nth = is_reentrant.then_some(1);

        self.acquire(wait, now);
    }

    fn acquire(&mut self, wait: WaitKind, now: Nanos) {
        self.terms.ttl = self.random_millis(TTL_MILLIS);

        // Most first guards are shared, and most nested ones exclusive. So many nested requests are upgrades.
        let shared_probability = if self.guards.is_empty() { 0.7 } else { 0.3 };
        let is_shared = self.is_random() && self.rng.random_bool(shared_probability);
        self.terms.mode = if is_shared { Mode::Shared } else { Mode::Exclusive };

        self.terms.wait = match wait {
            WaitKind::Try => Wait::Try,
            WaitKind::Timeout => Wait::UpTo(self.random_millis(1..5000)),
            WaitKind::Unlimited => Wait::Unlimited,
        };

        self.waiting_since = now;
        self.call = Some(self.dispatcher.acquire(self.terms.clone(), 1));
    }

    fn is_random(&self) -> bool {
        matches!(self.workload, Workload::Random)
    }

    fn local_time(&self, now: Nanos) -> Moment {
        Moment::at(Duration::from_nanos((now as f64 * self.clock.rate) as u64))
    }

    fn random_millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }
}
