//! The deadlock search in generated scenes of owners, semaphores, several keys and HOLDING.
//!
//! A simple reference says who is deadlocked. Every cycle must be reported, no other wait may be, and the work must grow
//! about linearly with the number of waits.

use super::memory::{Memory, transact};
use super::random::Random;
use super::world::depth;
use crate::arbiter::Arbiter;
use crate::key::{Db, Key};
use crate::lock::{Limit, Mode};
use crate::owner::Owner;
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, AcquireResult, Fault, Outcome, ReleaseScope, User, Wait,
    WaiterId,
};
use crate::seeds::seeds;
use crate::time::shorthand::ms;
use crate::time::{Moment, Now, Ttl};
use std::collections::{BTreeMap, BTreeSet};
use std::string::{String, ToString};
use std::vec::Vec;
use std::{format, println, vec};

/// The proportions of a scene. They follow from the seed, and are the same at every size.
#[derive(Clone, Copy, Debug)]
struct Shape {
    owners: Count,
    keys: Count,
    percent_semaphores: u8,
    percent_several_keys: u8,
    percent_holding: u8,
    /// The other waits keep a lock order, which gives long chains without cycles.
    percent_out_of_order: u8,
    /// Whether an owner waits for the keys next to its own, rather than for any.
    is_local: bool,
}

#[derive(Clone, Copy, Debug)]
enum Count {
    Fixed(usize),
    OnePerWaits(usize),
}

impl Count {
    fn at(self, waits: usize) -> usize {
        match self {
            Self::Fixed(count) => count,
            Self::OnePerWaits(divisor) => (waits / divisor).max(2),
        }
    }
}

impl Shape {
    fn generate(random: &mut Random) -> Self {
        use Count::{Fixed, OnePerWaits};

        let (owners, keys) = random.pick(&[
            (OnePerWaits(1), OnePerWaits(1)),
            (OnePerWaits(1), OnePerWaits(30)),
            (OnePerWaits(1), Fixed(4)),
            (OnePerWaits(3), OnePerWaits(2)),
            (OnePerWaits(30), OnePerWaits(1)),
            (Fixed(3), OnePerWaits(1)),
        ]);

        Self {
            owners,
            keys,
            percent_semaphores: random.pick(&[0, 30, 100]),
            percent_several_keys: random.pick(&[0, 20, 80]),
            percent_holding: random.pick(&[0, 50]),
            percent_out_of_order: random.pick(&[0, 2, 20, 100]),
            is_local: random.one_in(2),
        }
    }
}

/// The holder of a lease: a task's own owner, or the second owner that its waits name with HOLDING.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Holder {
    task: usize,
    limit: usize,
}

#[derive(Clone, Debug)]
struct Request {
    task: usize,
    keys: Vec<usize>,
    limit: usize,
}

impl Request {
    fn exclusive(task: usize, key: usize) -> Self {
        Self { task, keys: vec![key], limit: 1 }
    }
}

/// Who holds and who waits, as the answers of the arbiter say.
#[derive(Clone, Default)]
struct Reference {
    holders: BTreeMap<usize, Vec<Holder>>,
    /// In the order of their arrival.
    waits: BTreeMap<WaiterId, Request>,
}

impl Reference {
    fn grant(&mut self, request: &Request) {
        for key in &request.keys {
            self.holders.entry(*key).or_default().push(Holder { task: request.task, limit: request.limit });
        }
    }

    fn admits(&self, key: usize, limit: usize) -> bool {
        let holders = self.holders.get(&key).map_or(&[][..], Vec::as_slice);
        holders.len() < holders.iter().map(|holder| holder.limit).fold(limit, usize::min)
    }

    /// The waits that remain if every task releases its locks as soon as it waits for nothing.
    fn deadlocked(&self) -> BTreeSet<WaiterId> {
        let mut rest = self.clone();

        loop {
            let waiting: BTreeSet<usize> = rest.waits.values().map(|request| request.task).collect();
            for holders in rest.holders.values_mut() {
                holders.retain(|holder| waiting.contains(&holder.task));
            }

            let before = rest.waits.len();
            let mut queued = BTreeSet::new();
            for (id, request) in core::mem::take(&mut rest.waits) {
                if request.keys.iter().all(|key| !queued.contains(key) && rest.admits(*key, request.limit)) {
                    rest.grant(&request);
                } else {
                    queued.extend(request.keys.iter().copied());
                    rest.waits.insert(id, request);
                }
            }

            if rest.waits.len() == before {
                return rest.waits.into_keys().collect();
            }
        }
    }

    /// Asserts that the victim is deadlocked, and that waits no younger than it link each task of the cycle to the next.
    fn check_victim(&self, victim: WaiterId, cycle: &[Owner]) {
        assert!(self.deadlocked().contains(&victim), "{:?} is not deadlocked", self.waits[&victim]);

        let task_of = |owner: &Owner| format!("{owner:?}").parse::<usize>().unwrap();
        let tasks: Vec<usize> = cycle.iter().map(task_of).collect();
        assert_eq!(tasks[0], self.waits[&victim].task);

        for (task, next) in tasks.iter().zip(tasks.iter().cycle().skip(1)) {
            let blocks = |id: WaiterId, key: &usize| {
                self.holders.get(key).is_some_and(|holders| holders.iter().any(|holder| holder.task == *next))
                    || self
                        .waits
                        .range(..id)
                        .any(|(_, ahead)| ahead.task == *next && ahead.keys.contains(key))
            };
            let mut own = self.waits.range(..=victim).filter(|(_, request)| request.task == *task);

            assert!(
                own.any(|(id, request)| request.keys.iter().any(|key| blocks(*id, key))),
                "{task} does not wait for {next} in {tasks:?}"
            );
        }
    }
}

struct Scene {
    arbiter: Arbiter,
    memory: Memory,
    now: Now,
    reference: Reference,
    /// The reference is slow, so the largest scenes only ask it at their end.
    checks_each_victim: bool,
    /// The tasks whose waits name a second owner with HOLDING.
    has_second_owner: BTreeSet<usize>,
    refused_at_once: usize,
    refused_later: usize,
}

impl Scene {
    fn new(checks_each_victim: bool) -> Self {
        Self {
            arbiter: Arbiter::new(1_000_000),
            memory: Memory::default(),
            now: Now { at: Moment::from_millis(1), wall_micros: 0 },
            reference: Reference::default(),
            checks_each_victim,
            has_second_owner: BTreeSet::new(),
            refused_at_once: 0,
            refused_later: 0,
        }
    }

    /// Gives out the locks, and then sends so many requests that may wait. A millisecond passes after each hundred.
    fn play(&mut self, seed: u64, waits: usize) -> Shape {
        let mut random = Random::new(seed);
        let shape = Shape::generate(&mut random);
        let (tasks, keys) = (shape.owners.at(waits), shape.keys.at(waits));

        self.has_second_owner = (0..tasks).filter(|_| random.percent(shape.percent_holding)).collect();
        let mut limit = |_| if random.percent(shape.percent_semaphores) { 2 + random.index(3) } else { 1 };
        let limits: Vec<usize> = (0..keys).map(&mut limit).collect();

        for (key, limit) in limits.iter().copied().enumerate() {
            for permit in 0..limit {
                let task = (key * tasks / keys + permit).min(tasks - 1);
                self.hold(&Request { task, keys: vec![key], limit });
            }
        }

        for number in 0..waits {
            let task = random.index(tasks);
            let first_above = ((task + 1) * keys).div_ceil(tasks).min(keys - 1);
            let first = if random.percent(shape.percent_out_of_order) { 0 } else { first_above };
            let range = if shape.is_local && first > 0 { 4.min(keys - first) } else { keys - first };

            let count = if random.percent(shape.percent_several_keys) { 3 } else { 1 };
            let wanted: BTreeSet<usize> = (0..count).map(|_| first + random.index(range)).collect();
            let keys: Vec<usize> = wanted.into_iter().collect();
            let limit = if keys.len() == 1 { limits[keys[0]] } else { 1 };
            self.wait(&Request { task, keys, limit });

            if number % 100 == 99 {
                self.tick();
            }
        }

        shape
    }

    fn send(&mut self, owner: &str, request: &Request, wait: Option<Wait>) -> Result<AcquireResult, Fault> {
        let names: Vec<String> = request.keys.iter().map(ToString::to_string).collect();
        let keys: Vec<Key<'_>> = names.iter().map(|name| Key { db: Db(0), name: name.as_bytes() }).collect();
        let mode = match request.limit {
            1 => Mode::Exclusive,
            limit => Mode::Shared(Limit::new(limit as u32).unwrap()),
        };
        let params = AcquireParams {
            ttl: Ttl::new(ms(1 << 40)).unwrap(),
            mode,
            names_permits: false,
            client: None,
            kind: AcquireKind::Acquire,
        };

        let second = format!("{}b", request.task);
        let holding = [second.as_bytes()];
        let holding = if self.has_second_owner.contains(&request.task) { &holding[..] } else { &[] };

        transact(&mut self.arbiter, &mut self.memory, self.now, |step| {
            step.acquire(&AcquireRequest {
                holding,
                ..AcquireRequest::new(&keys, owner.as_bytes(), &params, wait)
            })
        })
    }

    fn hold(&mut self, request: &Request) {
        let suffix = if self.has_second_owner.contains(&request.task) { "b" } else { "" };

        if let Ok(AcquireResult::Granted(_)) = self.send(&format!("{}{suffix}", request.task), request, None)
        {
            self.reference.grant(request);
        }
    }

    fn wait(&mut self, request: &Request) {
        let owner = request.task.to_string();
        let is_repeat = request.keys.iter().any(|key| {
            let queue = self.arbiter.queues.queue_of(Key { db: Db(0), name: key.to_string().as_bytes() });
            queue.is_some_and(|queue| self.arbiter.queues.request_of(owner.as_bytes(), queue).is_some())
        });
        if is_repeat {
            return;
        }

        match self.send(&owner, request, Some(Wait { until: None, user: User(0) })) {
            Ok(AcquireResult::Granted(_)) => self.reference.grant(request),
            Ok(AcquireResult::Queued(id)) => _ = self.reference.waits.insert(id, request.clone()),
            Err(Fault::Deadlock(cycle)) => {
                let id = self.arbiter.new_waiter_id();
                self.reference.waits.insert(id, request.clone());
                self.refuse(id, &cycle);
                self.refused_at_once += 1;
            }
            Err(Fault::AlreadyHeld(_)) => {}
            other => panic!("{request:?}: {other:?}"),
        }
    }

    fn refuse(&mut self, victim: WaiterId, cycle: &[Owner]) {
        if self.checks_each_victim {
            self.reference.check_victim(victim, cycle);
        }
        self.reference.waits.remove(&victim);
    }

    /// Lets a millisecond pass, and runs the deferred work once.
    fn tick(&mut self) {
        self.now.at = self.now.at.plus(ms(1));
        self.arbiter.hand_off_due(&mut self.memory, self.now);

        for completion in self.arbiter.take_completions() {
            match completion.outcome {
                Outcome::Granted(_) => {
                    let request = self.reference.waits.remove(&completion.waiter).unwrap();
                    self.reference.grant(&request);
                }
                Outcome::Fault(Fault::Deadlock(cycle)) => {
                    self.refuse(completion.waiter, &cycle);
                    self.refused_later += 1;
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Runs so many slices of the deferred search, each when it is due.
    fn run_slices(&mut self, count: usize) {
        for _ in 0..count {
            self.now.at = self.arbiter.deadlocks.due().unwrap();
            self.tick();
        }
    }

    /// Ends the wait of a task for a key, as when its client disconnects.
    fn cancel(&mut self, task: usize, key: usize) {
        let is_cancelled =
            |(_, request): &(&WaiterId, &Request)| request.task == task && request.keys == [key];
        let id = *self.reference.waits.iter().find(is_cancelled).unwrap().0;

        self.reference.waits.remove(&id);
        assert!(self.arbiter.forget(id, self.now.at));
    }

    /// Queues more new tasks for a key than one slice can copy, and uses up the budget. A search that reaches this key is
    /// then deferred. Its first slice runs out of steps, and its second begins a pass, which stops in this queue.
    fn crowd(&mut self, key: usize) {
        for task in 100..4_100 {
            self.wait(&Request::exclusive(task, key));
        }

        self.arbiter.deadlocks.use_up_budget(self.now.at);
    }

    fn finish_searches(&mut self) {
        while self.arbiter.deadlocks.due().is_some() || self.arbiter.has_work(self.now.at) {
            self.tick();
        }
    }

    /// Lets every task release its locks as soon as it waits for nothing. Unless a cycle was missed, all waits end.
    fn assert_that_all_waits_end(&mut self) {
        let mut pending: BTreeMap<usize, usize> = BTreeMap::new();
        for request in self.reference.waits.values() {
            *pending.entry(request.task).or_default() += 1;
        }

        let mut held: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (key, holders) in &self.reference.holders {
            holders.iter().for_each(|holder| held.entry(holder.task).or_default().push(*key));
        }

        let mut running: Vec<usize> =
            held.keys().copied().filter(|task| !pending.contains_key(task)).collect();
        while let Some(task) = running.pop() {
            for key in held.remove(&task).unwrap_or_default() {
                self.release(task, key);
            }

            for completion in self.arbiter.take_completions() {
                assert!(matches!(completion.outcome, Outcome::Granted(_)), "{completion:?}");
                let request = self.reference.waits.remove(&completion.waiter).unwrap();
                held.entry(request.task).or_default().extend(request.keys);

                let count = pending.entry(request.task).or_default();
                *count -= 1;
                running.extend((*count == 0).then_some(request.task));
            }
        }

        assert_eq!(self.arbiter.queues().len(), 0, "a cycle was not reported");
    }

    fn release(&mut self, task: usize, key: usize) {
        let name = key.to_string();

        for owner in [task.to_string(), format!("{task}b")] {
            transact(&mut self.arbiter, &mut self.memory, self.now, |step| {
                step.release(Key { db: Db(0), name: name.as_bytes() }, owner.as_bytes(), ReleaseScope::One)
            })
            .unwrap();
        }
    }
}

#[test]
fn every_cycle_is_reported_and_no_other_wait_when_the_budget_is_used_up() {
    let (mut at_once, mut later) = (0, 0);

    for seed in seeds(100 * u64::from(depth())) {
        let mut scene = Scene::new(true);
        scene.arbiter.deadlocks.use_up_budget(scene.now.at.plus(ms(10)));

        let shape = scene.play(seed, 250);
        scene.finish_searches();

        assert_eq!(scene.reference.deadlocked(), BTreeSet::new(), "seed {seed}: {shape:?}");
        at_once += scene.refused_at_once;
        later += scene.refused_later;
    }

    assert!(at_once > 100 && later > 1_000, "{at_once} were refused at once, and {later} later");
}

#[test]
fn small_scenes_get_every_deadlock_at_once() {
    let mut at_once = 0;

    for seed in seeds(200 * u64::from(depth())) {
        let mut scene = Scene::new(true);
        let shape = scene.play(seed, 60);

        assert_eq!(scene.arbiter.deadlocks.due(), None, "seed {seed}: {shape:?}");
        assert_eq!(scene.reference.deadlocked(), BTreeSet::new(), "seed {seed}: {shape:?}");
        at_once += scene.refused_at_once;
    }

    assert!(at_once > 500, "only {at_once} cycles");
}

#[test]
fn the_work_grows_about_linearly_from_a_thousand_to_ten_thousand_waits() {
    /// A step takes about 100 ns. A search that walked the scene for each wait would take some 50,000 steps a wait.
    const STEPS_PER_WAIT: u64 = 600;

    for seed in 0..12 * u64::from(depth()) {
        for waits in [1_000, 10_000] {
            let mut scene = Scene::new(false);
            let shape = scene.play(seed, waits);
            scene.finish_searches();

            let steps = scene.arbiter.deadlocks.steps() / waits as u64;
            let (at_once, later) = (scene.refused_at_once, scene.refused_later);
            println!(
                "seed {seed}, {waits} waits: {steps} steps each, {at_once} + {later} refused, {:?}",
                scene.now.at
            );

            assert!(steps <= STEPS_PER_WAIT, "seed {seed}, {waits} waits: {steps} steps each, {shape:?}");
            scene.assert_that_all_waits_end();
        }
    }
}

/// A standby node waits for the key of every partition.
#[test]
fn one_owner_that_waits_for_thousands_of_keys_needs_no_deferred_search() {
    let mut scene = Scene::new(false);

    for key in 0..4_000 {
        scene.hold(&Request { task: key + 1, keys: vec![key], limit: 1 });
        scene.wait(&Request { task: 0, keys: vec![key], limit: 1 });
    }

    assert_eq!(scene.arbiter.queues().len(), 4_000);
    assert_eq!(scene.arbiter.deadlocks.due(), None);
}

#[test]
fn a_small_cycle_and_a_second_upgrade_are_refused_at_once_without_any_budget() {
    let mut scene = Scene::new(true);
    scene.arbiter.deadlocks.use_up_budget(Moment::from_millis(1_000));

    for task in 0..3 {
        scene.hold(&Request { task, keys: vec![task], limit: 1 });
    }
    for task in 0..3 {
        scene.wait(&Request { task, keys: vec![(task + 1) % 3], limit: 1 });
    }
    assert_eq!(scene.refused_at_once, 1);

    let key = [Key { db: Db(0), name: b"shared" }];
    let mut reenter = |owner: usize, mode| {
        let params = AcquireParams {
            ttl: Ttl::new(ms(100)).unwrap(),
            mode,
            names_permits: false,
            client: None,
            kind: AcquireKind::Reenter { hold: None },
        };
        transact(&mut scene.arbiter, &mut scene.memory, scene.now, |step| {
            let wait = Some(Wait { until: None, user: User(0) });
            step.acquire(&AcquireRequest::new(&key, format!("reader {owner}").as_bytes(), &params, wait))
        })
    };

    for owner in 0..1_000 {
        assert!(matches!(reenter(owner, Mode::Shared(Limit::NONE)), Ok(AcquireResult::Granted(_))));
    }
    assert!(matches!(reenter(0, Mode::Exclusive), Ok(AcquireResult::Queued(_))));
    assert!(matches!(reenter(1, Mode::Exclusive), Err(Fault::Deadlock(_))));
}

/// The pass works on a copy, and the queues change between its slices.
#[test]
fn a_cycle_that_dissolves_during_the_pass_is_not_reported() {
    const TASKS: usize = 20_000;

    let ring = |slices: usize| {
        let mut scene = Scene::new(false);
        for task in 0..TASKS {
            scene.hold(&Request { task, keys: vec![task], limit: 1 });
        }
        for task in 0..TASKS {
            scene.wait(&Request { task, keys: vec![(task + 1) % TASKS], limit: 1 });
        }

        scene.run_slices(slices);
        scene
    };

    let mut intact = ring(0);
    intact.finish_searches();
    assert_eq!((intact.refused_at_once, intact.refused_later), (0, 1));

    for slices in [2, 12, 22] {
        let mut scene = ring(slices);
        let (oldest, _) = scene.reference.waits.pop_first().unwrap();
        assert!(scene.arbiter.forget(oldest, scene.now.at));

        scene.finish_searches();
        assert_eq!(scene.refused_later, 0);
    }
}

#[test]
fn a_deferred_search_counts_as_work_from_when_it_is_due() {
    let mut scene = Scene::new(false);
    scene.hold(&Request::exclusive(0, 0));
    scene.hold(&Request::exclusive(1, 1));
    scene.wait(&Request::exclusive(0, 1));
    scene.crowd(1);
    scene.wait(&Request::exclusive(1, 0));

    let due = scene.arbiter.deadlocks.due().unwrap();
    assert!(!scene.arbiter.has_work(due.minus(ms(1))));
    assert!(scene.arbiter.has_work(due));
}

#[test]
fn a_cycle_is_found_although_another_wait_of_its_task_ends_during_the_pass() {
    let mut scene = Scene::new(false);

    // Each task holds the key with its own number.
    for task in 0..4 {
        scene.hold(&Request::exclusive(task, task));
    }

    // Tasks 0 and 1 wait for each other. Task 3 makes the queue of key 1 older than that of key 2, so the pass copies
    // the wait for key 2 last.
    scene.wait(&Request::exclusive(3, 1));
    scene.wait(&Request::exclusive(0, 2));
    scene.wait(&Request::exclusive(1, 0));
    scene.crowd(0);
    scene.wait(&Request::exclusive(0, 1));

    // The pass has copied both waits of task 0, but not yet its lease.
    scene.run_slices(2);
    scene.cancel(0, 2);

    scene.finish_searches();
    assert_eq!((scene.refused_at_once, scene.refused_later), (0, 1));
}

#[test]
fn a_cycle_that_an_outdated_copy_hides_is_found_by_a_new_search() {
    let mut scene = Scene::new(false);

    // Each task holds the key with its own number.
    for task in 0..3 {
        scene.hold(&Request::exclusive(task, task));
    }

    // Task 0 waits for tasks 1 and 2. Task 1 waits for task 0, and task 2 waits behind task 0 for key 1.
    scene.wait(&Request::exclusive(1, 0));
    scene.wait(&Request::exclusive(0, 2));
    scene.crowd(0);
    scene.wait(&Request::exclusive(0, 1));
    scene.wait(&Request::exclusive(2, 1));

    // Task 1 gives up, so task 0 gets key 1, and is in a cycle with task 2. The copy lacks that lease.
    scene.run_slices(2);
    scene.cancel(1, 0);
    scene.release(1, 1);

    scene.finish_searches();
    assert_eq!((scene.refused_at_once, scene.refused_later), (0, 1));
}
