//! Events in which the primary is not replaced, and must go on granting.

use super::support::{NEVER, SILENCE, SWITCH, assert_no_pause, freeze_machine, let_survey_pass, replicated};
use crate::support::group::until_field;
use crate::support::syncs::start_tool;
use crate::support::{TIMEOUT, command_calls};
use redislock_testkit::{SentinelGroup, Server, Version, eventually, on_every_server, wait_in_sync};
use std::thread::sleep;

fn three_machines(version: Version) -> SentinelGroup {
    SentinelGroup::start(&Server::builder(version), NEVER)
}

#[test]
fn silent_replicas_cause_no_pause_without_sentinel() {
    on_every_server(|version| {
        let (primary, replicas) = replicated::<2>(&Server::builder(version));

        replicas.iter().for_each(Server::stop_signal);
        assert_no_pause(&primary, || sleep(SILENCE));
    });
}

#[test]
fn silent_replicas_cause_no_pause_if_the_sentinels_are_heard_or_have_left() {
    on_every_server(|version| {
        let group = three_machines(version);

        assert_no_pause(&group.servers[0], || {
            group.servers[1..].iter().for_each(Server::stop_signal);
            sleep(SILENCE);

            group.sentinels.iter().for_each(Server::kill9);
            sleep(SILENCE);
        });
    });
}

/// A Sentinel also hangs while its name server is silent. Afterwards it is in TILT mode.
#[test]
fn sentinels_that_hang_cause_no_pause_if_half_of_the_replicas_are_heard() {
    on_every_server(|version| {
        let group = three_machines(version);

        assert_no_pause(&group.servers[0], || {
            group.sentinels.iter().for_each(Server::stop_signal);
            group.servers[1].stop_signal();
            sleep(SILENCE);

            group.sentinels.iter().for_each(Server::resume);
            for sentinel in &group.sentinels {
                eventually(TIMEOUT, || sentinel.log().contains("+tilt"));
            }
            let_survey_pass(&group.servers[0]);
        });
    });
}

/// Its replica is the only one, and it has two of the three Sentinels.
#[test]
fn one_machine_that_goes_down_causes_no_pause() {
    on_every_server(|version| {
        let group = SentinelGroup::start_with(vec![Server::builder(version); 2], 2, NEVER);
        let primary = &group.servers[0];

        let settings = Server::builder(version)
            .sentinel_of(primary)
            .config("sentinel monitor", format!("primary {} 2", group.host_and_port(0)))
            .config("sentinel down-after-milliseconds", format!("primary {}", NEVER.as_millis()));
        let third_sentinel = group.network.start(1, settings);
        eventually(TIMEOUT, || third_sentinel.log().contains("+sentinel "));

        freeze_machine(&group, 1);
        third_sentinel.stop_signal();
        assert_no_pause(primary, || sleep(SILENCE));
    });
}

#[test]
fn a_rolling_restart_and_the_removal_of_all_other_machines_cause_no_pause() {
    on_every_server(|version| {
        let group = three_machines(version);
        let primary = &group.servers[0];

        assert_no_pause(primary, || {
            for machine in [1, 2] {
                // Two Sentinels that have just connected when a replica leaves are a sign of a failover.
                sleep(SWITCH);
                group.sentinels[machine].restart();
                group.servers[machine].restart();
                wait_in_sync(primary, &group.servers[machine]);
            }

            sleep(SWITCH);
            for machine in [1, 2] {
                group.sentinels[machine].kill9();
                group.servers[machine].kill9();
            }
            sleep(SILENCE);
        });
    });
}

/// A pod that moves to another node leaves its connections behind.
#[test]
fn machines_that_return_with_new_addresses_one_after_another_cause_no_pause() {
    on_every_server(|version| {
        let group = three_machines(version);
        let primary = &group.servers[0];

        let mut replacements = Vec::new();

        assert_no_pause(primary, || {
            for machine in [1, 2] {
                freeze_machine(&group, machine);

                let replica = Server::builder(version).config("replicaof", group.host_and_port(0));
                let replica = group.network.start(machine + 2, replica);
                wait_in_sync(primary, &replica);
                replacements.push(replica);
            }

            sleep(SILENCE);
            replacements.iter().for_each(|replica| wait_in_sync(primary, replica));
        });
    });
}

/// Such a tool reads the replication stream, and may never acknowledge it.
#[test]
fn tools_are_not_silent_replicas() {
    on_every_server(|version| {
        let group = SentinelGroup::start_with(vec![Server::builder(version); 2], 3, NEVER);
        let primary = &group.servers[0];

        let _tools = [(); 2].map(|()| start_tool(primary));
        until_field(primary, "connected_slaves", "3");

        group.sentinels.iter().for_each(Server::stop_signal);
        assert_no_pause(primary, || sleep(SILENCE));
    });
}

#[test]
fn sentinels_that_may_not_name_their_connections_are_not_taken_for_silent() {
    on_every_server(|version| {
        let group = three_machines(version);
        let primary = &group.servers[0];
        let mut admin = primary.connect();

        let user = admin.run("ACL WHOAMI").text().to_owned();
        let subscriptions = command_calls(primary, "subscribe");
        admin.run("MULTI").assert_ok();
        admin.run("CLIENT KILL TYPE normal");
        admin.run("CLIENT KILL TYPE pubsub");
        admin.run(&format!("ACL SETUSER {user} -client"));
        admin.run("EXEC").array();
        eventually(TIMEOUT, || command_calls(primary, "subscribe") >= subscriptions + 3);

        group.servers[1..].iter().for_each(Server::stop_signal);
        assert_no_pause(primary, || sleep(SILENCE));
    });
}
