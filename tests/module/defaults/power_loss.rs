//! A power loss leaves of the lease file only what was synced. Each test here needs one of the module's syncs.

use super::entries::{contains, has_granted, kinds};
use super::renewed_leases::run_job;
use super::support::{
    Q, assert_free, assert_grants, assert_pauses, owners, pause, until_entries, until_logged,
};
use crate::support::{TIMEOUT, let_tick_pass};
use redislock_testkit::{Builder, DiskFault, Fsync, Server, Version, eventually, on_every_server};
use std::fs;
use std::time::{Duration, Instant};

fn builder(version: Version) -> Builder {
    Server::builder(version).can_lose_power().faulty_disk()
}

fn start_with_lease(builder: Builder) -> Server {
    let server = builder.start();

    server.connect().run("LOCK.ACQUIRE k anna 30000").int();
    server
}

fn lose_power_and_restart(server: &Server) {
    server.lose_power();
    server.restart();
}

#[track_caller]
fn until_synced(server: &Server, is_awaited: impl Fn(&[u8]) -> bool) {
    eventually(TIMEOUT, || server.synced_lease_file().is_some_and(|file| is_awaited(&file)));
}

/// Without the name of the file, the next start would count as the first one.
#[test]
fn a_power_loss_right_after_the_first_start_pauses() {
    on_every_server(|version| {
        let server = start_with_lease(builder(version));
        lose_power_and_restart(&server);

        assert_pauses(&server);
        until_logged(&server, "because the machine has booted");
    });
}

/// The header of the shutdown says that the dump has every lease.
#[test]
fn a_power_loss_right_after_a_clean_restart_pauses() {
    on_every_server(|version| {
        let server = start_with_lease(builder(version).save());
        server.terminate();

        server.set_disk_fault(DiskFault::Slow, true);
        server.restart();
        server.connect().run("LOCK.ACQUIRE other ben 30000").int();

        lose_power_and_restart(&server);
        assert_pauses(&server);
    });
}

#[test]
fn a_power_loss_right_after_a_shutdown_has_no_quarantine() {
    on_every_server(|version| {
        let server = start_with_lease(builder(version).save());

        server.set_disk_fault(DiskFault::Slow, true);
        server.terminate();
        server.set_disk_fault(DiskFault::Slow, false);

        lose_power_and_restart(&server);
        server.connect().run("LOCK.ACQUIRE k ben 30000").assert_nil();
        assert_grants(&server);
    });
}

#[test]
fn a_power_loss_pauses_for_the_whole_time_even_if_the_header_shows_no_grant() {
    on_every_server(|version| {
        let server = start_with_lease(builder(version));
        server.connect().run("LOCK.RELEASE k anna").int();
        eventually(TIMEOUT, || !has_granted(&server));

        let lost = Instant::now();
        lose_power_and_restart(&server);

        assert_pauses(&server);
        assert!(pause(&server) + i64::try_from(lost.elapsed().as_millis()).unwrap() >= Q - 2);
    });
}

#[test]
fn a_power_loss_with_a_synced_aof_has_no_quarantine() {
    on_every_server(|version| {
        let server = start_with_lease(builder(version).aof(Fsync::Always));
        lose_power_and_restart(&server);

        server.connect().run("LOCK.ACQUIRE k ben 30000").assert_nil();
        assert_grants(&server);
    });
}

#[test]
fn a_power_loss_pauses_if_the_aof_is_no_longer_synced() {
    on_every_server(|version| {
        let server = builder(version).aof(Fsync::Always).start();
        let_tick_pass(&server);
        let trusting = server.synced_lease_file().unwrap();

        server.connect().run("CONFIG SET appendfsync no").assert_ok();
        until_synced(&server, |file| file != trusting);
        server.connect().run("LOCK.ACQUIRE k anna 30000").int();

        lose_power_and_restart(&server);
        assert_pauses(&server);
    });
}

#[test]
fn a_long_lease_and_its_release_outlast_a_power_loss() {
    on_every_server(|version| {
        let server = builder(version).start();

        server.connect().run("LOCK.MACQUIRE 2 kept released anna 600000").int();
        until_synced(&server, |file| kinds(file).len() == 2);

        server.connect().run("LOCK.RELEASE released anna").int();
        until_synced(&server, |file| !contains(file, "released"));

        lose_power_and_restart(&server);
        assert_eq!(owners(&server, "kept"), ["anna"]);
        assert_free(&server, "released");
    });
}

#[test]
fn a_renewed_short_lease_costs_no_sync() {
    on_every_server(|version| {
        let server = builder(version).start();
        run_job(&server);
        until_entries(&server, 1);

        std::thread::sleep(Duration::from_millis(1_100));
        assert_eq!(kinds(&server.synced_lease_file().unwrap()), []);
    });
}

#[test]
fn a_file_that_was_deleted_and_written_again_outlasts_a_power_loss() {
    on_every_server(|version| {
        for has_later_lease in [false, true] {
            let server = builder(version).start();
            server.connect().run("LOCK.ACQUIRE before anna 600000").int();
            until_synced(&server, |file| contains(file, "before"));

            fs::remove_file(server.lease_file()).unwrap();
            until_entries(&server, 1);
            let_tick_pass(&server);

            if has_later_lease {
                server.connect().run("LOCK.ACQUIRE later anna 600000").int();
                until_synced(&server, |file| contains(file, "later"));
            }

            lose_power_and_restart(&server);
            assert_eq!(owners(&server, "before"), ["anna"]);
            assert_eq!(owners(&server, "later").len(), usize::from(has_later_lease));
        }
    });
}
