//! The lease file of each format opens whole. `tests/stored/make-lease-file.sh` makes one for a new format.

use super::entries::{format_of, kinds};
use super::support::{assert_free, assert_pauses, crash, owners, until_entries, until_logged};
use redislock_testkit::{Builder, Holder, Server, on_every_server};
use std::fs;
use std::path::{Path, PathBuf};

fn stored(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored").join(file)
}

/// A server that has left no file. Its next start is on another boot than any stored file.
fn stopped(builder: Builder) -> Server {
    let server = builder.can_lose_power().start();

    server.terminate();
    server.reboot();
    server
}

/// Where module 0.10.0 has its file.
fn earlier_path(server: &Server) -> PathBuf {
    server.dir().join(format!(".redislock-{}.leases.rdb", server.port()))
}

/// Asserts that a server has read an undamaged file with so many leases, among them those that all stored files have.
fn assert_recovers(server: &Server, count: usize) {
    until_logged(server, &format!("leases recovered from the lease file: {count}\n"));
    assert!(!server.log().contains("damaged"));
    assert_pauses(server);

    let mut client = server.connect();
    assert_eq!(owners(server, "plain"), ["alice"]);
    assert_eq!(Holder::of(&mut client, b"bytes\x00\xff\n".as_slice()).owner, b"o\x00\xfe");
    assert_free(server, "gone");

    let weighted = client.run("LOCK.INFO weighted");
    assert_eq!(weighted.field("limit").int(), 10);
    assert_eq!(weighted.field("holders").array()[0].field("permits").int(), 6);

    client.run("SELECT 3").assert_ok();
    assert_eq!(Holder::of(&mut client, "plain").owner, b"db3");
}

#[test]
fn a_start_takes_over_a_file_of_format_1_under_its_earlier_name() {
    on_every_server(|version| {
        for (file, count, holds, other_key) in [
            ("lease-file-1/leases.rdb", 7, 2, "k".repeat(300)),
            ("0.10.0/leases.rdb", 13, 3, "fenced".to_owned()),
        ] {
            let server = stopped(Server::builder(version));
            fs::copy(stored(file), earlier_path(&server)).unwrap();
            server.restart();

            assert!(!earlier_path(&server).exists());
            assert_eq!(format_of(&fs::read(server.lease_file()).unwrap()), 2);

            // The second start reads what the first one has made of that file.
            for _ in 0..2 {
                assert_recovers(&server, count);
                assert_eq!(Holder::of(&mut server.connect(), "nested").holds, holds);
                assert_eq!(owners(&server, &other_key), ["alice"]);
                crash(&server);
            }
        }
    });
}

/// Module 0.10.0 does not know the present name. So if both files exist, that module has run last.
#[test]
fn a_file_with_the_earlier_name_replaces_one_with_the_present_name() {
    on_every_server(|version| {
        let server = Server::builder(version).can_lose_power().start();
        server.connect().run("LOCK.ACQUIRE outdated anna 600000").int();
        until_entries(&server, 1);
        server.reboot();

        fs::copy(stored("lease-file-1/leases.rdb"), earlier_path(&server)).unwrap();
        server.restart();

        assert_recovers(&server, 7);
        assert_free(&server, "outdated");
    });
}

#[test]
fn quarantine_no_deletes_a_file_with_the_earlier_name() {
    on_every_server(|version| {
        let server = stopped(Server::builder(version).module_args(["quarantine", "no"]));
        fs::copy(stored("lease-file-1/leases.rdb"), earlier_path(&server)).unwrap();
        server.restart();

        assert_eq!([earlier_path(&server), server.lease_file()].map(|path| path.exists()), [false, false]);
    });
}

#[test]
fn a_file_of_format_2_opens_whole() {
    on_every_server(|version| {
        let file = fs::read(stored("lease-file-2/leases")).unwrap();
        assert_eq!(format_of(&file), 2);
        assert!(b"LSBE".iter().all(|kind| kinds(&file).contains(kind)));

        // The dump has only the lease that has ended.
        let server = stopped(Server::builder(version));
        fs::write(server.lease_file(), file).unwrap();
        fs::copy(stored("lease-file-2/dump.rdb"), server.dir().join("dump.rdb")).unwrap();
        server.restart();

        assert_recovers(&server, 8);
        assert_eq!(Holder::of(&mut server.connect(), "nested").holds, 2);
        assert_eq!(owners(&server, &"k".repeat(300)), ["alice"]);
        assert_eq!(owners(&server, "session"), ["alice"]);
        assert_free(&server, "renewed");
        assert_free(&server, "ended");
    });
}

#[test]
fn the_file_of_0_11_0_opens_whole() {
    assert_opens_whole("0.11.0/leases");
}

#[test]
fn the_file_of_0_12_0_opens_whole() {
    assert_opens_whole("0.12.0/leases");
}

/// Asserts that each server recovers all leases of a release's stored lease file.
fn assert_opens_whole(file: &str) {
    on_every_server(|version| {
        let server = stopped(Server::builder(version));
        fs::write(server.lease_file(), fs::read(stored(file)).unwrap()).unwrap();
        server.restart();

        // The second start reads what the first one has made of that file.
        for _ in 0..2 {
            assert_recovers(&server, 13);
            assert_eq!(Holder::of(&mut server.connect(), "nested").holds, 3);
            assert_eq!(owners(&server, "several:b"), ["frank"]);
            assert_eq!(owners(&server, "fenced"), ["alice"]);
            crash(&server);
        }
    });
}
