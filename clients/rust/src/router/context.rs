//! What all parts of the router share. The time and the random seed come from outside, so a simulation can replay it.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redislock_engine::{Config, Id, Moment};

use super::connections::Connections;
use crate::report::Report;

pub(super) struct Context {
    pub(super) now: Moment,
    /// No deadline is earlier than this.
    pub(super) wake_at: Moment,
    pub(super) node_timeout: Duration,
    pub(super) connections: Connections,
    pub(super) reports: Vec<Report>,
    rng: SmallRng,
    last_id: Id,
}

impl Context {
    pub(super) fn new(config: &Config, seed: u64) -> Self {
        Self {
            now: Moment::default(),
            wake_at: Moment::NEVER,
            node_timeout: config.node_timeout,
            connections: Connections::default(),
            reports: Vec::new(),
            rng: SmallRng::seed_from_u64(seed),
            last_id: 0,
        }
    }

    /// Makes sure that the router's timers run no later than `deadline`.
    pub(super) fn wake_by(&mut self, deadline: Moment) {
        self.wake_at = self.wake_at.min(deadline);
    }

    pub(super) fn next_id(&mut self) -> Id {
        self.last_id += 1;
        self.last_id
    }

    /// Returns a random delay of at most `longest`, so that clients don't all retry at the same moment.
    pub(super) fn jitter(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(self.rng.random())
    }
}
