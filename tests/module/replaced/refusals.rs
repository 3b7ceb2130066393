//! What a refusing primary does, and what ends its refusal.

use super::support::{
    DEMOTION, STALL, assert_keeps_refusing, assert_refusing, is_maybe_replaced, make_refuse, replicated,
    try_lock, until_granting,
};
use crate::support::group::until_field;
use crate::support::syncs::{delay_full_syncs, start_tool};
use crate::support::{TIMEOUT, assert_waits_after, waiter};
use redislock_testkit::{Holder, Port, Server, cmd, eventually, holders, on_every_server, promote, waiters};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Several surveys of a refusing primary.
const A_WHILE: Duration = Duration::from_millis(1_200);

#[test]
fn a_primary_in_doubt_refuses_only_grants_and_long_renewals() {
    on_every_server(|version| {
        let (primary, replicas) = replicated::<1>(&Server::builder(version));
        let mut client = primary.connect();
        let token = client.run("LOCK.ACQUIRE held anna 60000").int();
        client.run("LOCK.ACQUIRE read anna 60000 SHARED").int();
        assert_eq!(primary.info("lock_stopped"), "0");

        make_refuse(&primary, &replicas);

        for request in [
            "LOCK.ACQUIRE free ben 1000",
            "LOCK.ACQUIRE free ben 1000 SESSION",
            "LOCK.ACQUIRE read ben 1000 SHARED",
            "LOCK.MACQUIRE 2 free other ben 1000",
            "LOCK.REENTER held anna 600000",
            "LOCK.REENTER read anna 1000",
            "LOCK.RENEW held anna 600000",
            &format!("LOCK.RENEW held anna 600000 RECLAIM {token}"),
            "LOCK.MRENEW 2 held read anna 600000",
        ] {
            let reply = client.run(request);
            assert!(is_maybe_replaced(&reply), "{request}: {reply:?}");
        }

        let script = "return redis.pcall('LOCK.ACQUIRE', KEYS[1], 'ben', 1000)";
        assert!(is_maybe_replaced(&cmd!(client, "EVAL", script, 1, "free")));

        assert_eq!(client.run("LOCK.RENEW held anna 30000").int(), token);
        assert_eq!(client.run("LOCK.REENTER held anna 30000 HOLD 2").ints(), [2, token]);
        assert_eq!(client.run("LOCK.RELEASE held anna").int(), 1);
        assert_eq!(client.run(&format!("LOCK.FENCE held anna {token}")).int(), token);

        let holder = Holder::of(&mut client, "held");
        assert!(holder.holds == 1 && holder.ttl <= 60_000, "{holder:?}");
        assert_eq!(client.run("EXISTS free other").int(), 0);

        assert_eq!(client.run("LOCK.RELEASE held anna").int(), 0);
        assert_eq!(client.run("LOCK.MRELEASE 1 read anna").ints(), [0]);
        client.run("SET cart full").assert_ok();
        assert_eq!(client.run("GET cart").text(), "full");

        // Both say what is refused, and name the way out.
        assert!(
            try_lock(&mut client).error().contains("grants no new locks for now, and renews for at most")
        );
        eventually(TIMEOUT, || primary.log().contains("but still renews"));
        assert!(try_lock(&mut client).error().contains("LOCK.QUARANTINE END"));
        eventually(TIMEOUT, || primary.log().contains("LOCK.QUARANTINE END"));
    });
}

#[test]
fn waiters_keep_their_places_until_an_administrator_ends_the_refusal() {
    on_every_server(|version| {
        let (primary, replicas) = replicated::<1>(&Server::builder(version));
        let mut client = primary.connect();
        client.run("LOCK.ACQUIRE released anna 60000").int();
        client.run("LOCK.ACQUIRE expired anna 60000").int();

        let mut ben = waiter(&primary, "released", "ben");
        let _carl = waiter(&primary, "released", "carl");
        let mut dora = waiter(&primary, "expired", "dora");

        // This lease ends during the stall, so its timer is due when the primary wakes.
        client.run("LOCK.RENEW expired anna 4000").int();
        make_refuse(&primary, &replicas);
        assert_eq!(client.run("LOCK.RELEASE released anna").int(), 0);

        assert_waits_after(&mut dora, 300);
        assert_eq!(waiters(&mut client, "released"), ["ben", "carl"]);
        assert!(holders(&mut client, "released").is_empty());

        assert_eq!(client.run("LOCK.QUARANTINE END").int(), 1);
        ben.read().int();
        dora.read().int();
        assert_eq!(waiters(&mut client, "released"), ["carl"]);

        assert_eq!(primary.info("lock_stopped"), "0");
        assert_eq!(client.run("LOCK.QUARANTINE END").int(), 0);
    });
}

#[test]
fn a_refusal_ends_when_all_replicas_acknowledge_a_later_write() {
    on_every_server(|version| {
        let (primary, replicas) = replicated::<2>(&Server::builder(version));

        // The replicas' last acknowledgements wait in the primary's buffers, and prove nothing.
        primary.stop_signal();
        sleep(Duration::from_secs(2));
        replicas.iter().for_each(Server::stop_signal);
        sleep(STALL - Duration::from_secs(2));
        primary.resume();
        assert_keeps_refusing(&primary, A_WHILE);

        replicas[0].resume();
        assert_keeps_refusing(&primary, A_WHILE);

        replicas[1].resume();
        until_granting(&primary);
    });
}

#[test]
fn a_refusal_ends_when_a_replica_begins_a_full_sync_but_not_when_a_tool_does() {
    on_every_server(|version| {
        let (primary, replicas) = replicated::<1>(&Server::builder(version));
        make_refuse(&primary, &replicas);

        let _tool = start_tool(&primary);
        until_field(&primary, "connected_slaves", "2");
        assert_keeps_refusing(&primary, A_WHILE);

        delay_full_syncs(&primary);
        replicas[0].kill9();

        // With its dump, the replica would resume the stream.
        std::fs::remove_file(replicas[0].dir().join("dump.rdb")).unwrap();
        replicas[0].restart();

        until_granting(&primary);
        assert_eq!(replicas[0].info("master_link_status"), "down");
    });
}

#[test]
fn a_change_of_role_ends_a_refusal() {
    on_every_server(|version| {
        let (primary, replicas) = replicated::<1>(&Server::builder(version));
        make_refuse(&primary, &replicas);

        let nobody = Port::take();
        cmd!(primary.connect(), "REPLICAOF", "127.0.0.1", nobody.number).assert_ok();
        promote(&primary);

        assert_eq!(primary.info("lock_stopped"), "0");
        assert_eq!(try_lock(&mut primary.connect()).error_code(), "QUARANTINE");
    });
}

#[test]
fn a_refusal_ends_after_twelve_seconds_without_an_answer() {
    on_every_server(|version| {
        let (primary, replicas) = replicated::<1>(&Server::builder(version));
        let mut client = primary.connect();
        client.run("LOCK.ACQUIRE k anna 60000").int();
        let mut ben = waiter(&primary, "k", "ben");

        let began = Instant::now();
        make_refuse(&primary, &replicas);
        client.run("LOCK.RELEASE k anna").int();
        assert_refusing(&primary);

        // No command is needed for the hand-off.
        ben.set_patience(DEMOTION + TIMEOUT);
        ben.read().int();
        assert!(
            began.elapsed() >= STALL + DEMOTION - A_WHILE,
            "it has ended before Sentinel could demote it"
        );
    });
}
