//! The faults of a [`Group`]: failovers, replication lag and restarts with data loss.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use redislock_testkit::Server;

use crate::group::{Group, Manager, is_primary, order};
use crate::plan::{Choice, Fault, Kind};
use crate::stage::Stage;

/// How long to wait for Sentinel or the cluster to elect a primary. If the election fails, the run continues.
const ELECTION: Duration = Duration::from_secs(4);

/// How long a group may take to recover before the next fault. A quarter of the faults skip this wait.
const RECOVERY: Duration = Duration::from_secs(9);

/// How long a recovered group runs undisturbed, so that the next fault has leases to lose.
pub(crate) const CALM: Duration = Duration::from_secs(2);

/// How long a primary is partitioned from its replicas: just over the 3 s for which it awaits a missing one.
const PARTITION: Duration = Duration::from_millis(3_100);

/// How long to wait for LOCK.SPARE to take effect.
const SPARING: Duration = Duration::from_millis(500);

/// An ACL user that does not exist. A replica with this `masteruser` can't connect to its primary.
const NOBODY: &str = "nobody";

/// Injects a fault, and returns when all members run and follow one primary.
pub(crate) fn inject(stage: &Stage, group: &Group, fault: &Fault) {
    let injection = Injection::new(stage, group, fault);

    match fault.kind {
        // Lag runs concurrently with other faults, so it must not change any roles.
        Kind::Lag => return injection.lag(),

        Kind::Crash => injection.crash_primary(),
        Kind::Freeze => injection.freeze_primary(),
        Kind::PromoteLagging => injection.promote_lagging(),
        Kind::PromoteInSync => injection.promote_in_sync(),
        Kind::PromoteInPartition => injection.promote_in_partition(),
        Kind::UndoPromotion => injection.undo_promotion(),
        Kind::RestartEmpty => restart(injection.member_to_restart(), None),
        Kind::RestartFromOldDump => injection.restart_from_old_rdb(),
        Kind::Switch => injection.manual_failover(),
        Kind::Newcomer => injection.replace_replica_by_newcomer(),
        Kind::RestartSpared => injection.restart_spared(),
        Kind::PromoteSpared => injection.promote_spared(),
        other => unreachable!("{other:?} is no fault of a group"),
    }

    settle(stage, group);

    if fault.chance(Choice::AwaitsRecovery, 3, 4) {
        wait_for(stage, RECOVERY, || grants_locks(&group.members[injection.current_primary()]));
        wait_for(stage, CALM, || false);
    }
}

/// Makes all members follow one primary.
pub(crate) fn settle(stage: &Stage, group: &Group) {
    let primary = group.primary(stage.main());

    stage.set_main(primary);
    group.gather(primary);
}

/// One fault, and the members that it affects.
#[derive(Clone, Copy)]
struct Injection<'a> {
    stage: &'a Stage,
    group: &'a Group,
    fault: &'a Fault,
    /// The index of the member that was the primary when the fault began.
    primary: usize,
    /// The index of a random other member.
    replica: usize,
}

/// One method for each [`Kind`].
impl<'a> Injection<'a> {
    fn new(stage: &'a Stage, group: &'a Group, fault: &'a Fault) -> Self {
        let count = group.members.len();
        let primary = group.primary(stage.main());
        let replica = (primary + 1 + fault.pick(Choice::Replica, count - 1)) % count;

        Self { stage, group, fault, primary, replica }
    }

    fn lag(&self) {
        without_link(&[self.replica_server()], || self.sleep());
    }

    fn crash_primary(&self) {
        self.primary_server().kill9();
        self.replace_dead_primary();
    }

    fn freeze_primary(&self) {
        self.stage.note("SIGSTOP: begins".to_owned());
        self.primary_server().stop_signal();

        self.fail_over();
        self.sleep();

        self.primary_server().resume();
        self.stage.note("SIGSTOP: over".to_owned());
        self.sleep();
    }

    fn promote_lagging(&self) {
        let do_all_lag = self.fault.pick(Choice::LaggingReplicas, 2) == 0;
        let lagging = if do_all_lag { self.all_replica_servers() } else { vec![self.replica_server()] };

        without_link(&lagging, || {
            self.sleep();
            self.promote_replica();
        });

        // The old primary keeps serving for a while, and may lose its other replicas first.
        let successor = self.await_successor();
        if self.fault.pick(Choice::ReplicasFollowEarly, 2) == 0 {
            self.point_replicas_at(successor);
        }
        self.sleep();
    }

    fn promote_in_sync(&self) {
        if self.await_sync() {
            self.promote_replica();
            self.sleep();
        }
    }

    /// Promotes a replica while all are partitioned from the primary. Then waits until that primary regains its majority.
    fn promote_in_partition(&self) {
        if !self.await_sync() {
            return;
        }

        without_link(&self.all_replica_servers(), || {
            thread::sleep(PARTITION);
            self.promote_replica();
        });

        wait_for(self.stage, ELECTION, || grants_locks(self.primary_server()));
        self.sleep();
    }

    /// The stage keeps its main server, so [`settle`] makes the promoted replica follow the old primary again.
    fn undo_promotion(&self) {
        let is_cluster = self.group.manager == Manager::Cluster;

        self.group.point(self.replica, self.replica);
        if is_cluster {
            self.group.promote(self.replica);
        }
        self.point_replicas_at(self.replica);
        self.sleep();

        if is_cluster {
            self.group.promote(self.primary);
        }
    }

    fn restart_from_old_rdb(&self) {
        let member = self.member_to_restart();

        // If SAVE fails, the file can be that of a full sync, with the deadlines of another wall clock. A start from it can
        // drop a long lease and keep its receipt. The guarantee allows that loss, but the history checker can't see it.
        let is_saved = order(member, &["SAVE"]).is_some_and(|reply| !reply.is_error());
        let rdb = fs::read(member.dir().join("dump.rdb")).ok().filter(|_| is_saved);

        // In the worst case, another replica lags, and is promoted with the restarted server as its only follower.
        let is_worst_case = self.fault.pick(Choice::LaggingReplicas, 2) == 0;

        without_link(self.replica_if(is_worst_case).as_slice(), || {
            self.sleep();
            if is_worst_case {
                self.primary_server().kill9();
            }
            restart(member, rdb);
        });

        if is_worst_case {
            self.replace_dead_primary();
        }
    }

    fn manual_failover(&self) {
        match self.group.manager {
            Manager::Person => return self.run_failover_command(),
            Manager::Sentinel => self.group.promote(self.replica),
            Manager::Cluster => _ = order(self.replica_server(), &["CLUSTER", "FAILOVER"]),
        }

        self.await_successor();
    }

    /// Replaces a replica by a server of another group. The same process plays both, so that the users know its address.
    fn replace_replica_by_newcomer(&self) {
        self.group.send_away(self.replica);
        wait_for(self.stage, ELECTION, || self.group.is_ready_elsewhere(self.replica));

        // The group may have elected another primary meanwhile.
        let injection = Self { primary: self.current_primary(), ..*self };
        let is_sync_late = self.fault.chance(Choice::NewcomerSyncsLate, 2, 3);
        let does_primary_crash = self.fault.chance(Choice::PrimaryCrashes, 3, 4);

        without_link(self.replica_if(is_sync_late).as_slice(), || {
            if self.group.bring_back(self.replica, injection.primary) && does_primary_crash {
                injection.primary_server().kill9();
                self.group.promote(self.replica);
                injection.replace_dead_primary();
            }
        });
    }

    fn restart_spared(&self) {
        self.spare();
        self.replica_server().kill9();

        self.sleep();
        restart(self.replica_server(), None);
    }

    fn promote_spared(&self) {
        let is_lagging = self.fault.pick(Choice::LaggingReplicas, 2) == 0;

        without_link(self.replica_if(is_lagging).as_slice(), || {
            self.spare();
            self.sleep();
            self.promote_replica();
        });
        self.sleep();
    }
}

/// The steps that the faults are made of.
impl<'a> Injection<'a> {
    fn primary_server(&self) -> &'a Server {
        &self.group.members[self.primary]
    }

    fn replica_server(&self) -> &'a Server {
        &self.group.members[self.replica]
    }

    fn replica_if(&self, condition: bool) -> Option<&'a Server> {
        condition.then(|| self.replica_server())
    }

    /// The indexes of all members but the old primary.
    fn all_replicas(&self) -> impl Iterator<Item = usize> {
        (0..self.group.members.len()).filter(|member| *member != self.primary)
    }

    fn all_replica_servers(&self) -> Vec<&'a Server> {
        self.all_replicas().map(|member| &self.group.members[member]).collect()
    }

    /// A random member, which may be the primary.
    fn member_to_restart(&self) -> &'a Server {
        &self.group.members[self.fault.pick(Choice::RestartedMember, self.group.members.len())]
    }

    fn current_primary(&self) -> usize {
        self.group.primary(self.stage.main())
    }

    /// Sleeps for the duration of the fault.
    fn sleep(&self) {
        thread::sleep(self.fault.lasts);
    }

    fn promote_replica(&self) {
        self.group.promote(self.replica);
        self.stage.set_main(self.replica);
    }

    fn point_replicas_at(&self, successor: usize) {
        for member in self.all_replicas() {
            self.group.point(member, successor);
        }
    }

    /// Replaces an unresponsive primary. An operator promotes `replica`; Sentinel and the cluster choose for themselves.
    fn fail_over(&self) {
        if self.group.manager == Manager::Person {
            self.promote_replica();
        }

        let successor = self.await_successor();
        if successor != self.primary {
            self.point_replicas_at(successor);
        }
    }

    /// Fails over from a primary that was killed, and later restarts that server without data.
    fn replace_dead_primary(&self) {
        self.fail_over();
        self.sleep();
        restart(self.primary_server(), None);
    }

    fn run_failover_command(&self) {
        let (old, new) = (self.primary_server(), self.replica_server());

        order(old, &["FAILOVER", "TO", "127.0.0.1", &new.port().to_string(), "TIMEOUT", "1000"]);
        wait_for(self.stage, ELECTION, || is_primary(new));
        order(old, &["FAILOVER", "ABORT"]);

        self.stage.set_main(if is_primary(new) { self.replica } else { self.primary });
    }

    /// Returns the index of the new primary, or that of the old one if the election fails.
    fn await_successor(&self) -> usize {
        wait_for(self.stage, ELECTION, || self.current_primary() != self.primary);
        self.current_primary()
    }

    /// Returns whether the replicas got in sync in time.
    fn await_sync(&self) -> bool {
        wait_for(self.stage, RECOVERY, || self.group.is_in_sync(self.primary));
        self.group.is_in_sync(self.primary)
    }

    /// Sends LOCK.SPARE until the primary grants without its replica. The fault continues even if that times out.
    fn spare(&self) {
        wait_for(self.stage, SPARING, || {
            let reply = order(self.primary_server(), &["LOCK.SPARE"]);
            reply.is_some_and(|reply| !reply.is_error() && reply.int() == 1)
        });
    }
}

/// Kills a server, and restarts it from this RDB file, or empty.
fn restart(server: &Server, rdb: Option<Vec<u8>>) {
    server.kill9();

    let file = server.dir().join("dump.rdb");
    match rdb {
        Some(rdb) => fs::write(file, rdb).expect("the server's folder can be written"),
        None => _ = fs::remove_file(file),
    }

    // Sentinel's CONFIG REWRITE may have saved the invalid credentials of `without_link`.
    let configuration = server.config_file();
    let text = fs::read_to_string(&configuration).expect("the server has a configuration");
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains(NOBODY)).collect();
    fs::write(configuration, lines.join("\n")).expect("the server's folder can be written");

    server.restart();
}

/// Breaks the replication links of these replicas during `meanwhile`, by giving them invalid credentials. A proxy
/// can't do that, because Sentinel and the cluster use the servers' real addresses.
fn without_link(replicas: &[&Server], meanwhile: impl FnOnce()) {
    let log_in_as = |replica, name| {
        order(replica, &["CONFIG", "SET", "masteruser", name]);
        order(replica, &["CONFIG", "SET", "masterauth", name]);
    };

    for replica in replicas {
        log_in_as(replica, NOBODY);
        order(replica, &["CLIENT", "KILL", "TYPE", "master"]);
    }

    meanwhile();
    replicas.iter().for_each(|replica| log_in_as(replica, ""));
}

pub(crate) fn grants_locks(server: &Server) -> bool {
    order(server, &["LOCK.ACQUIRE", "ready", "tester", "1"]).is_some_and(|reply| !reply.is_error())
}

/// Waits for a condition, but gives up at the timeout or at the end of the run.
pub(crate) fn wait_for(stage: &Stage, timeout: Duration, is_done: impl Fn() -> bool) {
    let began = Instant::now();

    while !is_done() && began.elapsed() < timeout && !stage.is_over() {
        thread::sleep(Duration::from_millis(50));
    }
}
