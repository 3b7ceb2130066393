//! A start takes over the file of the previous process, whoever that was and whether or not it has exited.

use super::entries::until_written;
use super::support::{assert_free, assert_grants, assert_pauses, crash, owners, until_entries, until_logged};
use crate::support::group::until_field;
use crate::support::{pipeline, skip_quarantine};
use redislock_testkit::{Server, on_every_server};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

/// Starts a server with the files of one whose process is frozen, and so still has them open.
fn start_in_place_of(previous: &Server) -> Server {
    let server = Server::start(previous.version());
    server.terminate();

    fs::rename(previous.lease_file(), server.lease_file()).unwrap();
    fs::rename(previous.dir().join("dump.rdb"), server.dir().join("dump.rdb")).unwrap();

    server.restart();
    server
}

/// A script restarts the server as soon as its port has closed.
#[test]
fn a_start_before_the_previous_process_has_exited_has_no_quarantine() {
    on_every_server(|version| {
        let previous = Server::builder(version).slow_exit().start();
        previous.connect().run("LOCK.ACQUIRE k anna 3600000").int();

        previous.connect().send(&["SHUTDOWN", "SAVE"]);
        until_logged(&previous, "ready to exit");
        let server = start_in_place_of(&previous);
        assert!(previous.is_alive());

        assert_grants(&server);
        assert_eq!(owners(&server, "k"), ["anna"]);
        assert_eq!(server.info("lock_lease_file"), "ok");
    });
}

/// NFS keeps the lock of a machine that has died.
#[test]
fn a_file_that_is_still_locked_is_read_and_is_written_only_when_it_is_free() {
    on_every_server(|version| {
        let previous = Server::start(version);
        pipeline(&mut previous.connect(), &["SAVE", "LOCK.ACQUIRE k anna 3600000"]);
        until_entries(&previous, 1);

        previous.stop_signal();
        let before = fs::read(previous.lease_file()).unwrap();
        let server = start_in_place_of(&previous);

        assert_pauses(&server);
        assert_eq!(owners(&server, "k"), ["anna"]);
        assert_eq!(server.info("lock_lease_file"), "failing");
        assert_eq!(fs::read(server.lease_file()).unwrap(), before);

        previous.kill9();
        until_field(&server, "lock_lease_file", "ok");

        crash(&server);
        assert_eq!(owners(&server, "k"), ["anna"]);
    });
}

/// Leaves the stopped server only these permissions on its lease file, as if root had created it.
fn give_file_to_another_user(server: &mut Server, mode: u32) {
    const NOBODY: u32 = 65_534;

    fs::set_permissions(server.lease_file(), Permissions::from_mode(mode)).unwrap();

    // Permissions stop root only without these capabilities.
    if server.dir().metadata().unwrap().uid() == 0 {
        chown(server.lease_file(), Some(NOBODY), Some(NOBODY)).unwrap();
        server.reconfigure(|builder| {
            builder.wrapper(["setpriv", "--bounding-set", "-dac_override,-dac_read_search,-fowner"])
        });
    }
}

#[test]
fn a_readable_file_of_another_user_is_replaced_without_a_pause() {
    on_every_server(|version| {
        let mut server = Server::builder(version).save().start();
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        server.terminate();

        give_file_to_another_user(&mut server, 0o444);
        server.restart();

        assert_grants(&server);
        assert_eq!(owners(&server, "k"), ["anna"]);
        assert_eq!(server.info("lock_lease_file"), "ok");
        until_written(&server);
    });
}

#[test]
fn the_leases_in_a_readable_file_of_another_user_are_recovered() {
    on_every_server(|version| {
        let mut server = Server::start(version);
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);
        server.kill9();

        give_file_to_another_user(&mut server, 0o444);

        for _ in 0..2 {
            crash(&server);
            assert_pauses(&server);
            assert_eq!(owners(&server, "k"), ["anna"]);
            until_field(&server, "lock_lease_file", "ok");
        }
    });
}

#[test]
fn an_unreadable_file_of_another_user_pauses_only_one_start() {
    on_every_server(|version| {
        let mut server = Server::builder(version).save().start();
        server.connect().run("LOCK.ACQUIRE k anna 30000").int();
        server.kill9();

        give_file_to_another_user(&mut server, 0o000);
        server.restart();
        assert_pauses(&server);
        until_field(&server, "lock_lease_file", "ok");

        skip_quarantine(&server);
        server.restart();
        assert_grants(&server);
    });
}

/// Module 0.10.0 has another name for its file, so it leaves this one as it was.
#[test]
fn the_entries_of_a_shutdown_are_void_if_another_module_has_written_the_data_since() {
    on_every_server(|version| {
        let server = Server::builder(version).save().start();
        server.connect().run("LOCK.MACQUIRE 2 k kept anna 600000").int();
        server.terminate();

        let outdated = fs::read(server.lease_file()).unwrap();
        server.restart();
        server.connect().run("LOCK.RELEASE k anna").int();
        assert_grants(&server);
        server.terminate();

        fs::write(server.lease_file(), outdated).unwrap();
        server.restart();

        assert_free(&server, "k");
        assert_eq!(owners(&server, "kept"), ["anna"]);
    });
}

#[test]
fn the_entries_of_a_shutdown_count_if_the_data_is_older() {
    on_every_server(|version| {
        let server = Server::builder(version).save().start();
        let dump = server.dir().join("dump.rdb");

        assert_grants(&server);
        server.connect().run("SAVE").assert_ok();
        let backup = fs::read(&dump).unwrap();

        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        server.terminate();
        fs::write(&dump, backup).unwrap();

        server.restart();
        assert_eq!(owners(&server, "k"), ["anna"]);
    });
}
