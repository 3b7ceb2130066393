//! Random histories of a primary and a replica with the default settings: crashes, power losses, restarts and promotions.
//!
//! In none may a lock be granted while another client may rely on its lease. As the guarantees say, a long lease whose last
//! change has not reached the disk or the replica is protected only for Q after that change.

use super::server::{Flaw, Machine, Server};
use super::{LONG, NOW, Q, lease};
use crate::lock::{Change, Lease};
use crate::owner::Owner;
use crate::quorum::tests::dice::Dice;
use crate::seeds::seeds;
use crate::time::Millis;
use std::format;
use std::vec::Vec;

const KEYS: usize = 3;
const STEPS_PER_HISTORY: usize = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Acquire,
    Renew,
    Release,
    Tick,
    Age,
    /// The primary's writing thread runs.
    Flush,
    /// The threads of both servers run.
    Sync,
    Save,
    Replicate,
    Crash,
    PowerLoss,
    Stop {
        saves: bool,
    },
    CrashReplica,
    FailOver {
        is_planned: bool,
    },
}

const STEPS: [(usize, Step); 16] = [
    (12, Step::Acquire),
    (4, Step::Renew),
    (3, Step::Release),
    (4, Step::Tick),
    (10, Step::Age),
    (3, Step::Flush),
    (3, Step::Sync),
    (1, Step::Save),
    (3, Step::Replicate),
    (2, Step::Crash),
    (1, Step::PowerLoss),
    (1, Step::Stop { saves: true }),
    (1, Step::Stop { saves: false }),
    (1, Step::CrashReplica),
    (2, Step::FailOver { is_planned: true }),
    (1, Step::FailOver { is_planned: false }),
];

/// How far the last change of a lease has come at one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Missing,
    InMemory,
    Written,
    Synced,
}

/// A lease that a client relies on.
struct Promise {
    name: u8,
    owner: Owner,
    lease: Lease,
    changed: Millis,
    protected_until: Millis,
    /// At the primary and at the replica.
    stages: [Stage; 2],
}

const PRIMARY: usize = 0;
const REPLICA: usize = 1;

struct World {
    servers: [Server; 2],
    promises: Vec<Promise>,
    dice: Dice,
    now: Millis,
    grants: usize,
    has_two_holders: bool,
}

impl World {
    fn new(seed: u64, flaw: Option<Flaw>) -> Self {
        let machine = Machine { has_synced_aof: seed.is_multiple_of(3), flaw, ..Machine::default() };
        let servers = [true, false].map(|is_primary| Server::start(machine.clone(), is_primary, NOW));
        let mut world = Self {
            servers,
            promises: Vec::new(),
            dice: Dice::new(seed),
            now: NOW,
            grants: 0,
            has_two_holders: false,
        };

        // A replica that never had a link is no copy of anything.
        world.play(Step::Replicate);
        world.play(Step::Sync);
        world
    }

    fn pause(&self) -> u64 {
        self.servers[PRIMARY].quorum.quarantine(self.now).map_or(0, |running| running.left)
    }

    fn play(&mut self, step: Step) {
        self.now = self.now.plus(2);
        let (now, pause) = (self.now, self.pause());

        match step {
            Step::Acquire => self.acquire(),
            Step::Renew | Step::Release => self.renew_or_release(step == Step::Renew),
            Step::Tick => self.servers.iter_mut().for_each(|server| server.tick(now)),
            Step::Age => self.now = now.plus(self.dice.pick(&[300, Q / 3, Q / 3, Q + 1_100])),
            Step::Flush => self.advance(PRIMARY, Stage::Written),
            Step::Sync => {
                [PRIMARY, REPLICA].into_iter().for_each(|server| self.advance(server, Stage::Synced))
            }
            Step::Save => self.servers[PRIMARY].save(),
            Step::Replicate => self.replicate(),
            Step::Crash => self.restart(PRIMARY, Stage::Written),
            Step::CrashReplica => self.restart(REPLICA, Stage::Written),
            Step::PowerLoss => {
                let machine = &mut self.servers[PRIMARY].machine;
                machine.file = machine.synced_file.clone();
                machine.boots += 1;
                self.restart(PRIMARY, Stage::Synced);
            }
            Step::Stop { saves } => {
                self.advance(PRIMARY, Stage::Synced);
                self.servers[PRIMARY].stop(saves, now);
                self.restart(PRIMARY, Stage::Synced);
            }
            Step::FailOver { is_planned } => self.fail_over(is_planned),
        }

        assert!(self.pause() <= Q, "a pause of {} ms", self.pause());
        if matches!(step, Step::Stop { saves: true } | Step::FailOver { is_planned: true }) {
            assert!(self.pause() <= pause, "{step:?} has lost nothing, but costs a pause");
        }
    }

    fn ttl(&mut self) -> u64 {
        self.dice.pick(&[Q / 10, Q, LONG])
    }

    fn acquire(&mut self) {
        let name = u8::try_from(self.dice.below(KEYS)).unwrap();
        let (now, ttl) = (self.now, self.ttl());
        let holder = self.servers[PRIMARY].holder(name);

        if self.pause() > 0 || holder.as_ref().is_some_and(|(_, lease)| lease.runs(now)) {
            return;
        }
        if let Some((expired, _)) = holder {
            self.servers[PRIMARY].write(name, &expired, Change::Removed, now);
        }

        self.has_two_holders |=
            self.promises.iter().any(|other| other.name == name && other.protected_until > now);
        self.promises.retain(|other| other.name != name);
        self.grants += 1;

        let owner = Owner::new(format!("client {}", self.grants).as_bytes()).unwrap();
        self.promise(name, owner, lease(now.get(), now, ttl));
    }

    fn renew_or_release(&mut self, renews: bool) {
        if self.promises.is_empty() {
            return;
        }

        let Promise { name, owner, lease: old, .. } =
            self.promises.swap_remove(self.dice.below(self.promises.len()));
        let (now, ttl) = (self.now, self.ttl());

        // A client whose lease is not on record learns that it has lost it.
        if self.servers[PRIMARY]
            .holder(name)
            .is_none_or(|(holder, lease)| holder != owner || !lease.runs(now))
        {
            return;
        }

        if renews {
            self.promise(name, owner, Lease { deadline: lease(0, now, ttl).deadline, ..old });
        } else {
            self.servers[PRIMARY].write(name, &owner, Change::Removed, now);
        }
    }

    fn promise(&mut self, name: u8, owner: Owner, lease: Lease) {
        self.servers[PRIMARY].write(name, &owner, Change::Set(lease), self.now);

        let (changed, protected_until) = (self.now, self.now.plus(lease.left(self.now)));
        let stages = [Stage::InMemory, Stage::Missing];
        self.promises.push(Promise { name, owner, lease, changed, protected_until, stages });
    }

    fn advance(&mut self, server: usize, stage: Stage) {
        match stage {
            Stage::Synced => self.servers[server].sync(),
            _ => self.servers[server].flush(),
        }

        for promise in self.promises.iter_mut().filter(|promise| promise.stages[server] != Stage::Missing) {
            promise.stages[server] = promise.stages[server].max(stage);
        }
    }

    fn replicate(&mut self) {
        let [primary, replica] = &mut self.servers;
        replica.catch_up(primary, self.now);

        for promise in &mut self.promises {
            promise.stages[REPLICA] = promise.stages[PRIMARY].min(Stage::InMemory);
        }
    }

    /// Starts a server again, which keeps the changes that have come so far.
    fn restart(&mut self, server: usize, kept: Stage) {
        let machine = self.servers[server].machine.clone();
        self.servers[server] = Server::start(machine, server == PRIMARY, self.now);

        for promise in self.promises.iter_mut().filter(|promise| promise.stages[server] < kept) {
            promise.stages[server] = Stage::Missing;
        }
        self.weaken_missing_promises();

        // A replica connects to its primary right after its start.
        if server == REPLICA {
            self.replicate();
        }
    }

    fn fail_over(&mut self, is_planned: bool) {
        if is_planned {
            self.replicate();
        }

        // Without the setting `replicas`, only a primary that has stopped granting is safe.
        self.servers.swap(PRIMARY, REPLICA);
        self.promises.iter_mut().for_each(|promise| promise.stages.swap(PRIMARY, REPLICA));
        self.servers[REPLICA].follow(self.now);
        self.servers[PRIMARY].promote(is_planned, self.now);
        self.weaken_missing_promises();

        // A replica's header is on the disk long before it takes over again.
        self.advance(REPLICA, Stage::Synced);
    }

    fn weaken_missing_promises(&mut self) {
        for promise in self.promises.iter_mut().filter(|promise| promise.stages[PRIMARY] == Stage::Missing) {
            promise.protected_until = promise.protected_until.min(promise.changed.plus(Q));
        }
    }
}

/// Plays one history. Returns its steps if it has two holders, and otherwise the number of its grants.
fn play(seed: u64, flaw: Option<Flaw>) -> Result<usize, Vec<Step>> {
    let mut world = World::new(seed, flaw);
    let mut history = Vec::new();

    for _ in 0..STEPS_PER_HISTORY {
        let step = world.dice.pick_by_weight(&STEPS);
        history.push(step);
        world.play(step);

        if world.has_two_holders {
            return Err(history);
        }
    }

    Ok(world.grants)
}

#[test]
fn no_random_history_has_two_holders_or_a_needless_pause() {
    let histories =
        seeds(5_000).map(|seed| play(seed, None).unwrap_or_else(|steps| panic!("{seed}: {steps:?}")));

    assert!(histories.sum::<usize>() > 10_000, "too few histories have grants");
}

#[test]
fn each_flaw_gives_two_holders() {
    for flaw in [
        Flaw::RepliesBeforeTheHeader,
        Flaw::RestoresNothing,
        Flaw::ForgetsItsQuarantine,
        Flaw::PromotionCoversNothing,
        Flaw::ReplicaNotesNothing,
        Flaw::SendsNoBeacon,
    ] {
        assert!((0..5_000).any(|seed| play(seed, Some(flaw)).is_err()), "{flaw:?}");
    }
}
