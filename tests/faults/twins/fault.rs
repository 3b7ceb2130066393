//! The faults of a run with twins. They last for seconds, since a default lease outlasts any shorter one.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use redislock_testkit::{Network, Server};

use crate::group::{Group, Manager, order};
use crate::inject_group::wait_for;
use crate::slow;
use crate::stage::Stage;

/// How long to wait for the voters to replace a primary. If they take longer, the run continues.
const ELECTION: Duration = Duration::from_secs(45);

/// A partition of this length outlasts a failover and its quarantine.
const LONG_PARTITION: Duration = Duration::from_secs(80);

/// For how long replicas stay away. A lease that is not renewed meanwhile ends.
const ABSENCE: Duration = Duration::from_secs(20);

/// A fault. It hits the primary, unless it names a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// One slow command of up to 25 s.
    Stall,
    /// Two commands of 3 to 4.5 s, without a pause.
    SlowPair,
    /// Five commands of 6 s, with short pauses.
    SlowSeries,
    /// Up to six commands of up to 9 s, with short pauses.
    RandomSeries,
    /// A write of 13 s, which the replicas then repeat.
    SlowWrite,
    /// A command of 6 to 8 s while the machine of the only replica is silent.
    StallWithoutReplica,
    /// SIGKILL, and a start up to 12 s later.
    Crash,
    /// The same with SIGTERM.
    Restart,
    /// All members stop. The primary starts after 12 s, and the replicas much later.
    RestartBeforeReplicas,
    /// The primary's machine is silently cut off from the others. Clients still reach it.
    Isolation,
    /// The same for the machine of one replica.
    ReplicaIsolation,
    /// The primary's machine stops for good, and closes no connection.
    SilentDeath,
    /// A plain SENTINEL FAILOVER, or CLUSTER FAILOVER.
    ManualFailover,
}

/// The servers that a fault hits. Member 0 is the primary.
pub(super) struct Injection<'a> {
    pub(super) stage: &'a Stage,
    pub(super) group: &'a Group,
    pub(super) network: &'a Network,
    pub(super) rng: Rng,
}

impl<'a> Injection<'a> {
    /// Injects a fault, and returns how long it has lasted.
    pub(super) fn inject(mut self, fault: Fault) -> Duration {
        let primary = self.primary();
        let began = self.stage.now();

        match fault {
            Fault::Stall => slow::stall(primary, self.draw_millis(3_000..25_000)),
            Fault::SlowPair => slow::back_to_back(primary, self.draw_millis(3_000..4_500)),
            Fault::SlowSeries => slow::series(primary, 5, Duration::from_secs(6)),
            Fault::RandomSeries => {
                slow::series(primary, self.rng.usize(2..=6), self.draw_millis(1_000..9_000));
            }
            Fault::SlowWrite => self.slow_write(),
            Fault::StallWithoutReplica => self.stall_without_replica(),

            Fault::Crash => self.restart(Server::kill9),
            Fault::Restart => self.restart(|server| _ = server.terminate()),
            Fault::RestartBeforeReplicas => self.restart_before_replicas(),

            Fault::Isolation => {
                let is_long = self.rng.u8(..3) == 0;
                let length = if is_long { LONG_PARTITION } else { self.draw_millis(3_000..25_000) };
                self.isolate(0, length);
            }
            Fault::ReplicaIsolation => self.isolate(1, 2 * ABSENCE),
            Fault::SilentDeath => self.die_silently(),
            Fault::ManualFailover => self.manual_failover(),
        }

        self.stage.now() - began
    }

    fn slow_write(&self) {
        let length = Duration::from_secs(13);
        slow::stall(self.primary(), length);

        thread::scope(|scope| {
            for replica in self.replicas() {
                scope.spawn(move || slow::stall(replica, length));
            }
        });
    }

    fn stall_without_replica(&mut self) {
        self.network.partition(&[1]);
        thread::sleep(self.draw_millis(1_000..5_000));

        slow::stall(self.primary(), self.draw_millis(6_000..8_000));

        thread::sleep(ABSENCE);
        self.network.heal();
    }

    /// The server starts as a primary, even if it has been replaced.
    fn restart(&mut self, stop: fn(&Server)) {
        stop(self.primary());
        thread::sleep(self.draw_millis(500..12_000));
        self.primary().restart();
    }

    fn restart_before_replicas(&self) {
        for member in &self.group.members {
            member.terminate();
        }

        thread::sleep(Duration::from_secs(12));
        self.primary().restart();

        thread::sleep(ABSENCE);
        self.replicas().iter().for_each(Server::restart);
    }

    fn isolate(&self, machine: usize, length: Duration) {
        self.network.partition(&[machine]);
        thread::sleep(length);
        self.network.heal();
    }

    fn die_silently(&self) {
        self.network.partition(&[0]);
        self.primary().stop_signal();
        self.await_successor();
    }

    fn manual_failover(&self) {
        match self.group.manager {
            Manager::Cluster => _ = order(&self.replicas()[0], &["CLUSTER", "FAILOVER"]),
            Manager::Sentinel | Manager::Person => self.group.promote(1),
        }

        self.await_successor();
    }

    fn await_successor(&self) {
        wait_for(self.stage, ELECTION, || self.group.primary(0) != 0);
    }

    fn primary(&self) -> &'a Server {
        &self.group.members[0]
    }

    fn replicas(&self) -> &'a [Server] {
        &self.group.members[1..]
    }

    fn draw_millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.u64(range))
    }
}
