//! `quarantine yes` trusts an AOF only if the lease file does, and writes nothing of its own into the data.

use super::support::{assert_grants, assert_pauses, crash, pause};
use crate::support::{let_tick_pass, skip_quarantine};
use redislock_testkit::{Fsync, Server, Version, on_every_server};
use std::fs;

fn start(version: Version) -> Server {
    let settings = ["quarantine", "yes", "quarantine-time", "30000"];

    Server::builder(version).module_args(settings).aof(Fsync::Always).start()
}

/// Redis 6.2 reports no load of an empty AOF, so that looks like a deleted one.
fn start_with_data(version: Version) -> Server {
    let server = start(version);

    server.connect().run("SET customer 1").assert_ok();
    server
}

#[test]
fn a_quarantine_and_its_end_leave_the_aof_empty() {
    on_every_server(|version| {
        let server = start(version);
        let_tick_pass(&server);
        skip_quarantine(&server);
        let_tick_pass(&server);

        let folders = [server.dir().to_owned(), server.dir().join("appendonlydir")];
        let files = folders.iter().flat_map(fs::read_dir).flatten().map(|file| file.unwrap().path());
        let sizes: Vec<_> = files
            .filter(|path| path.extension().is_some_and(|extension| extension == "aof"))
            .map(|path| path.metadata().unwrap().len())
            .collect();

        assert_eq!(sizes, [0]);
    });
}

#[test]
fn a_synced_aof_spares_the_quarantine_only_with_the_lease_file() {
    on_every_server(|version| {
        let server = start(version);
        skip_quarantine(&server);
        server.connect().run("LOCK.ACQUIRE k anna 30000").int();

        crash(&server);
        assert_grants(&server);

        server.kill9();
        fs::remove_file(server.lease_file()).unwrap();
        server.restart();
        assert_pauses(&server);
    });
}

#[test]
fn a_shutdown_without_locks_keeps_the_file_so_that_the_next_start_has_no_quarantine() {
    on_every_server(|version| {
        let server = start_with_data(version);
        skip_quarantine(&server);

        for _ in 0..2 {
            server.terminate();
            assert!(server.lease_file().exists());

            server.restart();
            assert_eq!(pause(&server), 0);
        }
    });
}

#[test]
fn a_quarantine_that_runs_outlasts_a_shutdown_and_a_crash() {
    on_every_server(|version| {
        let server = start_with_data(version);
        let_tick_pass(&server);
        let left = pause(&server);

        server.restart();
        assert_pauses(&server);

        crash(&server);
        assert_pauses(&server);
        assert!(pause(&server) <= left, "it has begun anew");
    });
}
