//! Random histories of a primary and a replica with the default settings: crashes, power losses, restarts and promotions.
//!
//! In none may a lock be granted while another client may rely on its lease. As the guarantees say, a long lease whose last
//! change has not reached the disk or the replica is protected only for Q after that change. Once the file has the end of a lease,
//! that lease must not come back. And without a replica, a renewed lease that the file has must outlast a crash.

use super::server::{Flaw, Machine, Server};
use super::{LONG, NOW, Q, lease};
use crate::lock::{Change, Lease, Limit, Mode};
use crate::owner::Owner;
use crate::quorum::tests::dice::Dice;
use crate::seeds::seeds;
use crate::time::shorthand::{ms, secs};
use crate::time::{Moment, Span};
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
    /// The primary's drain recovers one lease.
    Recover,
    Save,
    SaveReplica,
    /// The primary begins a snapshot that does not become its dump.
    Fork,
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

const STEPS: [(usize, Step); 19] = [
    (12, Step::Acquire),
    (4, Step::Renew),
    (3, Step::Release),
    (4, Step::Tick),
    (10, Step::Age),
    (3, Step::Flush),
    (3, Step::Sync),
    (2, Step::Recover),
    (3, Step::Save),
    (1, Step::SaveReplica),
    (2, Step::Fork),
    (3, Step::Replicate),
    (2, Step::Crash),
    (1, Step::PowerLoss),
    (1, Step::Stop { saves: true }),
    (1, Step::Stop { saves: false }),
    (1, Step::CrashReplica),
    (2, Step::FailOver { is_planned: true }),
    (1, Step::FailOver { is_planned: false }),
];

impl Step {
    fn needs_replica(self) -> bool {
        matches!(self, Self::SaveReplica | Self::Replicate | Self::CrashReplica | Self::FailOver { .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    TwoHolders,
    EndedLeaseIsBack,
    RenewedLeaseIsLost,
}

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
    changed: Moment,
    protected_until: Moment,
    /// Whether the lease was renewed at an age above a second, and the machine has not booted since.
    is_renewed: bool,
    /// At the primary and at the replica.
    stages: [Stage; 2],
}

/// A lease that its holder has released.
struct Release {
    owner: Owner,
    stages: [Stage; 2],
}

const JUST_CHANGED: [Stage; 2] = [Stage::InMemory, Stage::Missing];

const PRIMARY: usize = 0;
const REPLICA: usize = 1;

struct World {
    servers: [Server; 2],
    promises: Vec<Promise>,
    releases: Vec<Release>,
    is_alone: bool,
    dice: Dice,
    now: Moment,
    grants: usize,
    harm: Option<Harm>,
}

impl World {
    fn new(seed: u64, flaw: Option<Flaw>) -> Self {
        let is_alone = seed.is_multiple_of(4);
        let machine = Machine {
            has_synced_aof: seed.is_multiple_of(3),
            loads_diskless: seed.is_multiple_of(5),
            is_alone,
            flaw,
            ..Machine::default()
        };
        let servers = [true, false].map(|is_primary| Server::start(machine.clone(), is_primary, NOW));
        let mut world = Self {
            servers,
            promises: Vec::new(),
            releases: Vec::new(),
            is_alone,
            dice: Dice::new(seed),
            now: NOW,
            grants: 0,
            harm: None,
        };

        // A replica that never had a link is no copy of anything.
        world.play(Step::Replicate);
        world.play(Step::Sync);
        world
    }

    fn pause(&self) -> Span {
        self.servers[PRIMARY].quorum.quarantine(self.now).map_or(Span::ZERO, |running| running.left)
    }

    fn play(&mut self, step: Step) {
        if self.is_alone && step.needs_replica() {
            return;
        }

        self.now = self.now.plus(ms(2));
        let (now, pause) = (self.now, self.pause());
        let is_recovering = self.servers[PRIMARY].is_recovering();

        match step {
            Step::Acquire => self.acquire(),
            Step::Renew | Step::Release => self.renew_or_release(step == Step::Renew),
            Step::Tick => self.servers.iter_mut().for_each(|server| server.tick(now)),
            Step::Age => self.now = now.plus(self.dice.pick(&[ms(300), Q / 3, Q / 3, Q + ms(1_100)])),
            Step::Flush => self.advance(PRIMARY, Stage::Written),
            Step::Sync => {
                [PRIMARY, REPLICA].into_iter().for_each(|server| self.advance(server, Stage::Synced))
            }
            Step::Recover => self.servers[PRIMARY].recover(1, now),
            Step::Save => self.servers[PRIMARY].save(now),
            Step::SaveReplica => self.servers[REPLICA].save(now),
            Step::Fork => self.servers[PRIMARY].fork(now),
            Step::Replicate => self.replicate(),
            Step::Crash => self.restart(PRIMARY, Stage::Written),
            Step::CrashReplica => self.restart(REPLICA, Stage::Written),
            Step::PowerLoss => {
                let machine = &mut self.servers[PRIMARY].machine;
                machine.file = machine.synced_file.clone();
                machine.boots += 1;

                self.promises.iter_mut().for_each(|promise| promise.is_renewed = false);
                self.restart(PRIMARY, Stage::Synced);
            }
            Step::Stop { saves } => {
                self.advance(PRIMARY, Stage::Synced);
                self.servers[PRIMARY].stop(saves, now);
                self.restart(PRIMARY, Stage::Synced);
            }
            Step::FailOver { is_planned } => self.fail_over(is_planned),
        }

        assert!(self.pause() <= Q, "a pause of {:?}", self.pause());
        if matches!(step, Step::Stop { saves: true } | Step::FailOver { is_planned: true }) && !is_recovering
        {
            assert!(self.pause() <= pause, "{step:?} has lost nothing, but costs a pause");
        }
    }

    fn ttl(&mut self) -> Span {
        self.dice.pick(&[Q / 10, Q, LONG])
    }

    /// The holders of a lock at the primary.
    fn open(&mut self, name: u8) -> Vec<(Owner, Lease)> {
        let holders = self.servers[PRIMARY].open(name, self.now);
        let mut known = self.releases.iter().filter(|release| release.stages[PRIMARY] != Stage::Missing);

        if known.any(|release| holders.iter().any(|(holder, _)| *holder == release.owner)) {
            self.harm = Some(Harm::EndedLeaseIsBack);
        }
        holders
    }

    fn acquire(&mut self) {
        let name = u8::try_from(self.dice.below(KEYS)).unwrap();
        let mode = self.dice.pick(&[Mode::Exclusive, Mode::Exclusive, Mode::Shared(Limit::NONE)]);
        let (now, ttl) = (self.now, self.ttl());
        let excludes = |other: &Lease| mode == Mode::Exclusive || other.mode == Mode::Exclusive;

        if self.open(name).iter().any(|(_, lease)| excludes(lease)) || self.pause() > Span::ZERO {
            return;
        }

        let is_rival = |other: &Promise| other.name == name && excludes(&other.lease);
        if self.promises.iter().any(|other| is_rival(other) && other.protected_until > now) {
            self.harm = Some(Harm::TwoHolders);
        }
        self.promises.retain(|other| !is_rival(other));
        self.grants += 1;

        let owner = Owner::new(format!("client {}", self.grants).as_bytes()).unwrap();
        self.promise(name, owner, Lease { mode, ..lease(now.as_millis(), now, ttl) });
    }

    fn renew_or_release(&mut self, renews: bool) {
        if self.promises.is_empty() {
            return;
        }

        let Promise { name, owner, lease: old, is_renewed, stages, .. } =
            self.promises.swap_remove(self.dice.below(self.promises.len()));
        let (now, ttl) = (self.now, self.ttl());

        // A client whose lease is not on record learns that it has lost it.
        if self.open(name).iter().all(|(holder, _)| *holder != owner) {
            if self.is_alone && is_renewed && old.runs(now) && stages[PRIMARY] != Stage::Missing {
                self.harm = Some(Harm::RenewedLeaseIsLost);
            }
            return;
        }

        if renews {
            self.promise(name, owner, Lease { deadline: lease(0, now, ttl).deadline, ..old });
        } else {
            self.servers[PRIMARY].write(name, &owner, Change::Removed, now);
            self.releases.push(Release { owner, stages: JUST_CHANGED });
        }
    }

    fn promise(&mut self, name: u8, owner: Owner, lease: Lease) {
        self.servers[PRIMARY].write(name, &owner, Change::Set(lease), self.now);

        let (changed, protected_until) = (self.now, self.now.plus(lease.left(self.now)));
        let is_renewed = changed.since(lease.since) > secs(1);
        self.promises.push(Promise {
            name,
            owner,
            lease,
            changed,
            protected_until,
            is_renewed,
            stages: JUST_CHANGED,
        });
    }

    /// The stages of all promises and releases.
    fn stages(&mut self) -> impl Iterator<Item = &mut [Stage; 2]> {
        let of_promises = self.promises.iter_mut().map(|promise| &mut promise.stages);

        of_promises.chain(self.releases.iter_mut().map(|release| &mut release.stages))
    }

    fn advance(&mut self, server: usize, stage: Stage) {
        match stage {
            Stage::Synced => self.servers[server].sync(),
            _ => self.servers[server].flush(),
        }

        for stages in self.stages().filter(|stages| stages[server] != Stage::Missing) {
            stages[server] = stages[server].max(stage);
        }
    }

    fn replicate(&mut self) {
        let [primary, replica] = &mut self.servers;
        replica.catch_up(primary, self.now);

        for stages in self.stages() {
            stages[REPLICA] = stages[PRIMARY].min(Stage::InMemory);
        }
    }

    /// Starts a server again, which keeps the changes that have come so far.
    fn restart(&mut self, server: usize, kept: Stage) {
        let machine = self.servers[server].machine.clone();
        self.servers[server] = Server::start(machine, server == PRIMARY, self.now);
        self.servers[PRIMARY].lose_replica();

        for stages in self.stages().filter(|stages| stages[server] < kept) {
            stages[server] = Stage::Missing;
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

        // Without the setting `replicas`, only a primary that refuses to grant is safe.
        self.servers.swap(PRIMARY, REPLICA);
        self.stages().for_each(|stages| stages.swap(PRIMARY, REPLICA));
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

/// Plays one history. Returns its steps if they do harm, and otherwise the number of its grants.
fn play(seed: u64, flaw: Option<Flaw>) -> Result<usize, (Harm, Vec<Step>)> {
    let mut world = World::new(seed, flaw);
    let mut history = Vec::new();

    for _ in 0..STEPS_PER_HISTORY {
        let step = world.dice.pick_by_weight(&STEPS);
        history.push(step);
        world.play(step);

        if let Some(harm) = world.harm {
            return Err((harm, history));
        }
    }

    Ok(world.grants)
}

#[test]
fn no_random_history_does_harm_or_has_a_needless_pause() {
    let histories =
        seeds(5_000).map(|seed| play(seed, None).unwrap_or_else(|steps| panic!("{seed}: {steps:?}")));

    assert!(histories.sum::<usize>() > 10_000, "too few histories have grants");
}

/// In these histories, the dump's copy of a renewed lease expires during the recovery, and the server then restarts again.
#[test]
fn a_lease_outlasts_the_expiry_of_its_older_copy() {
    for seed in [1_741_666_474, 2_773_672_679, 3_107_310_043] {
        assert_eq!(play(seed, None).err(), None, "{seed}");
    }
}

#[test]
fn each_flaw_does_harm() {
    for (flaw, harm) in [
        (Flaw::RepliesBeforeTheHeader, Harm::TwoHolders),
        (Flaw::RecoversNothing, Harm::TwoHolders),
        (Flaw::CommandsSkipTheRecovery, Harm::TwoHolders),
        (Flaw::ForgetsItsQuarantine, Harm::TwoHolders),
        (Flaw::PromotionCoversNothing, Harm::TwoHolders),
        (Flaw::ReplicaNotesNoSnapshot, Harm::TwoHolders),
        (Flaw::ReplicaNotesNoRecord, Harm::TwoHolders),
        (Flaw::SendsNoBeacon, Harm::TwoHolders),
        (Flaw::KeepsNoShortLeases, Harm::RenewedLeaseIsLost),
        (Flaw::OverlooksSnapshots, Harm::EndedLeaseIsBack),
        (Flaw::TakesEachForkForADump, Harm::EndedLeaseIsBack),
    ] {
        let is_found = |seed| play(seed, Some(flaw)).is_err_and(|(done, _)| done == harm);

        assert!((0..20_000).any(is_found), "{flaw:?}");
    }
}
