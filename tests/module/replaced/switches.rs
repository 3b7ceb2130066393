//! A replica is promoted while its primary runs, or only just stands still. The old primary notices that by the Sentinels that
//! reconnect, and its successor's margin covers the time until then.

use super::support::{
    NEVER, STALL, assert_outlasts, check_no_grant_until_demotion, is_demoted, is_maybe_replaced, last_grant,
    let_survey_pass, quarantine_length, replicated, stall, until_primary_is_silent, until_refusing,
    without_tilt,
};
use crate::support::TIMEOUT;
use crate::support::group::until_field;
use crate::support::syncs::delay_full_syncs;
use redislock_testkit::{SentinelGroup, Server, eventually, on_every_server, promote};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// Checks that the old primary refuses to grant by itself, before Sentinel demotes it, and that its successor outlasts its grants.
fn check_refusal(group: &SentinelGroup) -> Result<(), String> {
    let old = &group.servers[0];
    let granted = last_grant(old, |reply| is_maybe_replaced(reply) || is_demoted(reply));

    if !old.log().contains("this primary is stopped") {
        return Err("it has granted until its demotion".to_owned());
    }
    check_no_grant_until_demotion(old)?;

    let successor = &group.servers[group.wait_for_successor(0, 1)];
    assert_eq!(quarantine_length(successor), 50_000);
    granted.into_iter().for_each(|granted| assert_outlasts(successor, granted));
    Ok(())
}

/// Each long lease that it grants after the promotion is unknown to its successor.
#[test]
fn a_primary_refuses_soon_after_a_plain_failover_also_if_one_sentinel_is_down() {
    on_every_server(|version| {
        for sentinels_down in [0, 1] {
            without_tilt(
                || SentinelGroup::start(&Server::builder(version), NEVER),
                |group| {
                    group.sentinels[..sentinels_down].iter().for_each(Server::kill9);
                    group.begin_failover(1);
                    check_refusal(group)
                },
            );
        }
    });
}

#[test]
fn a_primary_refuses_after_a_failover_that_began_in_a_short_stall() {
    on_every_server(|version| {
        without_tilt(
            || SentinelGroup::start(&Server::builder(version), NEVER),
            |group| {
                thread::scope(|scope| {
                    scope.spawn(|| stall(&group.servers[0], Duration::from_millis(4_400)));
                    sleep(Duration::from_secs(3));
                    group.begin_failover(1);
                });

                check_refusal(group)
            },
        );
    });
}

/// A Sentinel's ping waits behind both commands, but the server has a tick between them.
#[test]
fn a_primary_refuses_after_a_failover_that_slow_commands_have_caused() {
    on_every_server(|version| {
        without_tilt(
            || SentinelGroup::start(&Server::builder(version), Duration::from_secs(2)),
            |group| {
                let mut slow = group.servers[0].connect();
                let has_begun =
                    || group.sentinels.iter().any(|sentinel| sentinel.log().contains("+elected-leader"));

                eventually(3 * TIMEOUT, || {
                    slow.run("DEBUG SLEEP 3.5").assert_ok();
                    has_begun()
                });

                check_refusal(group)
            },
        );
    });
}

/// The old primary does not restart its wait after one slow command. So the Sentinels must still demote it in time.
#[test]
fn single_slow_commands_do_not_postpone_the_demotion() {
    on_every_server(|version| {
        without_tilt(
            || SentinelGroup::start(&Server::builder(version), Duration::from_secs(5)),
            |group| {
                let old = &group.servers[0];
                group.begin_failover(1);
                until_refusing(old);

                for _ in 0..2 {
                    sleep(Duration::from_secs(1));
                    stall(old, Duration::from_millis(3_900));
                }
                check_no_grant_until_demotion(old)
            },
        );
    });
}

#[test]
fn a_primary_that_is_paused_just_after_a_plain_failover_grants_nothing_when_it_wakes() {
    on_every_server(|version| {
        without_tilt(
            || SentinelGroup::start_with(vec![Server::builder(version); 2], 3, NEVER),
            |group| {
                let old = &group.servers[0];
                group.begin_failover(1);
                until_field(old, "connected_slaves", "0");
                let_survey_pass(old);

                stall(old, STALL);
                check_no_grant_until_demotion(old)
            },
        );
    });
}

#[test]
fn a_partition_makes_a_primary_refuse_while_one_of_two_replicas_is_in_a_full_sync() {
    on_every_server(|version| {
        let group = SentinelGroup::start(&Server::builder(version), NEVER);
        let (primary, syncing) = (&group.servers[0], &group.servers[2]);
        delay_full_syncs(primary);

        // With its dump, the replica would resume the stream.
        syncing.kill9();
        _ = std::fs::remove_file(syncing.dir().join("dump.rdb"));
        syncing.restart();

        eventually(TIMEOUT, || {
            primary.connect().run("INFO replication").text().contains("state=wait_bgsave")
        });
        until_field(primary, "lock_stopped", "0");

        group.network.partition(&[0]);
        until_refusing(primary);
    });
}

/// Without writes, a primary sends only a ping every ten seconds.
#[test]
fn the_successor_of_a_quiet_primary_outlasts_ten_seconds_of_its_grants() {
    on_every_server(|version| {
        let settings = Server::builder(version).config("repl-ping-replica-period", 50);
        let (old, [successor]) = replicated(&settings);

        until_primary_is_silent(&successor);
        promote(&successor);

        old.connect().run("LOCK.ACQUIRE k anna 30000").int();
        assert_outlasts(&successor, Instant::now() + Duration::from_secs(10));
    });
}
