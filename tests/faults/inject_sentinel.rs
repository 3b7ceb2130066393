//! The faults of three machines, each with a server and a Sentinel. Only the Sentinels change roles.

use std::thread;
use std::time::Duration;

use redislock_testkit::{SentinelGroup, Server};

use crate::group::{field, is_primary, order};
use crate::inject_group::{CALM, grants_locks, wait_for};
use crate::plan::{Choice, Fault, Kind};
use crate::stage::Stage;

/// After how long the Sentinels replace a silent primary. A primary does not stop after a shorter stall.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(5);

/// How long to wait for a failover and its quarantine. If they take longer, the run continues.
const RECOVERY: Duration = Duration::from_secs(45);

/// Injects a fault, and returns when all servers run and follow one primary.
pub(crate) fn inject(stage: &Stage, group: &SentinelGroup, fault: &Fault) {
    let is_primary_hit = fault.kind == Kind::PlainFailover || fault.chance(Choice::HitsPrimary, 5, 6);
    let machine = if is_primary_hit { stage.main() } else { (stage.main() + 1) % group.servers.len() };
    let injection = Injection { stage, group, fault, machine };

    match fault.kind {
        Kind::IsolateMachine => injection.isolate(),
        Kind::FreezeServer => injection.freeze(),
        Kind::KillServer => injection.restart(Server::kill9),
        Kind::RestartServer => injection.restart(|server| _ = server.terminate()),
        Kind::PlainFailover => injection.plain_failover(),
        other => unreachable!("{other:?} is no fault of a machine"),
    }

    // Two faults at once can give two holders, as when a primary restarts in a partition.
    wait_for(stage, Duration::MAX, || only_primary(group).is_some());
    stage.set_main(only_primary(group).unwrap_or_else(|| stage.main()));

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
