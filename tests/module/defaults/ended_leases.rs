//! A lease that has ended stays ended, although the dump that a start loads still has it.

use super::entries::{ended_entries, until_written};
use super::support::{assert_free, crash, owners, until_entries};
use crate::hosting::full_memory::for_each;
use crate::support::group::until_field;
use crate::support::{TIMEOUT, let_tick_pass, pipeline, promote_without_quarantine, skip_quarantine, waiter};
use redislock_testkit::{Proxy, Server, Version, cmd, eventually, follow, on_every_server, wait_in_sync};
use std::fs;
use std::time::Duration;

/// Starts a server whose dump has anna's leases of `k` and `kept`.
fn start_with_dump(version: Version) -> Server {
    let server = Server::start(version);

    pipeline(&mut server.connect(), &["LOCK.MACQUIRE 2 k kept anna 600000", "SAVE"]);
    server
}

/// Asserts that after a crash `k` is free, and anna still has `kept`.
#[track_caller]
fn assert_stays_ended(server: &Server) {
    until_written(server);
    crash(server);

    assert_free(server, "k");
    assert_eq!(owners(server, "kept"), ["anna"]);
}

/// The server notes the time of a save in whole seconds.
fn let_second_pass() {
    std::thread::sleep(Duration::from_millis(1_050));
}

#[test]
fn no_end_of_a_lease_is_undone_by_a_dump() {
    on_every_server(|version| {
        for end in [
            "LOCK.RELEASE k anna",
            "LOCK.MRELEASE 1 k anna",
            "LOCK.BREAK k",
            "DEL k",
            "UNLINK k",
            "EXPIRE k -1",
            "RENAME k other",
            "MOVE k 1",
        ] {
            let server = start_with_dump(version);
            pipeline(&mut server.connect(), &[end]);

            assert_stays_ended(&server);
        }
    });
}

#[test]
fn a_lease_that_was_shortened_and_has_expired_stays_ended() {
    on_every_server(|version| {
        let server = start_with_dump(version);
        server.connect().run("LOCK.RENEW k anna 10").int();
        eventually(TIMEOUT, || server.connect().run("EXISTS k").int() == 0);

        assert_stays_ended(&server);
    });
}

#[test]
fn a_short_lease_stays_ended_and_one_that_runs_returns_from_the_dump() {
    on_every_server(|version| {
        let server = Server::start(version);
        pipeline(
            &mut server.connect(),
            &["LOCK.MACQUIRE 2 k kept anna 30000", "SAVE", "LOCK.RELEASE k anna"],
        );

        assert_stays_ended(&server);
    });
}

#[test]
fn a_lease_stays_ended_through_further_crashes_and_the_lock_can_be_taken() {
    on_every_server(|version| {
        let server = start_with_dump(version);
        server.connect().run("LOCK.RELEASE k anna").int();

        for _ in 0..3 {
            assert_stays_ended(&server);
            skip_quarantine(&server);
        }
        server.connect().run("LOCK.ACQUIRE k ben 30000").int();
    });
}

#[test]
fn a_lease_stays_ended_on_a_server_without_other_locks() {
    on_every_server(|version| {
        for stop in [Server::kill9, |server: &Server| _ = server.terminate()] {
            let server = Server::start(version);
            pipeline(&mut server.connect(), &["LOCK.ACQUIRE k anna 600000", "SAVE", "LOCK.RELEASE k anna"]);
            eventually(TIMEOUT, || ended_entries(&server) == 1);
            let_tick_pass(&server);
            let_tick_pass(&server);

            // This server saves nothing at its shutdown.
            for _ in 0..2 {
                stop(&server);
                server.restart();
                assert_free(&server, "k");
            }
        }
    });
}

#[test]
fn an_end_takes_no_other_lease_of_its_lock_or_its_owner() {
    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        pipeline(
            &mut client,
            &["LOCK.ACQUIRE readers anna 30000 SHARED", "LOCK.ACQUIRE readers ben 30000 SHARED"],
        );
        pipeline(&mut client, &["LOCK.MACQUIRE 3 again saved passed anna 600000", "SAVE"]);

        pipeline(&mut client, &["LOCK.RELEASE saved anna", "LOCK.ACQUIRE saved anna 30000", "SAVE"]);
        pipeline(&mut client, &["LOCK.RELEASE again anna", "LOCK.ACQUIRE again anna 600000"]);
        client.run("LOCK.RELEASE readers anna").int();

        let mut ben = waiter(&server, "passed", "ben");
        client.run("LOCK.RELEASE passed anna").int();
        ben.read().int();
        until_written(&server);

        crash(&server);
        let found = ["readers", "again", "saved", "passed"].map(|key| owners(&server, key));
        assert_eq!(found, [["ben"], ["anna"], ["anna"], ["ben"]]);
    });
}

/// A clean restart erases all entries.
#[test]
fn a_missing_entry_ends_no_lease_and_an_end_after_a_start_counts() {
    on_every_server(|version| {
        let server = Server::builder(version).save().start();
        server.connect().run("LOCK.MACQUIRE 2 k kept anna 600000").int();

        server.restart();
        until_entries(&server, 0);
        server.connect().run("LOCK.RELEASE k anna").int();

        assert_stays_ended(&server);
    });
}

#[test]
fn a_lease_that_no_dump_has_leaves_no_entry() {
    on_every_server(|version| {
        let server = start_with_dump(version);
        let_second_pass();

        pipeline(&mut server.connect(), &["LOCK.ACQUIRE later anna 600000", "LOCK.RELEASE later anna"]);
        until_written(&server);

        assert_eq!(ended_entries(&server), 0);
    });
}

#[test]
fn later_dumps_erase_the_entry() {
    on_every_server(|version| {
        for save in ["SAVE", "BGSAVE"] {
            let server = start_with_dump(version);
            server.connect().run("LOCK.RELEASE k anna").int();
            eventually(TIMEOUT, || ended_entries(&server) == 1);

            eventually(TIMEOUT, || {
                server.connect().run(save);
                let_second_pass();
                ended_entries(&server) == 0
            });

            assert_stays_ended(&server);
        }
    });
}

#[test]
fn failed_saves_and_rewrites_of_the_aof_do_not_erase_the_entry() {
    on_every_server(|version| {
        let server = start_with_dump(version);
        let mut client = server.connect();
        let_second_pass();
        client.run("LOCK.RELEASE k anna").int();

        // A dump can't take the place of a folder.
        fs::create_dir(server.dir().join("folder")).unwrap();
        client.run("CONFIG SET dbfilename folder").assert_ok();

        for _ in 0..2 {
            assert!(client.run("SAVE").is_error());
            pipeline(&mut client, &["BGSAVE"]);
            until_field(&server, "rdb_bgsave_in_progress", "0");
            server.rewrite_aof();
        }

        assert_stays_ended(&server);
    });
}

#[test]
fn a_dump_that_began_before_the_end_does_not_erase_the_entry() {
    on_every_server(|version| {
        let server = Server::builder(version).config("rdb-key-save-delay", 700_000).start();
        let mut client = server.connect();

        pipeline(&mut client, &["LOCK.MACQUIRE 2 k kept anna 600000", "BGSAVE", "LOCK.RELEASE k anna"]);
        until_field(&server, "rdb_bgsave_in_progress", "0");

        client.run("CONFIG SET rdb-key-save-delay 0").assert_ok();
        server.rewrite_aof();
        server.rewrite_aof();

        assert_stays_ended(&server);
    });
}

/// Gives anna her leases, and connects the replica by a link that a test can freeze. It will restart as a primary.
fn replicate(primary: &Server, replica: &Server) -> Proxy {
    let link = Proxy::new(primary.addr());

    primary.connect().run("LOCK.MACQUIRE 2 k kept anna 600000").int();
    cmd!(replica.connect(), "REPLICAOF", "127.0.0.1", link.port()).assert_ok();
    wait_in_sync(primary, replica);

    link
}

/// Releases `k`, and lets the replica take over.
fn release_and_promote(primary: &Server, replica: &Server) {
    primary.connect().run("LOCK.RELEASE k anna").int();
    wait_in_sync(primary, replica);

    promote_without_quarantine(replica);
}

#[test]
fn a_lease_stays_ended_on_a_promoted_replica_whose_dump_is_that_of_its_full_sync() {
    on_every_server(|version| {
        let (primary, replica) = (Server::start(version), Server::start(version));
        let _link = replicate(&primary, &replica);
        assert!(replica.dir().join("dump.rdb").exists());

        release_and_promote(&primary, &replica);
        assert_stays_ended(&replica);
    });
}

/// A replica counts the age of a lease from the arrival of its last record. So a late one makes it younger than the dump.
#[test]
fn a_lease_stays_ended_on_a_promoted_replica_that_got_a_renewal_late() {
    on_every_server(|version| {
        let (primary, replica) = (Server::start(version), Server::start(version));
        let link = replicate(&primary, &replica);

        link.freeze(true);
        primary.connect().run("LOCK.RENEW k anna 600000").int();
        std::thread::sleep(Duration::from_millis(1_500));
        link.freeze(false);

        release_and_promote(&primary, &replica);
        assert_stays_ended(&replica);
    });
}

/// The forks for these syncs write no dump.
#[test]
fn a_lease_stays_ended_on_a_promoted_replica_that_serves_diskless_syncs() {
    on_every_server(|version| {
        let (primary, replica) = (Server::start(version), Server::start(version));
        let _link = replicate(&primary, &replica);
        release_and_promote(&primary, &replica);

        for _ in 0..2 {
            let_second_pass();
            follow(&Server::start(version), &replica);
        }

        assert_stays_ended(&replica);
    });
}

/// Such a sync replaces the replica's keys, but not its dump.
#[test]
fn a_lease_stays_ended_on_a_promoted_replica_that_has_loaded_a_sync_without_its_disk() {
    on_every_server(|version| {
        let primary = Server::start(version);
        let replica = Server::builder(version).config("repl-diskless-load", "swapdb").start();
        let link = replicate(&primary, &replica);
        replica.connect().run("SAVE").assert_ok();

        primary.connect().run("LOCK.RELEASE k anna").int();
        wait_in_sync(&primary, &replica);

        primary.connect().run("DEBUG CHANGE-REPL-ID").assert_ok();
        link.cut();
        until_field(&primary, "sync_full", "2");
        wait_in_sync(&primary, &replica);

        promote_without_quarantine(&replica);
        assert_stays_ended(&replica);
    });
}

#[test]
fn a_lease_stays_ended_on_a_promoted_replica_that_has_restarted() {
    on_every_server(|version| {
        let primary = Server::start(version);
        let mut replica = Server::builder(version).replica_of(&primary).start();
        wait_in_sync(&primary, &replica);

        primary.connect().run("LOCK.MACQUIRE 2 k kept anna 600000").int();
        wait_in_sync(&primary, &replica);
        replica.connect().run("SAVE").assert_ok();
        primary.connect().run("LOCK.RELEASE k anna").int();
        wait_in_sync(&primary, &replica);

        // It resumes at the offset of its dump, and gets the release again.
        crash(&replica);
        wait_in_sync(&primary, &replica);

        promote_without_quarantine(&replica);
        replica.reconfigure(|_| Server::builder(version));
        assert_stays_ended(&replica);
    });
}

/// Erasing them takes several batches.
#[test]
fn later_snapshots_erase_the_entries_of_many_ended_leases() {
    const COUNT: usize = 3_000;

    on_every_server(|version| {
        let server = Server::start(version);
        let mut client = server.connect();

        for_each(&mut client, COUNT, |number| format!("LOCK.ACQUIRE job{number} anna 600000"));
        client.run("SAVE").assert_ok();
        for_each(&mut client, COUNT, |number| format!("LOCK.RELEASE job{number} anna"));
        eventually(TIMEOUT, || ended_entries(&server) == COUNT);

        // A save in the same second as the one before does not count.
        eventually(TIMEOUT, || {
            client.run("SAVE").assert_ok();
            let_second_pass();
            ended_entries(&server) == 0
        });
    });
}
