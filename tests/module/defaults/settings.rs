//! The settings that decide how long a quarantine is, and whether there is a lease file.

use super::support::{assert_grants, assert_pauses, crash, pause, until_slots};
use crate::support::TIMEOUT;
use redislock_testkit::{Holder, LockInfo, Server, cmd, eventually, module_path, on_every_server};

#[test]
fn the_length_of_a_quarantine_follows_the_settings() {
    on_every_server(|version| {
        for (arguments, length, file) in [
            ("quarantine AUTO", "30000", "ok"),
            ("max-ttl 5000", "5000", "ok"),
            ("max-ttl 600000", "30000", "ok"),
            ("quarantine-time 90000", "90000", "ok"),
            ("quarantine yes", "86400000", "ok"),
            ("quarantine yes max-ttl 600000", "600000", "ok"),
            ("replicas 2", "30000", "off"),
            ("replicas 2 quarantine yes", "30000", "off"),
            ("replicas 2 max-ttl 600000", "600000", "off"),
            ("replicas 2 max-ttl 86400000", "86400000", "off"),
            ("replicas 2 max-ttl 600000 quarantine-time 1000", "1000", "off"),
        ] {
            let server = Server::builder(version).module_args(arguments.split(' ')).start();

            assert_eq!(server.info("lock_quarantine_time"), length, "{arguments}");
            assert_eq!(server.info("lock_lease_file"), file, "{arguments}");
            assert_eq!(server.lease_file().exists(), file == "ok", "{arguments}");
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
fn quarantine_yes_restores_long_leases_too() {
    on_every_server(|version| {
        let server =
            Server::builder(version).module_args(["quarantine", "yes", "quarantine-time", "30000"]).start();
        server.connect().run("LOCK.QUARANTINE END").int();
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_slots(&server, 1);

        crash(&server);
        assert_eq!(Holder::of(&mut server.connect(), "k").owner, b"anna");
    });
}

#[test]
fn the_first_quarantine_of_a_day_does_not_outlast_its_setting() {
    on_every_server(|version| {
        let mut server = Server::builder(version).module_args(["quarantine", "yes"]).start();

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

        for (setting, off, on) in [("lock.quarantine", "no", "auto"), ("lock.replicas", "2", "0")] {
            let server = Server::start(version);
            let mut client = server.connect();
            assert_eq!(client.run("CONFIG GET lock.quarantine").pairs()[0].1.text(), "auto");
            client.run("LOCK.ACQUIRE k anna 30000").int();

            cmd!(client, "CONFIG", "SET", setting, off).assert_ok();
            eventually(TIMEOUT, || !server.lease_file().exists());

            cmd!(client, "CONFIG", "SET", setting, on).assert_ok();
            eventually(TIMEOUT, || server.lease_file().metadata().is_ok_and(|file| file.len() > 0));

            // A primary that has had no majority may lack grants.
            assert_eq!(pause(&server) > 0, setting == "lock.replicas");

            crash(&server);
            assert_pauses(&server);
        }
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
        until_slots(&server, 1);

        crash(&server);
        load();

        assert_pauses(&server);
        assert!(LockInfo::of(&mut server.connect(), "k").is_some());
    });
}
