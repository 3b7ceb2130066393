//! The faults of a [`Group`]: failovers, replication lag and restarts with data loss.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use redislock_testkit::Server;

use crate::group::{Group, Manager, is_primary, order};
use crate::plan::{Fault, Kind};
use crate::stage::Stage;

/// How long to wait for Sentinel or the cluster to elect a primary. If the election fails, the run continues.
const ELECTION: Duration = Duration::from_secs(4);

/// How long a group may take to recover before the next fault. A quarter of the faults skip this wait.
const RECOVERY: Duration = Duration::from_secs(9);

/// How long a recovered group runs undisturbed, so that the next fault has leases to lose.
const CALM: Duration = Duration::from_secs(2);

/// How long a primary is partitioned from its replicas: just over the 3 s for which it awaits a missing one.
const PARTITION: Duration = Duration::from_millis(3_100);

/// How long to wait for LOCK.SPARE to take effect.
const SPARING: Duration = Duration::from_millis(500);

/// An ACL user that does not exist. A replica with this `masteruser` can't connect to its primary.
const NOBODY: &str = "nobody";

/// Injects a fault, and returns when all members run and follow one primary.
pub(crate) fn cause(stage: &Stage, group: &Group, fault: &Fault) {
    let count = group.members.len();
    let primary = group.primary(stage.main());
    let replica = (primary + 1 + fault.pick(1, count - 1)) % count;
    let any = &group.members[fault.pick(2, count)];
    let rest = || thread::sleep(fault.lasts);

    match fault.kind {
        // Lag runs concurrently with other faults, so it must not change any roles.
        Kind::Lag => return without_link(&[&group.members[replica]], rest),

        Kind::Crash => {
            group.members[primary].kill9();
            replace(stage, group, primary, replica);
            rest();
            restart(&group.members[primary], None);
        }

        Kind::PromoteLagging => {
            let others = group.members.iter().enumerate().filter(|(member, _)| *member != primary);
            let lagging: Vec<&Server> = match fault.pick(3, 2) {
                0 => others.map(|(_, server)| server).collect(),
                _ => vec![&group.members[replica]],
            };

            without_link(&lagging, || {
                rest();
                group.promote(replica);
                stage.set_main(replica);
            });

            // The old primary keeps serving for a while, and may lose its other replicas first.
            let successor = await_successor(stage, group, primary);
            let others = (0..count).filter(|member| *member != primary && fault.pick(4, 2) == 0);
            others.for_each(|member| group.point(member, successor));
            rest();
        }

        Kind::PromoteInSync => {
            wait_for(stage, RECOVERY, || group.is_in_sync(primary));

            if group.is_in_sync(primary) {
                group.promote(replica);
                stage.set_main(replica);
                rest();
            }
        }

        Kind::PromoteInPartition => {
            wait_for(stage, RECOVERY, || group.is_in_sync(primary));

            if group.is_in_sync(primary) {
                promote_in_partition(stage, group, primary, replica);
                rest();
            }
        }

        Kind::UndoPromotion => {
            group.point(replica, replica);
            if group.manager == Manager::Cluster {
                group.promote(replica);
            }
            (0..count).filter(|member| *member != primary).for_each(|member| group.point(member, replica));
            rest();

            if group.manager == Manager::Cluster {
                group.promote(primary);
            }
        }

        Kind::RestartEmpty => restart(any, None),

        Kind::RestartFromOldDump => {
            order(any, &["SAVE"]);
            let dump = fs::read(any.dir().join("dump.rdb")).ok();

            // Another replica lags, and is promoted with the restarted server as its only follower.
            let is_worst_case = fault.pick(3, 2) == 0;
            let lagging = if is_worst_case { vec![&group.members[replica]] } else { Vec::new() };

            without_link(&lagging, || {
                rest();
                if is_worst_case {
                    group.members[primary].kill9();
                }
                restart(any, dump);
            });

            if is_worst_case {
                replace(stage, group, primary, replica);
                rest();
                restart(&group.members[primary], None);
            }
        }

        Kind::Switch => switch(stage, group, primary, replica),

        Kind::Newcomer => newcomer(stage, group, fault, replica),

        Kind::RestartSpared => {
            spare(stage, &group.members[primary]);
            group.members[replica].kill9();
            rest();
            restart(&group.members[replica], None);
        }

        Kind::PromoteSpared => {
            let is_lagging = fault.pick(3, 2) == 0;
            let lagging = if is_lagging { vec![&group.members[replica]] } else { Vec::new() };

            without_link(&lagging, || {
                spare(stage, &group.members[primary]);
                rest();
                group.promote(replica);
                stage.set_main(replica);
            });
            rest();
        }

        Kind::Freeze => {
            stage.note("SIGSTOP: begins".to_owned());
            group.members[primary].stop_signal();
            replace(stage, group, primary, replica);
            rest();
            group.members[primary].resume();
            stage.note("SIGSTOP: over".to_owned());
            rest();
        }

        other => unreachable!("{other:?} is no fault of a group"),
    }

    settle(stage, group);
    if fault.pick(5, 4) > 0 {
        wait_for(stage, RECOVERY, || grants(&group.members[group.primary(stage.main())]));
        wait_for(stage, CALM, || false);
    }
}

/// Makes all members follow one primary.
pub(crate) fn settle(stage: &Stage, group: &Group) {
    let primary = group.primary(stage.main());

    stage.set_main(primary);
    group.gather(primary);
}

/// Replaces an unresponsive primary. An operator promotes `replica`; Sentinel and the cluster choose for themselves.
fn replace(stage: &Stage, group: &Group, primary: usize, replica: usize) {
    if group.manager == Manager::Person {
        group.promote(replica);
        stage.set_main(replica);
    }

    let successor = await_successor(stage, group, primary);
    if successor != primary {
        let others = (0..group.members.len()).filter(|member| *member != primary);
        others.for_each(|member| group.point(member, successor));
    }
}

fn await_successor(stage: &Stage, group: &Group, primary: usize) -> usize {
    wait_for(stage, ELECTION, || group.primary(stage.main()) != primary);
    group.primary(stage.main())
}

/// Promotes a replica while all are partitioned from the primary. Then waits until that primary regains its majority.
fn promote_in_partition(stage: &Stage, group: &Group, primary: usize, replica: usize) {
    let others = group.members.iter().enumerate().filter(|(member, _)| *member != primary);
    let replicas: Vec<&Server> = others.map(|(_, server)| server).collect();

    without_link(&replicas, || {
        thread::sleep(PARTITION);
        group.promote(replica);
        stage.set_main(replica);
    });

    wait_for(stage, ELECTION, || grants(&group.members[primary]));
}

/// Replaces a replica by a server of another group. The same process plays both, so that the users know its address.
fn newcomer(stage: &Stage, group: &Group, fault: &Fault, replica: usize) {
    group.send_away(replica);
    wait_for(stage, ELECTION, || group.is_ready_elsewhere(replica));

    let primary = group.primary(stage.main());
    let is_sync_late = fault.pick(3, 3) > 0;
    let does_primary_crash = fault.pick(4, 4) > 0;
    let without_sync = if is_sync_late { vec![&group.members[replica]] } else { Vec::new() };

    without_link(&without_sync, || {
        if group.bring_back(replica, primary) && does_primary_crash {
            group.members[primary].kill9();
            group.promote(replica);
            replace(stage, group, primary, replica);
            thread::sleep(fault.lasts);
            restart(&group.members[primary], None);
        }
    });
}

/// Sends LOCK.SPARE until the primary grants without its replica. The fault continues even if that times out.
fn spare(stage: &Stage, primary: &Server) {
    let is_alone =
        || order(primary, &["LOCK.SPARE"]).is_some_and(|reply| !reply.is_error() && reply.int() == 1);
    wait_for(stage, SPARING, is_alone);
}

/// Performs a manual failover.
fn switch(stage: &Stage, group: &Group, primary: usize, replica: usize) {
    let (old, new) = (&group.members[primary], &group.members[replica]);

    match group.manager {
        Manager::Sentinel => group.promote(replica),
        Manager::Cluster => _ = order(new, &["CLUSTER", "FAILOVER"]),
        Manager::Person => {
            order(old, &["FAILOVER", "TO", "127.0.0.1", &new.port().to_string(), "TIMEOUT", "1000"]);
            wait_for(stage, ELECTION, || is_primary(new));
            order(old, &["FAILOVER", "ABORT"]);
            stage.set_main(if is_primary(new) { replica } else { primary });
            return;
        }
    }

    await_successor(stage, group, primary);
}

/// Kills a server, and restarts it from this RDB file, or empty.
fn restart(server: &Server, dump: Option<Vec<u8>>) {
    server.kill9();

    let file = server.dir().join("dump.rdb");
    match dump {
        Some(dump) => fs::write(file, dump).expect("the server's folder can be written"),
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

fn grants(server: &Server) -> bool {
    order(server, &["LOCK.ACQUIRE", "ready", "tester", "1"]).is_some_and(|reply| !reply.is_error())
}

fn wait_for(stage: &Stage, patience: Duration, is_done: impl Fn() -> bool) {
    let end = Instant::now() + patience;

    while !is_done() && Instant::now() < end && !stage.is_over() {
        thread::sleep(Duration::from_millis(50));
    }
}
