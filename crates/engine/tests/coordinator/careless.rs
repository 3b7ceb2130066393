//! Drivers that do only their duties, and are careless about all else.
//!
//! They pass in replies in any order, late, many times or never. They report failures of commands that run after all,
//! give old timestamps, and call any method on any lock. Still, a lock that counts as held must be on record at a
//! majority for all of its validity, tokens must rise, and a lost lock must stay lost.

use std::collections::{HashMap, VecDeque};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redis::Value;
use redislock_engine::{Call, Config, Coordinator, Event, LockId, State, Terms, Transmit, Wait};

use crate::{at, error, ms, words};

/// A server with one exclusive lock.
struct Node {
    holder: Option<Holder>,
    counter: u64,
}

struct Holder {
    owner: String,
    token: u64,
    deadline: u64,
}

impl Node {
    /// A request with WAIT is refused at once, as if its timeout were over.
    fn run(&mut self, words: &[String], now: u64) -> Value {
        let [name, _key, owner, argument, options @ ..] = words else {
            return Value::SimpleString("PONG".into());
        };
        let number: u64 = argument.parse().unwrap_or(0);
        let has_gt = options.iter().any(|option| option == "GT");

        self.holder.take_if(|holder| holder.deadline <= now);
        if name == "LOCK.ACQUIRE" && self.holder.is_none() {
            self.counter += 1;
            self.holder = Some(Holder { owner: owner.clone(), token: self.counter, deadline: now + number });
            return Value::Int(self.counter as i64);
        }

        let Some(holder) = self.holder.as_mut().filter(|holder| holder.owner == *owner) else {
            return Value::Nil;
        };
        match name.as_str() {
            "LOCK.ACQUIRE" => return error(&format!("HELD {} by this owner", holder.token)),
            "LOCK.RENEW" if has_gt => holder.deadline = holder.deadline.max(now + number),
            "LOCK.RENEW" => holder.deadline = now + number,
            "LOCK.FENCE" => holder.token = holder.token.max(number),
            "LOCK.RELEASE" => {
                self.holder = None;
                return Value::Int(0);
            }
            other => panic!("{other}"),
        }

        self.counter = self.counter.max(holder.token);
        Value::Int(holder.token as i64)
    }
}

/// The result of a transmit. Without replies, it is reported as a failure.
#[derive(Clone)]
struct Answer {
    transmit: Transmit,
    replies: Option<Vec<Value>>,
}

struct Driver {
    coordinator: Coordinator,
    /// For each node: the transmits that it has not run yet.
    in_flight: Vec<VecDeque<Transmit>>,
    undelivered: Vec<Answer>,
    delivered: Vec<Answer>,
    requests: Vec<Call>,
    states: HashMap<LockId, State>,
}

#[derive(Debug, Default)]
struct Counts {
    grants: u32,
    renewals: u32,
    losses: u32,
}

impl Driver {
    fn new(nodes: usize, rng: &mut SmallRng) -> Self {
        Self {
            coordinator: Coordinator::new(Config::new(vec!["node"; nodes], rng.random())),
            in_flight: vec![VecDeque::new(); nodes],
            undelivered: Vec::new(),
            delivered: Vec::new(),
            requests: Vec::new(),
            states: HashMap::new(),
        }
    }

    /// Takes one random step, half of the time with an outdated timestamp.
    fn act(&mut self, nodes: &mut [Node], now: u64, rng: &mut SmallRng) {
        let timestamp = if rng.random() { now } else { rng.random_range(0..=now) };
        match rng.random_range(0..100) {
            0..50 => self.carry_command(nodes, now, rng),
            50..90 => self.deliver_answer(timestamp, rng),
            90..97 => self.coordinator.handle_timeout(at(timestamp)),
            _ => self.use_lock(timestamp, rng),
        }

        while let Some(event) = self.coordinator.poll_event() {
            if let Event::Done(call, _) = event {
                self.coordinator.accept(call, at(timestamp));
            }
        }
        while let Some(transmit) = self.coordinator.poll_transmit() {
            self.in_flight[transmit.node()].push_back(transmit);
        }
    }

    /// Lets a random node run its next transmit, or loses that. Sometimes it also reports the following one as failed,
    /// although that will still run.
    fn carry_command(&mut self, nodes: &mut [Node], now: u64, rng: &mut SmallRng) {
        let node = rng.random_range(0..nodes.len());
        let Some(transmit) = self.in_flight[node].pop_front() else { return };

        let run = |command| nodes[node].run(&words(command), now);
        let commands = transmit.commands();
        let replies = rng.random_ratio(9, 10).then(|| commands.iter().map(run).collect());

        if let Some(next) = self.in_flight[node].front().filter(|_| rng.random_ratio(1, 10)) {
            self.undelivered.push(Answer { transmit: next.clone(), replies: None });
        }
        self.undelivered.push(Answer { transmit, replies });
    }

    /// Gives the coordinator a random answer: a new one, or a recent one again. A few are dropped.
    fn deliver_answer(&mut self, timestamp: u64, rng: &mut SmallRng) {
        let answer = if self.undelivered.is_empty() || rng.random_ratio(1, 4) {
            self.delivered.rchunks(30).next().and_then(|recent| recent.choose(rng))
        } else {
            let index = rng.random_range(0..self.undelivered.len());
            self.delivered.push(self.undelivered.swap_remove(index));
            self.delivered.last().filter(|_| rng.random_ratio(19, 20))
        };

        let Some(Answer { transmit, replies }) = answer else { return };
        match replies {
            Some(replies) => self.coordinator.handle_replies(transmit, replies.clone(), at(timestamp)),
            None => self.coordinator.handle_failure(transmit, "timeout", at(timestamp)),
        }
    }

    /// Releases, renews or cancels a recent lock, whatever its state, or requests a new one.
    fn use_lock(&mut self, timestamp: u64, rng: &mut SmallRng) {
        let now = at(timestamp);
        let ttl = ms(rng.random_range(100..1500));
        let recent = self.requests.rchunks(2).next().and_then(|recent| recent.choose(rng));

        match (recent, rng.random_range(0..8)) {
            (Some(call), 0..3) => _ = self.coordinator.release(call.lock(), now),
            (Some(call), 3..5) => _ = self.coordinator.renew(call.lock(), Some(ttl), now),
            (Some(call), 5) => self.coordinator.cancel(*call, now),
            _ if self.states.values().all(|state| matches!(state, State::Lost(_))) => {
                let wait = if rng.random() { Wait::Try } else { Wait::UpTo(ttl) };
                let call = self.coordinator.acquire(Terms { wait, ..Terms::new("k", ttl) }, now);
                self.requests.push(call);
                self.states.insert(call.lock(), State::Acquiring);
            }
            _ => {}
        }
    }

    /// Checks the invariants at the top of this file, for each lock of this driver.
    fn check(
        &mut self,
        nodes: &[Node],
        now: u64,
        last_fence: &mut u64,
        counts: &mut Counts,
    ) -> Result<(), String> {
        for (lock, known) in &mut self.states {
            let state = self.coordinator.state(*lock, at(now));
            let before = std::mem::replace(known, state.clone());

            let State::Held { fence, valid_until } = state else {
                counts.losses += u32::from(matches!(state, State::Lost(_)) && state != before);
                continue;
            };
            match before {
                State::Acquiring if fence > *last_fence => counts.grants += 1,
                State::Held { valid_until: earlier, .. } => {
                    counts.renewals += u32::from(earlier < valid_until)
                }
                _ => return Err(format!("{state:?} follows {before:?} and the token {last_fence}")),
            }
            *last_fence = fence;

            let owner = &self.coordinator.terms(*lock).unwrap().owner;
            let covers =
                |holder: &Holder| holder.owner.as_bytes() == &**owner && at(holder.deadline) >= valid_until;
            let on_record = nodes.iter().filter(|node| node.holder.as_ref().is_some_and(covers)).count();
            if on_record <= nodes.len() / 2 {
                return Err(format!("{state:?} is on record at {on_record} of {} nodes", nodes.len()));
            }
        }

        self.states.retain(|_, state| *state != State::Ended);
        Ok(())
    }
}

/// Runs one history, in which two drivers compete on one to five nodes.
fn play(seed: u64, counts: &mut Counts) -> Result<(), String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let new_node = |_| Node { holder: None, counter: rng.random_range(0..1000) };
    let mut nodes: Vec<Node> = (0..=seed % 5).map(new_node).collect();
    let mut drivers = [(); 2].map(|()| Driver::new(nodes.len(), &mut rng));

    let mut now = 0;
    let mut last_fence = 0;
    for _ in 0..4000 {
        let longest_pause = if rng.random_ratio(1, 200) { 1000 } else { 3 };
        now += rng.random_range(0..longest_pause);

        drivers[rng.random_range(0..2)].act(&mut nodes, now, &mut rng);
        for driver in &mut drivers {
            driver.check(&nodes, now, &mut last_fence, counts)?;
        }
    }
    Ok(())
}

#[test]
fn no_order_repeat_or_delay_of_answers_fools_the_coordinator() {
    let seeds = std::env::var("REDISLOCK_SIM_SEEDS").map_or(100, |seeds| seeds.parse().unwrap());

    let mut counts = Counts::default();
    for seed in redislock_testkit::seeds(seeds) {
        assert_eq!(play(seed, &mut counts), Ok(()), "seed {seed}");
    }

    println!("{counts:?}");
    assert!(counts.grants > 0 && counts.renewals > 0 && counts.losses > 0, "{counts:?}");
}
