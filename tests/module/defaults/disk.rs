//! A disk that is frozen or full stops no client, and the lease file catches up afterwards.

use super::support::{assert_pauses, crash, slots_in, until_logged, until_slots};
use crate::hosting::full_memory::for_each;
use crate::support::group::until_field;
use crate::support::{info_number, pipeline};
use redislock_testkit::{DiskFault, Holder, Server, on_every_server};

#[test]
fn clients_are_served_and_memory_stays_bounded_while_the_disk_is_frozen_or_full() {
    on_every_server(|version| {
        for fault in [DiskFault::Frozen, DiskFault::Full] {
            let server = Server::builder(version).faulty_disk().start();
            let mut client = server.connect();
            server.set_disk_fault(fault, true);

            // A main thread that waited for the disk would never reply.
            pipeline(&mut client, &["LOCK.ACQUIRE k anna 600000", "SET other value", "GET other"]);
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
            assert_eq!(slots_in(&server.lease_file()), 0);

            server.set_disk_fault(fault, false);
            until_slots(&server, 1);
            until_field(&server, "lock_lease_file", "ok");
            until_logged(&server, "the lease file is written again");

            crash(&server);
            assert_pauses(&server);
            assert_eq!(Holder::of(&mut server.connect(), "k").owner, b"anna");
        }
    });
}

#[test]
fn a_full_disk_still_takes_the_header() {
    on_every_server(|version| {
        let server = Server::builder(version).faulty_disk().start();
        server.set_disk_fault(DiskFault::Full, true);

        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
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
