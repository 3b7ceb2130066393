//! Users who run one job after another, each under a lock of its own that they renew. They also look at the locks of
//! their last jobs, which a crash must not bring back.

use std::time::Duration;

use super::{User, one_in};
use crate::history::{Event, Outcome, Request, Verb};

/// The TTL of a job's short lease, in milliseconds, and the `quarantine-time` of its server. It has room for a renewal to
/// reach the lease file, and for a restart after that.
pub(crate) const SHORT_TTL: u64 = 3_000;

/// The longest time that a job takes, in milliseconds.
const LONGEST_JOB: u64 = 6_000;

/// At the locks of how many finished jobs a user looks.
const REMEMBERED: usize = 3;

impl User<'_> {
    /// Runs jobs until the run ends, and returns the recorded events.
    pub(crate) fn run_jobs(mut self) -> Vec<Event> {
        let mut finished: Vec<String> = Vec::new();

        while !self.stage.is_over() {
            self.life += 1;
            let key = format!("job:{}", self.name());
            let ttl = if self.rng.bool() { SHORT_TTL } else { self.stage.max_ttl };
            let take = Request { ttl, ..self.request(Verb::Acquire, &[&key]) };

            if matches!(self.ask(take.clone()), Some(Outcome::Held(_))) {
                self.run_job(take, &finished);
                finished.insert(0, key);
                finished.truncate(REMEMBERED);
            }

            self.look_at_one_of(&finished);
            self.pause(50, 150);
        }

        self.events
    }

    /// Renews the lease for a while. Then it releases, or shortens the lease and lets it expire.
    fn run_job(&mut self, take: Request, finished: &[String]) {
        let end = self.stage.now() + Duration::from_millis(self.rng.u64(..LONGEST_JOB));
        let renewal = Request { verb: Verb::Renew, ..take };

        while self.stage.now() < end && !self.stage.is_over() {
            self.look_at_one_of(finished);
            self.pause(100, 300);

            if self.ask(renewal.clone()) == Some(Outcome::No) {
                return;
            }
        }

        if one_in(&mut self.rng, 4) {
            self.ask(Request { ttl: 20, ..renewal });
        } else {
            self.ask(Request { verb: Verb::Release, ..renewal });
        }
    }

    fn look_at_one_of(&mut self, keys: &[String]) {
        if let Some(key) = self.rng.choice(keys) {
            let query = self.request(Verb::Info, &[key]);
            self.ask(query);
        }
    }
}
