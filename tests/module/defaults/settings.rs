//! The settings that decide how long a quarantine is, and whether there is a lease file.

use super::support::{assert_grants, assert_pauses, crash, pause, until_entries};
use crate::support::{TIMEOUT, let_tick_pass, pipeline};
use redislock_testkit::{Holder, LockInfo, Server, cmd, eventually, module_path, on_every_server};

#[test]
fn the_length_of_a_quarantine_follows_the_settings() {
    on_every_server(|version| {
        for (arguments, length) in [
            ("quarantine AUTO", "30000"),
            ("max-ttl 5000", "5000"),
            ("max-ttl 600000", "30000"),
            ("quarantine-time 90000", "90000"),
            ("quarantine yes max-ttl 5000", "5000"),
            ("quarantine yes max-ttl 30000", "30000"),
            ("quarantine yes quarantine-time 600000", "600000"),
            ("replicas 2", "30000"),
            ("replicas 2 quarantine yes", "30000"),
            ("replicas 2 quarantine no", "30000"),
            ("replicas 2 max-ttl 5000", "5000"),
            ("replicas 2 max-ttl 30000", "30000"),
            ("replicas 2 max-ttl 86400000", "30000"),
            ("replicas 2 max-ttl 600000 quarantine-time 1000", "1000"),
            ("replicas 2 max-ttl 691200000 quarantine-time 30000", "30000"),
            ("replicas 2 max-ttl 691200000 quarantine-time 691200000", "691200000"),
            ("max-ttl 691200000", "30000"),
        ] {
            let server = Server::builder(version).module_args(arguments.split(' ')).start();

            assert_eq!(server.info("lock_quarantine_time"), length, "{arguments}");
            assert_eq!(server.info("lock_lease_file"), "ok", "{arguments}");
            assert!(server.lease_file().exists(), "{arguments}");
        }
    });
}

#[test]
fn a_wrong_value_of_quarantine_is_refused() {
    on_every_server(|version| {
        let log = Server::builder(version).module_args(["quarantine", "on"]).try_start().unwrap_err();

        assert!(log.contains("setting 'quarantine' must be yes, auto or no"), "{log}");
    });
}

#[track_caller]
fn assert_offers_both_times(message: &str) {
    let offer = "set 'quarantine-time', too: usually to 30000, and on a Redlock node to your longest TTL";

    assert!(message.contains(offer), "{message}");
}

#[test]
fn a_start_demands_quarantine_time_where_longer_leases_matter() {
    on_every_server(|version| {
        for arguments in [
            "replicas 2 max-ttl 30001",
            "replicas 2 max-ttl 3600000",
            "replicas 2 max-ttl 691200000",
            "quarantine yes",
            "quarantine yes max-ttl 30001",
        ] {
            let builder = Server::builder(version).module_args(arguments.split(' '));

            assert_offers_both_times(&builder.try_start().unwrap_err());
        }

        if version.has_config() {
            let builder =
                Server::builder(version).config("lock.replicas", 2).config("lock.max-ttl", 3_600_000);
            assert_offers_both_times(&builder.clone().try_start().unwrap_err());

            let server = builder.config("lock.quarantine-time", 30_000).start();
            assert_eq!(server.info("lock_quarantine_time"), "30000");
        }
    });
}

#[test]
fn config_set_demands_quarantine_time_where_longer_leases_matter() {
    on_every_server(|version| {
        if !version.has_config() {
            return;
        }

        for (arguments, change) in [
            ("replicas 2", "lock.max-ttl 3600000"),
            ("max-ttl 3600000", "lock.replicas 2"),
            ("quarantine auto", "lock.replicas 2 lock.max-ttl 3600000"),
            ("quarantine auto", "lock.quarantine yes"),
            ("quarantine yes max-ttl 30000", "lock.max-ttl 30001"),
            ("replicas 2 quarantine yes", "lock.replicas 0"),
            ("replicas 2 max-ttl 3600000 quarantine-time 30000", "lock.quarantine-time 0"),
        ] {
            let server = Server::builder(version).module_args(arguments.split(' ')).start();
            let mut client = server.connect();
            let settings = || {
                ["replicas", "max-ttl", "quarantine", "quarantine-time"]
                    .map(|name| cmd!(server.connect(), "CONFIG", "GET", format!("lock.{name}")))
            };
            let before = settings();

            assert_offers_both_times(client.run(&format!("CONFIG SET {change}")).error());
            assert_eq!(settings(), before, "{change}");
            assert_eq!(server.info("lock_quarantine_time"), "30000", "{change}");

            client
                .run("CONFIG SET lock.replicas 2 lock.max-ttl 3600000 lock.quarantine-time 60000")
                .assert_ok();
            assert_eq!(server.info("lock_quarantine_time"), "60000");
        }
    });
}

#[test]
fn quarantine_no_deletes_the_file_and_forgets_in_a_crash() {
    on_every_server(|version| {
        let mut server = Server::start(version);
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();

        server.reconfigure(|builder| builder.module_args(["quarantine", "no"]));
        crash(&server);

        assert!(!server.lease_file().exists());
        server.connect().run("LOCK.ACQUIRE k ben 600000").int();
    });
}

#[test]
fn quarantine_yes_recovers_long_leases_too() {
    on_every_server(|version| {
        let server =
            Server::builder(version).module_args(["quarantine", "yes", "quarantine-time", "30000"]).start();
        server.connect().run("LOCK.QUARANTINE END").int();
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);

        crash(&server);
        assert_eq!(Holder::of(&mut server.connect(), "k").owner, b"anna");
    });
}

#[test]
fn the_first_quarantine_of_a_day_does_not_outlast_its_setting() {
    on_every_server(|version| {
        let settings = ["quarantine", "yes", "quarantine-time", "86400000"];
        let mut server = Server::builder(version).module_args(settings).start();

        server.reconfigure(|_| Server::builder(version));
        server.restart();

        assert_pauses(&server);
    });
}

#[test]
fn config_set_deletes_and_creates_the_file() {
    on_every_server(|version| {
        if !version.has_config() {
            return;
        }

        let server = Server::start(version);
        let mut client = server.connect();
        assert_eq!(client.run("CONFIG GET lock.quarantine").pairs()[0].1.text(), "auto");
        client.run("LOCK.ACQUIRE k anna 30000").int();

        for (on, off) in
            [("lock.quarantine auto", "lock.quarantine no"), ("lock.replicas 2", "lock.replicas 0")]
        {
            client.run("CONFIG SET lock.quarantine no").assert_ok();
            eventually(TIMEOUT, || !server.lease_file().exists());

            client.run(&format!("CONFIG SET {on}")).assert_ok();
            eventually(TIMEOUT, || server.lease_file().metadata().is_ok_and(|file| file.len() > 0));

            client.run(&format!("CONFIG SET {off}")).assert_ok();
            eventually(TIMEOUT, || !server.lease_file().exists());
        }
    });
}

#[test]
fn a_file_that_config_set_creates_covers_the_running_leases() {
    on_every_server(|version| {
        if !version.has_config() {
            return;
        }

        let server = Server::start(version);
        pipeline(&mut server.connect(), &["CONFIG SET lock.quarantine no", "LOCK.ACQUIRE k anna 30000"]);
        eventually(TIMEOUT, || !server.lease_file().exists());

        server.connect().run("CONFIG SET lock.quarantine auto").assert_ok();
        eventually(TIMEOUT, || server.lease_file().metadata().is_ok_and(|file| file.len() > 0));
        assert_eq!(pause(&server), 0);

        crash(&server);
        assert_pauses(&server);
    });
}

#[test]
fn turning_replicas_on_and_off_keeps_the_entries() {
    on_every_server(|version| {
        if !version.has_config() {
            return;
        }

        let server = Server::start(version);
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);

        server.connect().run("CONFIG SET lock.replicas 2").assert_ok();
        let_tick_pass(&server);
        server.connect().run("CONFIG SET lock.replicas 0").assert_ok();

        // A primary that has had no majority may lack grants.
        assert!(pause(&server) > 0);

        crash(&server);
        assert_pauses(&server);
        assert_eq!(Holder::of(&mut server.connect(), "k").owner, b"anna");
    });
}

#[test]
fn a_module_that_is_loaded_at_run_time_reads_the_file() {
    on_every_server(|version| {
        let server = Server::builder(version).without_module().start();
        let load =
            || cmd!(server.connect(), "MODULE", "LOAD", module_path().display().to_string()).assert_ok();

        load();
        assert_grants(&server);
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);

        crash(&server);
        load();

        assert_pauses(&server);
        assert!(LockInfo::of(&mut server.connect(), "k").is_some());
    });
}
