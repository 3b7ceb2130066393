//! A primary has reason for doubt, but was not replaced. Its holders keep their locks.

use super::support::{
    LEASE, NEVER, STALL, SWITCH, assert_refusing, let_survey_pass, replicated, stall, try_lock,
    until_granting, until_granting_without_a_replica, until_refusing, watched,
};
use crate::support::group::{settled, until_field};
use crate::support::{TIMEOUT, send_at_once};
use redislock_testkit::{Client, Cluster, Fsync, SentinelGroup, Server, eventually, on_every_server};
use std::thread::sleep;
use std::time::Duration;

const RENEW: &str = "LOCK.RENEW b anna 30000";

/// Takes the default lease, and renews it late enough to be recovered after a crash. Returns its token.
fn hold(primary: &Server) -> i64 {
    let mut anna = primary.connect();
    let token = anna.run("LOCK.ACQUIRE b anna 30000").int();

    sleep(Duration::from_millis(1_100));
    assert_eq!(anna.run(RENEW).int(), token);
    let_survey_pass(primary);

    token
}

/// Returns the token of a renewal that has waited behind a slow command.
fn renew_after_slow_command(anna: &mut Client, seconds: u64) -> i64 {
    send_at_once(anna, &[&format!("DEBUG SLEEP {seconds}"), RENEW]);
    anna.set_patience(LEASE);

    anna.read().assert_ok();
    anna.read().int()
}

#[test]
fn a_series_of_slow_commands_costs_no_renewal() {
    on_every_server(|version| {
        let (primary, _replicas) = replicated::<1>(&Server::builder(version));
        let token = hold(&primary);
        let mut anna = primary.connect();

        for _ in 0..5 {
            assert_eq!(renew_after_slow_command(&mut anna, 6), token);
            sleep(Duration::from_millis(300));
        }

        until_granting(&primary);
    });
}

/// The replica is busy with the same write, or loads its data, or its machine is off.
#[test]
fn a_slow_command_costs_no_renewal_while_the_only_replica_does_not_answer() {
    on_every_server(|version| {
        let group = watched(version, 1);
        let primary = &group.servers[0];
        let token = hold(primary);

        group.servers[1].stop_signal();
        assert_eq!(renew_after_slow_command(&mut primary.connect(), 13), token);

        let_survey_pass(primary);
        assert_refusing(primary);
        assert_eq!(primary.info("lock_renewing"), "1");
        assert_eq!(primary.connect().run(RENEW).int(), token);

        until_granting_without_a_replica(primary);
        assert_eq!(primary.connect().run(RENEW).int(), token);
    });
}

/// No replica could end the doubt, so recurring slow commands would cost all jobs their locks.
#[test]
fn a_stall_pauses_nothing_while_the_only_replica_is_down() {
    on_every_server(|version| {
        let group = watched(version, 1);
        let primary = &group.servers[0];
        sleep(SWITCH);

        group.servers[1].kill9();
        sleep(SWITCH);
        let token = hold(primary);

        stall(primary, STALL);
        try_lock(&mut primary.connect()).int();
        assert_eq!(primary.connect().run(RENEW).int(), token);
    });
}

/// A Sentinel reconnects if its ping has waited for half of its timeout, and that looks like a failover.
#[test]
fn recurring_slow_commands_do_not_prolong_the_doubt_after_a_replica_has_died() {
    // A Sentinel replaces a connection only if it is older than this.
    const OLD_CONNECTION: Duration = Duration::from_secs(15);
    const DOWN_AFTER: Duration = Duration::from_secs(5);
    const SLOW_COMMAND: Duration = Duration::from_millis(3_900);

    on_every_server(|version| {
        let group = SentinelGroup::start(&Server::builder(version), DOWN_AFTER);
        let primary = &group.servers[0];
        sleep(OLD_CONNECTION);
        let token = hold(primary);

        group.servers[2].kill9();
        stall(primary, SLOW_COMMAND);
        until_refusing(primary);

        eventually(LEASE, || {
            sleep(Duration::from_secs(8));
            primary.connect().run(RENEW);

            stall(primary, SLOW_COMMAND);
            primary.info("lock_stopped") == "0"
        });
        assert_eq!(primary.connect().run(RENEW).int(), token);
    });
}

#[test]
fn a_restart_does_not_wait_for_a_replica_that_was_removed() {
    on_every_server(|version| {
        let group = watched(version, 2);
        let primary = &group.servers[0];
        sleep(SWITCH);

        group.servers[2].kill9();
        sleep(SWITCH);
        let token = hold(primary);

        primary.restart();
        until_granting(primary);
        assert_eq!(primary.connect().run(RENEW).int(), token);
    });
}

#[test]
fn a_primary_under_sentinel_recovers_its_renewed_leases_after_a_crash() {
    on_every_server(|version| {
        let group = SentinelGroup::start(&Server::builder(version), NEVER);
        let primary = &group.servers[0];
        let token = hold(primary);

        primary.kill9();
        primary.restart();
        assert_eq!(settled(&mut primary.connect(), RENEW).int(), token);
    });
}

/// The replica comes back only later, so the answers of the other primaries must suffice.
#[test]
fn a_primary_of_a_cluster_recovers_its_renewed_leases_after_a_crash() {
    on_every_server(|version| {
        let cluster = Cluster::start(version, 3);
        let (primary, replica) = (cluster.node(0), cluster.add_replica(0, |builder| builder));
        let_survey_pass(primary);
        let token = hold(primary);

        replica.stop_signal();
        primary.kill9();
        primary.restart();

        // This gives up before the voters have had their time to demote it.
        eventually(Duration::from_secs(10), || primary.info("lock_stopped") == "0");
        eventually(TIMEOUT, || !primary.connect().run(RENEW).is_error());
        assert_eq!(primary.connect().run(RENEW).int(), token);
    });
}

/// The Sentinels reconnect, as they do for a successor.
#[test]
fn sentinel_reset_just_after_a_scale_in_pauses_only_new_grants() {
    on_every_server(|version| {
        let group = SentinelGroup::start(&Server::builder(version).aof(Fsync::Always), NEVER);
        let primary = &group.servers[0];
        let token = hold(primary);
        let reset = || {
            group.sentinels.iter().for_each(|sentinel| _ = sentinel.connect().run("SENTINEL RESET *").int())
        };

        group.servers[2].kill9();
        reset();
        until_refusing(primary);

        reset();
        group.sentinels[1..].iter().for_each(Server::kill9);
        until_field(primary, "connected_slaves", "1");

        let mut anna = primary.connect();
        eventually(LEASE, || {
            assert_eq!(anna.run(RENEW).int(), token);
            primary.info("lock_stopped") == "0"
        });
    });
}
