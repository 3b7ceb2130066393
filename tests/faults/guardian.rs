//! Simulated users of the Rust client, which acquires and renews locks on a majority of independent nodes.

use std::thread;
use std::time::Duration;

use fastrand::Rng;
use redislock_client::blocking::Locker;
use redislock_testkit::{Reply, login};

use crate::history::{At, Event, Mode, Request, Verb};
use crate::stage::Stage;

/// There are fewer keys than users, so that the locks are contended.
pub(crate) const KEYS: [&str; 3] = ["a", "b", "c"];

/// A user with its own `Locker`.
pub(crate) struct Guardian<'s> {
    stage: &'s Stage,
    index: usize,
    rng: Rng,
    life: u32,
    locker: Locker,
    events: Vec<Event>,
}

impl<'s> Guardian<'s> {
    pub(crate) fn new(stage: &'s Stage, index: usize, seed: u64) -> Self {
        let is_far = index % 3 == 2;
        let url = |server| login::url(stage.port_of(server, is_far));
        let settings = redislock_client::Locker::builder()
            .nodes((0..stage.servers().len()).map(url))
            .node_timeout(Duration::from_millis(stage.max_ttl / 4))
            .retry_for(Duration::from_millis(150));
        let locker = Locker::new(settings).expect("good settings");
        let rng = Rng::with_seed(seed.wrapping_mul(1_000).wrapping_add(index as u64));
        Self { stage, index, rng, life: 0, locker, events: Vec::new() }
    }

    /// Uses locks until the run ends. Returns the history as the guards reported it.
    pub(crate) fn live(mut self) -> Vec<Event> {
        while !self.stage.is_over() {
            self.use_a_lock();
            thread::sleep(Duration::from_millis(self.rng.u64(5..80)));
        }
        self.events
    }

    fn use_a_lock(&mut self) {
        self.life += 1;
        let key = self.rng.choice(KEYS).expect("there are keys");
        let max_ttl = self.stage.max_ttl;
        let request = self.locker.lock(key).ttl(Duration::from_millis(self.rng.u64(max_ttl / 2..=max_ttl)));
        let sent = self.stage.now();
        let limit = self.stage.wait(self.rng.u64(1..3 * max_ttl));
        let outcome = self.locker.acquire_within(&request, Duration::from_millis(limit));
        let granted = self.stage.now();

        let take = self.request(key, limit);
        let guard = match outcome {
            Ok(guard) => guard,
            Err(error) => {
                // Injected faults must cause only retryable errors.
                assert!(error.is_retryable(), "{error}");
                return self.write_down(take, sent, granted, Reply::Nil);
            }
        };

        let (end, mut sure) = (granted + Duration::from_millis(self.rng.u64(0..500)), granted);
        // The guard renews in the background, so the lease's deadline is known only by polling `validity`.
        loop {
            let (now, validity) = (self.stage.now(), guard.validity());
            if validity.is_zero() {
                break;
            }
            sure = now + validity;
            if now > end {
                break;
            }
            thread::sleep(Duration::from_millis(10));
        }

        // Record the grant and its renewals as one lease.
        let until = sure.min(self.stage.now());
        let ttl = u64::try_from((until - sent).as_millis()).expect("a short run");
        let fence = i64::try_from(guard.fence()).expect("below 2^53");
        self.write_down(Request { ttl, ..take.clone() }, sent, granted, Reply::Int(fence));

        // The release may fail. Unreachable nodes then keep the lease until it expires.
        let _ = guard.release();
        self.write_down(Request { verb: Verb::Release, ..take }, until, self.stage.now(), Reply::Int(0));
    }

    fn request(&self, key: &str, wait: u64) -> Request {
        Request {
            verb: Verb::Acquire,
            keys: vec![key.to_owned()],
            owner: format!("g{}.{}", self.index, self.life),
            ttl: 0,
            mode: Mode::Exclusive,
            permits: 1,
            wait: Some(wait),
            session: false,
            reclaim: None,
        }
    }

    fn write_down(&mut self, request: Request, sent: At, ended: At, reply: Reply) {
        self.events.push(Event {
            client: self.index,
            request,
            sent,
            ended,
            reply: Some(reply),
            ignored: false,
        });
    }
}
