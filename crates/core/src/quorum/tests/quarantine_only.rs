//! A model of `quarantine yes` without the setting `replicas`: one primary at a time, and a replica that may lag.
//!
//! All short histories are tried. In none may a server grant while a lease runs that it has lost.

use crate::quorum::{QuarantineMode, Quorum, Settings};
use crate::time::shorthand::secs;
use crate::time::{Moment, Span};
use std::collections::HashSet;
use std::vec;
use std::vec::Vec;

const QUARANTINE_TIME: Span = Span::from_secs(1);
const SETTINGS: Settings = Settings { replicas: 0, max_ttl: secs(60), quarantine_time: QUARANTINE_TIME };
const WITH_REPLICAS: Settings = Settings { replicas: 1, ..SETTINGS };

#[derive(Clone, Copy, Debug)]
enum Step {
    Grant,
    /// The replica gets all that the primary has.
    Sync,
    /// The primary crashes, and starts from an AOF that was synced before each reply, or else without data.
    Restart {
        has_aof: bool,
    },
    /// The two servers change roles. A planned failover syncs first.
    FailOver {
        is_planned: bool,
    },
    /// The primary crashes. The replica crashes, too, and is started as the primary from its AOF.
    StartReplicaAsPrimary,
    /// An administrator turns the setting `replicas` on at the primary, and off again.
    TryReplicas,
    /// The primary crashes, and starts without data and with `replicas`. That is turned off before it has a majority.
    RestartWithReplicas,
    /// Two thirds of a lease pass.
    Age,
}

const STEPS: [Step; 10] = [
    Step::Grant,
    Step::Sync,
    Step::Restart { has_aof: true },
    Step::Restart { has_aof: false },
    Step::FailOver { is_planned: true },
    Step::FailOver { is_planned: false },
    Step::StartReplicaAsPrimary,
    Step::TryReplicas,
    Step::RestartWithReplicas,
    Step::Age,
];

#[derive(Clone, PartialEq, Eq, Hash)]
struct Server {
    quorum: Quorum<()>,
    /// The grants that it has, by their index in [`World::deadlines`].
    grants: Vec<usize>,
    /// What its lease file says: until when it may lack leases, and whether a full sync has outdated its AOF.
    lost: Option<Moment>,
    has_had_full_sync: bool,
}

impl Server {
    fn new(quorum: Quorum<()>, grants: Vec<usize>) -> Self {
        Self { quorum, grants, lost: None, has_had_full_sync: false }
    }

    fn start(now: Moment, is_primary: bool, files: Option<&Self>) -> Self {
        let mut quorum = Quorum::new(SETTINGS, is_primary);
        quorum.configure(SETTINGS, QuarantineMode::Yes, now);
        quorum.started(now);

        let Some(files) = files else { return Self::new(quorum, Vec::new()) };
        let lost = files.lost.map(|end| end.min(now.plus(QUARANTINE_TIME)));

        quorum.loading();
        if !files.has_had_full_sync {
            quorum.starts_with_every_grant(lost, now);
        }
        quorum.starts_without_leases_until(lost);

        Self::new(quorum, files.grants.clone())
    }

    fn write_lease_file(&mut self, now: Moment) {
        self.lost = self.quorum.lacks_leases_until(now);
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    primary: Server,
    replica: Server,
    deadlines: Vec<Moment>,
    now: Moment,
    has_two_holders: bool,
}

impl World {
    /// Both servers run, and the quarantine of their start is over.
    fn new() -> Self {
        let now = Moment::from_millis(1);
        let mut world = Self {
            primary: Server::start(now, true, None),
            replica: Server::start(now, false, None),
            deadlines: Vec::new(),
            now,
            has_two_holders: false,
        };

        for step in [Step::Age, Step::Age, Step::Sync] {
            world.play(step);
        }
        world
    }

    fn play(&mut self, step: Step) {
        match step {
            Step::Grant if self.is_in_quarantine() => {}
            Step::Grant => {
                let is_lost = |(grant, deadline): (usize, &Moment)| {
                    *deadline > self.now && !self.primary.grants.contains(&grant)
                };
                self.has_two_holders |= self.deadlines.iter().enumerate().any(is_lost);

                self.primary.grants.push(self.deadlines.len());
                self.deadlines.push(self.now.plus(QUARANTINE_TIME));
            }
            Step::Sync => self.sync(),
            Step::Restart { has_aof } => {
                self.primary = Server::start(self.now, true, has_aof.then_some(&self.primary));
            }
            Step::FailOver { is_planned } => {
                if is_planned {
                    self.sync();
                }

                std::mem::swap(&mut self.primary, &mut self.replica);
                self.replica.quorum.follow();
                self.primary.quorum.promoted(self.now, is_planned);
            }
            Step::StartReplicaAsPrimary => {
                let primary = Server::start(self.now, true, Some(&self.replica));
                self.replica = Server::start(self.now, false, Some(&self.primary));
                self.primary = primary;
            }
            Step::TryReplicas => {
                self.primary.quorum.configure(WITH_REPLICAS, QuarantineMode::Yes, self.now);
                self.primary.quorum.configure(SETTINGS, QuarantineMode::Yes, self.now);
            }
            Step::RestartWithReplicas => {
                let mut quorum = Quorum::new(WITH_REPLICAS, true);
                quorum.started(self.now);
                quorum.configure(SETTINGS, QuarantineMode::Yes, self.now);

                self.primary = Server::new(quorum, Vec::new());
            }
            Step::Age => self.now = self.now.plus(QUARANTINE_TIME.times(2) / 3),
        }

        self.primary.write_lease_file(self.now);
        self.replica.write_lease_file(self.now);
    }

    fn sync(&mut self) {
        let replica = &mut self.replica;
        replica.grants.clone_from(&self.primary.grants);
        replica.has_had_full_sync = true;

        replica.quorum.loading();
        replica.quorum.synced();
        replica.quorum.linked(self.now);

        self.primary.quorum.greet_replica();
        replica.quorum.hear(self.primary.quorum.take_beacon(self.now).unwrap(), self.now);
    }

    fn is_in_quarantine(&self) -> bool {
        self.primary.quorum.quarantine(self.now).is_some()
    }
}

#[test]
fn no_short_history_grants_beside_a_lost_lease() {
    let mut seen = HashSet::new();
    let mut frontier = vec![(World::new(), Vec::new())];

    for _ in 0..8 {
        let mut next = Vec::new();

        for (world, history) in &frontier {
            for step in STEPS {
                let mut world = world.clone();
                let history = [history, &[step][..]].concat();

                world.play(step);
                assert!(!world.has_two_holders, "{history:?}");

                if seen.insert(world.clone()) {
                    next.push((world, history));
                }
            }
        }

        frontier = next;
    }

    assert!(
        seen.iter().filter(|world| world.deadlines.len() > 1).count() > 1_000,
        "too few histories have grants"
    );
}

#[test]
fn only_what_may_lose_a_grant_costs_a_quarantine() {
    let costs_quarantine = |step| {
        let mut world = World::new();
        world.play(Step::Grant);
        world.play(step);
        world.is_in_quarantine()
    };

    assert!(!costs_quarantine(Step::Restart { has_aof: true }));
    assert!(!costs_quarantine(Step::FailOver { is_planned: true }));

    assert!(costs_quarantine(Step::Restart { has_aof: false }));
    assert!(costs_quarantine(Step::FailOver { is_planned: false }));
    assert!(costs_quarantine(Step::StartReplicaAsPrimary));
}
