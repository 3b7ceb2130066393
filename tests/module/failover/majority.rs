//! The setting `replicas`: which connections count towards a majority, and when the primary notices a change.

use crate::support::group::{Group, point, settled, until_field};
use crate::support::stream::Stream;
use crate::support::{TIMEOUT, command_calls, let_tick_pass};
use redislock_testkit::{Client, eventually, on_every_server, promote};

#[test]
fn any_two_of_four_replicas_are_a_majority_and_one_is_not() {
    on_every_server(|version| {
        let group = Group::start(version, 4);
        let mut client = group.primary.connect();

        for frozen_links in group.links.chunks(2) {
            group.freeze(false);
            frozen_links.iter().for_each(|link| link.freeze(true));

            settled(&mut client, "LOCK.REENTER k A 600000 HOLD 1").array();
        }

        group.links[0].freeze(true);
        assert_eq!(client.run("LOCK.RENEW k A 600000").error_code(), "NOREPLICAS");
    });
}

/// LOCK.DOWNGRADE waits for nobody, so no timeout of its own would ever show that the majority is lost.
#[test]
fn silent_replicas_cost_an_idle_primary_its_majority() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();
        let token = settled(&mut client, "LOCK.ACQUIRE k A 600000").int();

        group.freeze(true);
        until_field(&group.primary, "lock_majority", "0");

        // These requests are refused at once, so none is held back and then fails.
        let failures = client.info("lock_unconfirmed");
        for line in ["LOCK.DOWNGRADE k A", &format!("LOCK.RENEW k A 600000 RECLAIM {token}")] {
            assert_eq!(client.run(line).error_code(), "NOREPLICAS", "{line}");
        }
        assert_eq!(client.info("lock_unconfirmed"), failures);

        group.thaw();
        assert_eq!(settled(&mut client, "LOCK.DOWNGRADE k A").int(), token);
    });
}

/// How many replicas the module counts, once the timers of the current event-loop iteration have run.
fn online_replicas(client: &mut Client) -> String {
    client.run("PING");

    client.info("lock_replicas_online").expect("the setting is on")
}

#[test]
fn a_primary_notices_at_once_that_a_replica_has_left_or_returned() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let link = &group.links[0];
        let mut client = group.primary.connect();

        // A routine survey can come at the right moment by chance, but hardly twice.
        for _ in 0..2 {
            link.refuse(true);
            assert_eq!(client.run("CLIENT KILL TYPE replica").int(), 1);
            until_field(&group.primary, "connected_slaves", "0");
            assert_eq!(online_replicas(&mut client), "0");

            link.refuse(false);
            until_field(&group.primary, "connected_slaves", "1");
            assert_eq!(online_replicas(&mut client), "1");
        }
    });
}

#[test]
fn a_replica_that_resumes_late_is_tested_although_no_reply_waits() {
    on_every_server(|version| {
        let group = Group::start(version, 2);
        let [old, new, other] = [&group.primary, &group.replicas[0], &group.replicas[1]];
        old.connect().run("CLIENT PAUSE 600000 WRITE").assert_ok();
        group.wait_in_sync();

        promote(new);
        point(other, new);
        until_field(new, "lock_failover_ready", "1");

        old.connect().run("CLIENT UNPAUSE").assert_ok();
        point(old, new);
        until_field(new, "lock_replicas_online", "2");
    });
}

#[test]
fn a_backup_tool_neither_counts_as_a_replica_nor_blocks_grants() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let mut client = group.primary.connect();

        let _tool = Stream::of(&group.primary);
        let_tick_pass(&group.primary);

        settled(&mut client, "LOCK.ACQUIRE k A 600000").int();
        assert_eq!(group.primary.info("lock_replicas_online"), "1");
        assert_eq!(group.primary.info("lock_failover_ready"), "1");
    });
}

/// By itself, a replica acknowledges only once a second, which is also the timeout of a reply.
#[test]
fn each_confirmation_asks_the_replicas_to_acknowledge() {
    on_every_server(|version| {
        let group = Group::start(version, 1);
        let replica = &group.replicas[0];
        let mut client = group.primary.connect();

        for line in ["LOCK.ACQUIRE k A 600000", "LOCK.RENEW k A 600000"] {
            group.wait_in_sync();
            let requests = command_calls(replica, "replconf");

            settled(&mut client, line).int();
            eventually(TIMEOUT, || command_calls(replica, "replconf") > requests);
        }
    });
}
