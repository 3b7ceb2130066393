//! The faults of three machines, each with a server and a Sentinel. Only the Sentinels change roles.

use std::thread;
use std::time::Duration;

use redislock_testkit::{SentinelGroup, Server};

use crate::group::{field, is_primary, order};
use crate::inject_group::{CALM, grants_locks, wait_for};
use crate::plan::{Choice, Fault, Kind};
use crate::slow;
use crate::stage::Stage;

/// After how long the Sentinels replace a silent primary. The module assumes that no failover is quicker.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(5);

/// The module assumes that no failover follows another within this time.
const BETWEEN_FAILOVERS: Duration = Duration::from_secs(12);

/// How long to wait for a failover and its quarantine, which has a margin of 20 s. If they take longer, the run continues.
const RECOVERY: Duration = Duration::from_secs(45);

/// Injects a fault, and returns when all servers run and follow one primary.
pub(crate) fn inject(stage: &Stage, group: &SentinelGroup, fault: &Fault) {
    let old_primary = stage.main();
    let is_primary_hit = matches!(fault.kind, Kind::PlainFailover | Kind::SlowPrimary)
        || fault.chance(Choice::HitsPrimary, 5, 6);
    let machine = if is_primary_hit { old_primary } else { (old_primary + 1) % group.servers.len() };
    let injection = Injection { stage, group, fault, machine };

    match fault.kind {
        Kind::IsolateMachine => injection.isolate(),
        Kind::FreezeServer => injection.freeze(),
        Kind::KillServer => injection.restart(Server::kill9),
        Kind::RestartServer => injection.restart(|server| _ = server.terminate()),
        Kind::PlainFailover => injection.plain_failover(),
        Kind::SlowPrimary => injection.run_slow_commands(),
        other => unreachable!("{other:?} is no fault of a machine"),
    }

    // Two faults at once can give two holders, as when a primary restarts in a partition.
    wait_for(stage, Duration::MAX, || only_primary(group).is_some());
    stage.set_main(only_primary(group).unwrap_or_else(|| stage.main()));

    if stage.main() != old_primary {
        wait_for(stage, BETWEEN_FAILOVERS, || false);
    }

    if fault.chance(Choice::AwaitsRecovery, 3, 4) {
        wait_for(stage, RECOVERY, || grants_locks(&group.servers[stage.main()]));
        wait_for(stage, CALM, || false);
    }
}

/// The machine of the primary, if all other servers follow it and all Sentinels name it.
fn only_primary(group: &SentinelGroup) -> Option<usize> {
    let primary = group.primary_according_to(0)?;
    let port = group.servers[primary].port().to_string();

    let follows = |server: &Server| {
        field(server, "master_link_status").is_some_and(|status| status == "up")
            && field(server, "master_port").is_some_and(|followed| followed == port)
    };
    let agrees = |machine: usize| {
        group.primary_according_to(machine) == Some(primary)
            && (machine == primary || follows(&group.servers[machine]))
    };

    (is_primary(&group.servers[primary]) && (0..group.servers.len()).all(agrees)).then_some(primary)
}

/// One fault, and the machine that it hits.
struct Injection<'a> {
    stage: &'a Stage,
    group: &'a SentinelGroup,
    fault: &'a Fault,
    machine: usize,
}

impl Injection<'_> {
    fn isolate(&self) {
        self.group.network.partition(&[self.machine]);
        self.outage();
        self.group.network.heal();
    }

    fn freeze(&self) {
        self.stage.note("SIGSTOP: begins".to_owned());
        self.server().stop_signal();

        self.outage();

        self.server().resume();
        self.stage.note("SIGSTOP: over".to_owned());
    }

    /// The server starts in the role that it had, even if it has been replaced.
    fn restart(&self, stop: fn(&Server)) {
        stop(self.server());
        self.outage();
        self.server().restart();
    }

    fn plain_failover(&self) {
        let sentinel = &self.group.sentinels[self.fault.pick(Choice::Server, self.group.sentinels.len())];

        if order(sentinel, &["SENTINEL", "FAILOVER", "primary"]).is_some_and(|reply| !reply.is_error()) {
            wait_for(self.stage, RECOVERY, || self.others().any(is_primary));
        }
    }

    fn run_slow_commands(&self) {
        let length = Duration::from_secs(3) + self.fault.lasts;

        match self.fault.pick(Choice::SlowCommands, 3) {
            0 => slow::back_to_back(self.server(), length),
            1 => slow::series(self.server(), 3, length),
            _ => slow::series(self.server(), 2, 2 * length),
        }

        // Sentinels that have agreed on a failover go on with it, although the primary answers again.
        wait_for(self.stage, DOWN_AFTER, || self.others().any(is_primary));
    }

    /// Waits until a successor has granted locks for a moment, or for a random time that may end in the failover.
    fn outage(&self) {
        if self.machine == self.stage.main() && self.fault.chance(Choice::OutlastsFailover, 1, 2) {
            wait_for(self.stage, RECOVERY, || self.others().any(grants_locks));
            thread::sleep(self.fault.lasts);
        } else {
            wait_for(self.stage, 8 * self.fault.lasts, || false);
        }
    }

    fn server(&self) -> &Server {
        &self.group.servers[self.machine]
    }

    fn others(&self) -> impl Iterator<Item = &Server> {
        self.group.servers.iter().filter(|server| server.port() != self.server().port())
    }
}
