//! A disk that is frozen, slow or full stalls no client, and the lease file catches up afterwards.

use super::entries::{entries_in, has_granted};
use super::support::{assert_grants, assert_pauses, crash, until_entries, until_logged};
use crate::hosting::full_memory::for_each;
use crate::support::group::until_field;
use crate::support::{TIMEOUT, info_number, pipeline};
use redislock_testkit::{DiskFault, Holder, Server, Version, cmd, eventually, on_every_server};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

/// How many bytes the module keeps allocated beyond the end of the file.
const RESERVE: u64 = 1024 * 1024;

/// The first byte that a full disk has no room for.
fn allocated(server: &Server) -> u64 {
    server.lease_file().metadata().unwrap().blocks() * 512
}

fn until_reserved(server: &Server) {
    eventually(TIMEOUT, || allocated(server) >= server.lease_file().metadata().unwrap().len() + RESERVE);
}

/// Starts a server on a file system that can't allocate ahead.
fn start_without_reserve(version: Version) -> Server {
    let server = Server::builder(version).faulty_disk().start();

    server.kill9();
    fs::remove_file(server.lease_file()).unwrap();
    server.set_disk_fault(DiskFault::NoAllocation, true);
    server.restart();

    server
}

/// Asks for a long lease whose entry is larger than the space that the file has. Returns its key.
fn acquire_oversized(server: &Server) -> String {
    let key = "k".repeat(usize::try_from(allocated(server)).unwrap());

    cmd!(server.connect(), "LOCK.ACQUIRE", &key, "anna", 600_000).int();
    key
}

fn acquire_many(server: &Server, prefix: &str, count: usize) {
    for_each(&mut server.connect(), count, |number| format!("LOCK.ACQUIRE {prefix}{number} anna 600000"));
}

#[test]
fn long_leases_outlast_a_crash_on_a_disk_that_another_program_has_filled() {
    on_every_server(|version| {
        let server = Server::builder(version).faulty_disk().start();
        until_reserved(&server);
        server.set_disk_fault(DiskFault::Full, true);

        acquire_many(&server, "job", 500);
        until_entries(&server, 500);
        assert_eq!(server.info("lock_lease_file"), "ok");

        crash(&server);
        until_field(&server, "lock_held", "500");
    });
}

#[test]
fn the_reserve_follows_a_file_that_grows_or_is_cut_and_returns_after_a_full_disk() {
    on_every_server(|version| {
        let server = Server::builder(version).faulty_disk().start();

        acquire_many(&server, "job", 3_000);
        until_entries(&server, 3_000);
        until_reserved(&server);

        // While the file is being cut, it can show its new length with its old blocks. A later entry shows that this is over.
        server.connect().run("FLUSHALL").assert_ok();
        acquire_many(&server, "first", 1);
        until_entries(&server, 1);
        until_reserved(&server);

        server.set_disk_fault(DiskFault::Full, true);
        acquire_many(&server, "job", 3_000);
        until_entries(&server, 3_001);

        server.set_disk_fault(DiskFault::Full, false);
        until_reserved(&server);
    });
}

#[test]
fn a_file_system_that_cannot_allocate_ahead_keeps_the_leases_without_a_reserve() {
    on_every_server(|version| {
        let server = start_without_reserve(version);

        acquire_many(&server, "job", 500);
        until_entries(&server, 500);
        assert_eq!(server.info("lock_lease_file"), "ok");
        assert!(allocated(&server) < RESERVE);

        crash(&server);
        until_field(&server, "lock_held", "500");
    });
}

#[test]
fn clients_are_served_and_memory_stays_bounded_while_the_disk_is_frozen_or_full() {
    on_every_server(|version| {
        for fault in [DiskFault::Frozen, DiskFault::Full] {
            let server = start_without_reserve(version);
            let mut client = server.connect();
            server.set_disk_fault(fault, true);

            // A main thread that waited for the disk would never reply.
            let key = acquire_oversized(&server);
            pipeline(&mut client, &["SET other value", "GET other"]);
            until_field(&server, "lock_lease_file", "failing");
            until_logged(&server, "the lease file can't be written");

            let mut churn = |count| {
                for_each(&mut client, count, |number| match number % 2 {
                    0 => format!("LOCK.ACQUIRE k{} ben 600000", number / 2),
                    _ => format!("LOCK.RELEASE k{} ben", number / 2),
                });
                info_number(&mut client, "used_memory")
            };
            let before = churn(2_000);
            let growth = churn(20_000) - before;
            assert!(growth < 300_000, "{fault:?}: {growth} bytes for 10,000 leases that have ended");
            assert_eq!(entries_in(&server.lease_file()), 0);

            server.set_disk_fault(fault, false);
            until_entries(&server, 1);
            until_field(&server, "lock_lease_file", "ok");
            until_logged(&server, "the lease file is written again");

            crash(&server);
            assert_pauses(&server);
            assert_eq!(Holder::of(&mut server.connect(), &key).owner, b"anna");
        }
    });
}

#[test]
fn a_full_disk_still_takes_the_header() {
    on_every_server(|version| {
        let server = Server::builder(version).faulty_disk().start();
        server.set_disk_fault(DiskFault::Full, true);

        acquire_oversized(&server);
        crash(&server);

        assert_pauses(&server);
    });
}

#[test]
fn a_server_stops_although_its_disk_is_frozen_and_then_has_a_quarantine() {
    on_every_server(|version| {
        let server = Server::builder(version).faulty_disk().start();
        server.connect().run("LOCK.ACQUIRE k anna 30000").int();

        server.set_disk_fault(DiskFault::Frozen, true);
        assert!(server.terminate().success());

        server.set_disk_fault(DiskFault::Frozen, false);
        server.restart();
        assert_pauses(&server);
    });
}

#[test]
fn the_header_covers_a_lease_before_its_reply() {
    /// After this time, the server replies although the disk has not.
    const LONGEST_WAIT: Duration = Duration::from_millis(20);

    on_every_server(|version| {
        for _ in 0..3 {
            let server = Server::builder(version).faulty_disk().start();
            let mut client = server.connect();
            client.run("PING");
            server.set_disk_fault(DiskFault::Slow, true);

            let asked = Instant::now();
            cmd!(client, "LOCK.ACQUIRE", "k", "anna", 30_000).int();
            let may_have_given_up = asked.elapsed() >= LONGEST_WAIT;

            assert!(has_granted(&server) || may_have_given_up, "a crash now would give two holders");
        }
    });
}

/// The first grant after each clearing waits for the disk.
#[test]
fn brief_locks_let_the_header_be_cleared_at_most_once_a_second() {
    on_every_server(|version| {
        let server = Server::start(version);
        let began = Instant::now();
        let mut clearings = 0;

        for _ in 0..10 {
            assert_grants(&server);
            std::thread::sleep(Duration::from_millis(250));
            clearings += u64::from(!has_granted(&server));
        }
        assert!(clearings <= began.elapsed().as_secs() + 1, "{clearings} clearings");

        eventually(TIMEOUT, || !has_granted(&server));
        crash(&server);
        assert_grants(&server);
    });
}
