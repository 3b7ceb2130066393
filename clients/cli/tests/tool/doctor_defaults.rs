//! `redislock doctor` and the module's default protection: the quarantine after a crash, and the lease file.

use redislock_testkit::{Builder, Server, Version, follow, module_path, on_every_server, send, wait_in_sync};

use crate::support::diagnosis::*;
use crate::support::steps::*;
use crate::support::*;

fn without_aof(version: Version) -> Builder {
    good(version).config("appendonly", "no")
}

#[test]
fn a_stock_server_passes() {
    on_every_server(|version| {
        let server = Server::builder(version.with_defaults()).module(module_path()).start();

        is_well(&[&server.url()]);
    });
}

#[test]
fn a_slow_keepalive_is_advice_only_for_sessions_and_blocking_waits() {
    let server = settings().config("tcp-keepalive", 300).start();
    let url = server.url();
    let advice = || {
        let found = doctor(&[&url], &[]);
        assert_eq!((found.status, found.rules()), (0, vec!["keepalive"]));
        found
    };

    hold(&server, "job");
    let mut through_mailbox = exec(&[&server], &["--wait", "forever"], "true").spawn().unwrap();
    wait_until("the request is queued", || server.info("lock_waiters") == "1");
    is_well(&[&url]);

    let mut session = server.connect();
    session.run("LOCK.ACQUIRE other job 600000 SESSION").int();
    advice();
    session.run("LOCK.RELEASE other job").int();

    let mut blocking = server.connect();
    send!(blocking, "LOCK.ACQUIRE", "k", "next", 600_000, "WAIT", 0);
    wait_until("both requests are queued", || server.info("lock_waiters") == "2");

    // Its mailbox would hide the blocking wait between two reads.
    signal(through_mailbox.id(), "TERM");
    end(&mut through_mailbox);
    wait_until("the mailbox is gone", || server.info("lock_mailboxes") == "0");

    advice().fix("");
    is_well(&[&url]);
}

#[test]
fn a_server_without_an_aof_passes_also_with_long_leases() {
    on_every_server(|version| {
        let server = without_aof(version).start();
        server.connect().run("LOCK.ACQUIRE long A 600000").int();

        for options in [&[][..], &["--ttl", "24h"]] {
            let found = doctor(&[&server.url()], options);

            assert_eq!((found.status, found.rules()), (0, vec![]), "{}", found.remarks);
        }
    });
}

/// `quarantine yes` is for a directory that may be lost, and the long leases with it.
#[test]
fn the_recommended_redlock_node_passes_with_advice_on_long_leases() {
    let settings = ["quarantine", "yes", "quarantine-time", "30000"];
    let server = without_aof(Version::first()).module_args(settings).start();
    server.connect().run("LOCK.QUARANTINE END").int();
    is_well(&[&server.url()]);

    let found = doctor(&[&server.url()], &["--ttl", "10m"]);

    assert_eq!((found.status, found.rules()), (0, vec!["short-quarantine"]));
}

#[test]
fn a_lease_file_that_can_not_be_opened_is_a_danger() {
    on_every_server(|version| {
        let server = without_aof(version).start();
        let file = server.lease_file();

        // Not even root can open a directory for writing.
        server.kill9();
        let _ = std::fs::remove_file(&file);
        std::fs::create_dir(&file).unwrap();
        server.restart();
        server.connect().run("LOCK.QUARANTINE END");

        let found = doctor(&[&server.url()], &[]);
        assert_eq!((found.status, found.rules()), (1, vec!["lease-file"]));
        passes_the_probe(&[&server.url()]);
    });
}

#[test]
fn a_primary_with_replicas_is_advised_the_setting_replicas() {
    let [primary, replica] = [(); 2].map(|()| without_aof(Version::first()).start());
    follow(&replica, &primary);

    // This does not stop an old primary in time.
    primary.connect().run("CONFIG SET min-replicas-to-write 1").assert_ok();
    wait_until("the replica counts", || primary.info("min_slaves_good_slaves") == "1");

    let found = doctor(&[&primary.url()], &["--ttl", "10m"]);
    assert_eq!((found.status, found.rules()), (0, vec!["replicas"]));
    assert!(found.says("why", "the setting `replicas`"), "{:?}", found.findings);
}

#[test]
fn a_replica_with_two_connections_counts_once() {
    on_every_server(|version| {
        let mut settings = without_aof(version);
        if version.is_valkey() {
            settings = settings.config("dual-channel-replication-enabled", "yes");
        }

        // The full sync outlasts the test.
        let primary = settings.clone().config("rdb-key-save-delay", 20_000_000).start();
        primary.connect().run("MSET a 1 b 2").assert_ok();

        let _replica = settings.replica_of(&primary).start();
        let connections = if version.is_valkey() { "2" } else { "1" };
        wait_until("the sync has begun", || primary.info("connected_slaves") == connections);

        let found = doctor(&[&primary.url()], &[]);
        assert!(found.says("why", "connected (1)"), "{:?}", found.findings);
    });
}

#[test]
fn a_replica_without_a_quarantine_is_a_danger() {
    let primary = without_aof(Version::first()).start();
    let replica = good(Version::first()).module_args(["quarantine", "no"]).start();
    follow(&replica, &primary);

    let found = doctor(&[&primary.url()], &[]);

    assert!(found.rules().contains(&"settings"), "{:?}", found.findings);
}

#[test]
fn a_stopped_primary_is_reported_with_what_it_refuses() {
    let [primary, replica] = [(); 2].map(|()| without_aof(Version::first()).start());
    follow(&replica, &primary);
    wait_in_sync(&primary, &replica);
    hold(&primary, "job");
    primary.connect().run("ACL SETUSER app on >secret ~* +@all -info").assert_ok();

    // The module needs a moment to notice the replica. That one stays frozen, since its acknowledgement would end the stop.
    wait_for_polls();
    replica.stop_signal();
    primary.stop_signal();
    std::thread::sleep(ms(5_500));
    primary.resume();
    wait_until("the primary has stopped", || primary.info("lock_stopped") == "1");

    let is_renewal_refused = || primary.connect().run("LOCK.RENEW k job 30000").is_error();
    let before = is_renewal_refused();
    let found = doctor(&[&primary.url()], &["--probe"]);
    let after = is_renewal_refused();

    assert_eq!((found.status, found.rules()), (1, vec!["stopped"]), "{}", found.remarks);
    assert!(found.says("problem", "refuses new holders"), "{:?}", found.findings);
    assert!([before, after].contains(&found.says("problem", "and renewals")), "{:?}", found.findings);

    // A user without INFO must not be told that a lock is free, since a successor may have granted it.
    let without_info = format!("redis://app:secret@{}", primary.addr());
    let shown = text(&step(&without_info, "--node-timeout 5s info other").output().unwrap().stdout);
    assert!(shown.contains("it is a stopped primary"), "{shown}");
}
