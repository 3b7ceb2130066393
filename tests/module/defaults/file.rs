//! Where the lease file is, and what happens if it is damaged, foreign, or can't be used.

use super::entries::{UNIT, entries_in, format_of};
use super::support::{assert_grants, assert_pauses, crash, owners, until_entries, until_logged};
use crate::support::group::until_field;
use crate::support::{TIMEOUT, let_tick_pass};
use redislock_testkit::{Holder, LockInfo, Port, Server, cmd, eventually, holders, on_every_server};
use std::fs;
use std::path::Path;
use std::time::Duration;

#[test]
fn a_script_that_looks_for_a_dump_finds_no_lease_file() {
    on_every_server(|version| {
        let server = Server::start(version);
        server.connect().run("SAVE").assert_ok();

        let names = fs::read_dir(server.dir()).unwrap().map(|file| file.unwrap().file_name());
        let dumps: Vec<_> = names.filter(|name| name.to_string_lossy().contains(".rdb")).collect();
        assert_eq!(dumps, ["dump.rdb"]);

        let file = fs::read(server.dir().join(format!(".redislock-{}.leases", server.port()))).unwrap();
        assert_eq!(format_of(&file), 2);
    });
}

#[test]
fn the_file_has_the_mode_of_a_dump() {
    on_every_server(|version| {
        let server = Server::start(version);
        server.connect().run("SAVE").assert_ok();

        let mode = |path: &Path| fs::metadata(path).unwrap().permissions();
        assert_eq!(mode(&server.lease_file()), mode(&server.dir().join("dump.rdb")));
    });
}

#[test]
fn a_server_without_a_port_names_the_file_by_its_socket() {
    on_every_server(|version| {
        let server = Server::start(version);
        server.terminate();

        let socket = server.dir().join("redis.sock");
        let mut process = std::process::Command::new(version.binary())
            .arg(server.config_file())
            .args(["--port", "0", "--logfile", "socket.log", "--unixsocket"])
            .arg(&socket)
            .spawn()
            .unwrap();

        let name = format!(".redislock-{}.leases", socket.display().to_string().replace('/', "_"));
        let found =
            std::panic::catch_unwind(|| eventually(TIMEOUT, || socket.with_file_name(&name).exists()));

        process.kill().unwrap();
        process.wait().unwrap();
        assert!(found.is_ok());
    });
}

#[test]
fn a_torn_or_foreign_file_causes_a_quarantine_and_whole_entries_still_count() {
    type Damage = fn(&mut Vec<u8>);

    let damages: [(Damage, usize); 6] = [
        (|bytes| bytes[40] ^= 1, 2),
        (|bytes| bytes[UNIT + 40] ^= 1, 1),
        (|bytes| bytes.truncate(2 * UNIT + 40), 1),
        (Vec::clear, 0),
        (|bytes| bytes.fill(0), 0),
        (|bytes| *bytes = b"REDIS0011 and what follows".repeat(10_000), 0),
    ];

    on_every_server(|version| {
        for (damage, recovered) in damages {
            let server = Server::start(version);
            server.connect().run("LOCK.MACQUIRE 2 a b anna 600000").int();
            until_entries(&server, 2);
            server.kill9();

            let mut bytes = fs::read(server.lease_file()).unwrap();
            damage(&mut bytes);
            fs::write(server.lease_file(), bytes).unwrap();
            server.restart();

            assert_pauses(&server);
            until_logged(&server, "because the lease file in dir is damaged or can't be used");
            until_field(&server, "lock_held", &recovered.to_string());
            assert_eq!(server.info("lock_lease_file"), "ok");
        }
    });
}

#[test]
fn an_unusable_file_causes_a_quarantine_and_is_written_as_soon_as_that_is_possible() {
    on_every_server(|version| {
        // The tests may run as root, whom no permission stops.
        let server = Server::start(version);
        server.terminate();
        fs::create_dir(server.lease_file()).unwrap();
        server.restart();

        assert_pauses(&server);
        assert_eq!(server.info("lock_lease_file"), "failing");
        until_logged(&server, "the lease file can't be written");

        server.connect().run("LOCK.QUARANTINE END").int();
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        fs::remove_dir(server.lease_file()).unwrap();
        until_entries(&server, 1);

        crash(&server);
        assert_pauses(&server);
        assert_eq!(Holder::of(&mut server.connect(), "k").owner, b"anna");
    });
}

#[test]
fn a_file_that_is_deleted_is_written_again_at_the_next_grant() {
    on_every_server(|version| {
        let server = Server::start(version);
        server.connect().run("LOCK.ACQUIRE before anna 600000").int();
        until_entries(&server, 1);

        fs::remove_file(server.lease_file()).unwrap();
        server.connect().run("LOCK.ACQUIRE after anna 600000").int();
        until_entries(&server, 2);

        crash(&server);
        assert_pauses(&server);
        assert_eq!(["before", "after"].map(|key| holders(&mut server.connect(), key).len()), [1, 1]);
    });
}

#[test]
fn a_file_that_is_deleted_or_moved_returns_although_no_lease_changes() {
    on_every_server(|version| {
        for is_moved in [false, true] {
            let server = Server::start(version);
            server.connect().run("LOCK.ACQUIRE k anna 600000").int();
            until_entries(&server, 1);

            if is_moved {
                fs::rename(server.lease_file(), server.dir().join("elsewhere")).unwrap();
            } else {
                fs::remove_file(server.lease_file()).unwrap();
            }
            until_entries(&server, 1);

            crash(&server);
            assert_pauses(&server);
            assert_eq!(owners(&server, "k"), ["anna"]);
        }
    });
}

#[test]
fn a_file_that_stays_is_not_written_while_no_lease_changes() {
    on_every_server(|version| {
        let server = Server::start(version);
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);

        let modified = || server.lease_file().metadata().unwrap().modified().unwrap();

        // The last writes of the grant may fall into the first round.
        eventually(TIMEOUT, || {
            let before = modified();
            std::thread::sleep(Duration::from_millis(1_300));
            modified() == before
        });
    });
}

#[test]
fn servers_can_share_a_folder() {
    on_every_server(|version| {
        let one = Server::start(version);
        let other = Server::builder(version).config("dir", one.dir().display()).start();
        one.connect().run("LOCK.ACQUIRE k anna 600000").int();

        crash(&other);
        assert_grants(&other);
        assert_eq!(LockInfo::of(&mut other.connect(), "k"), None);
    });
}

#[test]
fn a_second_start_by_mistake_leaves_the_file_alone() {
    on_every_server(|version| {
        let server = Server::start(version);
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_entries(&server, 1);
        let before = fs::read(server.lease_file()).unwrap();

        for quarantine in ["auto", "no"] {
            let config = fs::read_to_string(server.config_file()).unwrap();
            let second = server.dir().join("second.conf");
            fs::write(&second, format!("{} quarantine {quarantine}\n", config.trim_end())).unwrap();

            let output = std::process::Command::new(version.binary()).arg(second).output().unwrap();
            assert!(!output.status.success(), "the port is in use");
            assert_eq!(fs::read(server.lease_file()).unwrap(), before);
        }
    });
}

#[test]
fn after_a_change_of_dir_a_start_in_either_folder_finds_the_leases() {
    on_every_server(|version| {
        for is_rewritten in [false, true] {
            let server = Server::start(version);
            let mut client = server.connect();
            client.run("LOCK.ACQUIRE before anna 600000").int();

            let folder = server.dir().join("new");
            let copy = folder.join(server.lease_file().file_name().unwrap());
            fs::create_dir(&folder).unwrap();
            cmd!(client, "CONFIG", "SET", "dir", folder.display().to_string()).assert_ok();

            client.run("LOCK.ACQUIRE after anna 600000").int();
            eventually(TIMEOUT, || entries_in(&copy) == 2);
            until_entries(&server, 2);

            if is_rewritten {
                client.run("CONFIG REWRITE").assert_ok();
            }
            crash(&server);

            assert_pauses(&server);
            assert_eq!(["before", "after"].map(|key| holders(&mut server.connect(), key).len()), [1, 1]);
        }
    });
}

/// Removes a folder, in which the server may create its file again meanwhile.
fn remove_folder(folder: &Path) {
    eventually(TIMEOUT, || fs::remove_dir_all(folder).is_ok());
}

#[test]
fn after_a_change_of_dir_the_old_folder_can_be_removed() {
    on_every_server(|version| {
        let mut server = Server::start(version);
        let old = server.dir().join("old");
        fs::create_dir(&old).unwrap();
        server.reconfigure(|builder| builder.config("dir", old.display()));
        server.restart();

        let mut client = server.connect();
        client.run("LOCK.ACQUIRE before anna 600000").int();
        cmd!(client, "CONFIG", "SET", "dir", server.dir().display().to_string()).assert_ok();
        until_entries(&server, 1);

        remove_folder(&old);
        client.run("LOCK.ACQUIRE after anna 600000").int();
        until_entries(&server, 2);
        let_tick_pass(&server);
        until_field(&server, "lock_lease_file", "ok");

        client.run("CONFIG REWRITE").assert_ok();
        crash(&server);
        assert_eq!(["before", "after"].map(|key| owners(&server, key)), [["anna"]; 2]);
    });
}

#[test]
fn after_a_change_of_dir_the_removal_of_the_new_folder_is_a_failure() {
    on_every_server(|version| {
        let server = Server::start(version);
        let new = server.dir().join("new");
        let copy = new.join(server.lease_file().file_name().unwrap());
        fs::create_dir(&new).unwrap();

        cmd!(server.connect(), "CONFIG", "SET", "dir", new.display().to_string()).assert_ok();
        eventually(TIMEOUT, || copy.exists());

        remove_folder(&new);
        server.connect().run("LOCK.ACQUIRE k anna 600000").int();
        until_field(&server, "lock_lease_file", "failing");

        fs::create_dir(&new).unwrap();
        eventually(TIMEOUT, || entries_in(&copy) == 1);
        until_field(&server, "lock_lease_file", "ok");
    });
}

#[test]
fn a_change_of_dir_or_port_that_is_undone_leaves_no_file_behind() {
    on_every_server(|version| {
        let (server, other_port) = (Server::start(version), Port::take());
        let mut client = server.connect();
        let copy = server.dir().join(format!(".redislock-{}.leases", other_port.number));

        cmd!(client, "CONFIG", "SET", "port", other_port.number).assert_ok();
        eventually(TIMEOUT, || copy.exists());

        cmd!(client, "CONFIG", "SET", "port", server.port()).assert_ok();
        eventually(TIMEOUT, || !copy.exists());
        assert!(server.lease_file().exists());
    });
}
