//! Which starts have a quarantine, and how long it is.

use super::entries::has_granted;
use super::support::{assert_grants, assert_pauses, crash, pause, until_entries, until_logged};
use crate::support::{TIMEOUT, let_tick_pass, pipeline};
use redislock_testkit::{Builder, Fsync, Holder, Server, eventually, on_every_server};
use std::fs;
use std::time::{Duration, Instant};

fn start_with_lease(builder: Builder) -> Server {
    let server = builder.start();

    server.connect().run("LOCK.ACQUIRE k anna 30000").int();
    server
}

#[test]
fn a_first_start_has_no_quarantine() {
    on_every_server(|version| {
        let server = Server::start(version);

        assert_grants(&server);
        assert_eq!(server.info("lock_lease_file"), "ok");
        assert_eq!(server.info("lock_quarantine_time"), "30000");
    });
}

#[test]
fn a_crash_while_no_lease_can_be_running_has_no_quarantine() {
    on_every_server(|version| {
        let server = Server::start(version);
        crash(&server);

        pipeline(&mut server.connect(), &["LOCK.ACQUIRE k anna 600000", "LOCK.RELEASE k anna"]);
        eventually(TIMEOUT, || !has_granted(&server));
        crash(&server);

        server.connect().run("LOCK.ACQUIRE k ben 30000").int();
    });
}

#[test]
fn a_crash_pauses_until_the_lost_lease_has_ended() {
    on_every_server(|version| {
        let server = Server::start(version);
        let asked = Instant::now();
        server.connect().run("LOCK.ACQUIRE k anna 2000").int();

        crash(&server);
        assert!(pause(&server) <= 3_001, "it waits for more than that lease");

        eventually(TIMEOUT, || !server.connect().run("LOCK.ACQUIRE k ben 2000").is_error());
        assert!(asked.elapsed() >= Duration::from_secs(2), "two holders");
    });
}

#[test]
fn a_crash_says_why_and_how_long_it_pauses() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version));
        crash(&server);

        assert_pauses(&server);
        assert_eq!(server.info("lock_quarantine_cause"), "start");
        until_logged(&server, "milliseconds, because leases were running when this server stopped");
    });
}

#[test]
fn a_renewal_moves_the_end_of_the_pause() {
    on_every_server(|version| {
        let server = Server::start(version);
        pipeline(&mut server.connect(), &["LOCK.ACQUIRE k anna 5000", "LOCK.RENEW k anna 30000"]);
        crash(&server);

        assert!(pause(&server) > 6_001);
    });
}

#[test]
fn a_second_restart_continues_the_pause_unless_an_administrator_has_ended_it() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version).save());
        crash(&server);

        let_tick_pass(&server);
        let left = pause(&server);
        crash(&server);
        assert_pauses(&server);

        server.restart();
        assert_pauses(&server);
        assert!(pause(&server) <= left);

        assert_eq!(server.connect().run("LOCK.QUARANTINE END").int(), 1);
        server.restart();
        assert_grants(&server);
    });
}

#[test]
fn a_clean_restart_with_its_data_has_no_quarantine() {
    on_every_server(|version| {
        let builder = || Server::builder(version);

        for builder in [builder().save(), builder().aof(Fsync::EverySec), builder().aof(Fsync::No).save()] {
            let server = start_with_lease(builder);

            for _ in 0..2 {
                server.restart();
                server.connect().run("LOCK.ACQUIRE k ben 30000").assert_nil();
                assert_grants(&server);
            }
        }
    });
}

#[test]
fn a_stop_without_files_pauses_only_if_it_had_locks() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version));
        server.connect().run("LOCK.RELEASE k anna").int();

        server.terminate();
        assert!(!server.lease_file().exists());

        server.restart();
        server.connect().run("LOCK.ACQUIRE k ben 30000").int();

        server.restart();
        assert_pauses(&server);
    });
}

#[test]
fn a_stop_after_a_save_pauses_only_if_a_lease_has_changed_since() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version));
        server.connect().run("SAVE").assert_ok();

        server.restart();
        assert_eq!(pause(&server), 0);

        // A renewal leaves the last token as it is.
        server.connect().run("LOCK.RENEW k anna 30000").int();
        server.restart();
        assert_pauses(&server);
    });
}

#[test]
fn the_same_dump_loaded_twice_pauses() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version).save());
        server.restart();

        server.connect().run("LOCK.ACQUIRE other ben 30000").int();
        crash(&server);

        assert_pauses(&server);
    });
}

#[test]
fn an_older_dump_after_a_clean_stop_pauses() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version).save());
        let dump = server.dir().join("dump.rdb");

        server.connect().run("SAVE").assert_ok();
        let backup = fs::read(&dump).unwrap();

        server.connect().run("LOCK.ACQUIRE other ben 30000").int();
        server.terminate();
        fs::write(&dump, backup).unwrap();

        server.restart();
        assert_pauses(&server);
    });
}

#[test]
fn a_crash_with_a_synced_aof_has_no_quarantine_and_with_another_one_it_has() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version).aof(Fsync::Always));

        for _ in 0..2 {
            crash(&server);
            server.connect().run("LOCK.ACQUIRE k ben 30000").assert_nil();
            assert_grants(&server);
        }

        let server = start_with_lease(Server::builder(version).aof(Fsync::EverySec));
        crash(&server);
        assert_pauses(&server);
    });
}

#[test]
fn an_aof_that_was_not_always_synced_is_not_trusted() {
    on_every_server(|version| {
        for change in ["appendfsync no", "no-appendfsync-on-rewrite yes", "appendonly no"] {
            let server = start_with_lease(Server::builder(version).aof(Fsync::Always));
            let header = || fs::read(server.lease_file()).unwrap();

            let before = header();
            server.connect().run(&format!("CONFIG SET {change}")).assert_ok();
            eventually(TIMEOUT, || header() != before);

            // The configuration file still has the old value.
            crash(&server);
            assert_pauses(&server);
        }
    });
}

#[test]
fn other_settings_leave_the_aof_trusted() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version).aof(Fsync::Always));

        server.connect().run("CONFIG SET timeout 600").assert_ok();
        let_tick_pass(&server);
        crash(&server);

        assert_grants(&server);
    });
}

#[test]
fn io_threads_make_no_aof_trusted_where_they_reply_early() {
    on_every_server(|version| {
        let server = start_with_lease(Server::builder(version).aof(Fsync::Always).io_threads(2));
        server.connect().run("LOCK.ACQUIRE long anna 600000").int();
        until_entries(&server, 1);

        crash(&server);

        assert_eq!(pause(&server) > 0, version.release() >= (8, 0));
        assert_eq!(Holder::of(&mut server.connect(), "long").owner, b"anna");
    });
}
