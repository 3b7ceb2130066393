//! What the module logs at its start: a warning for each setting that can lose a lock, and none for a safe setup.

use crate::support::group::Group;
use redislock_testkit::{Fsync, Server, on_every_server};

/// Warnings that no setup of ours causes: about a bug of Valkey, and about the tests' production configuration.
const UNRELATED: [&str; 2] = ["COPY with DB", "maxmemory-clients"];

/// The other lines of the module at the level `warning`.
fn warnings(server: &Server) -> Vec<String> {
    let is_warning =
        |line: &&str| line.contains(" # <lock> ") && !UNRELATED.iter().any(|text| line.contains(text));

    server.log().lines().filter(is_warning).map(str::to_owned).collect()
}

#[test]
fn the_recommended_setups_start_without_a_warning() {
    on_every_server(|version| {
        let server = Server::builder(version).default_user_on();
        let with_aof = server.clone().aof(Fsync::EverySec);

        let plain = warnings(&with_aof.clone().module_args(["quarantine", "no"]).start());
        assert!(plain.iter().any(|line| line.contains("a crash can lose the last grants")), "{plain:?}");

        let synced = server.clone().aof(Fsync::Always);
        let quarantined = with_aof.clone().module_args(["quarantine", "yes", "quarantine-time", "30000"]);
        for setup in [server, with_aof.clone(), synced, quarantined] {
            assert_eq!(warnings(&setup.start()), [""; 0]);
        }

        let group =
            Group::start_with(&with_aof.module_args(["replicas", "2", "quarantine-time", "30000"]), 2);
        assert!(group.primary.log().contains("quarantine after a start"));

        // The test has ended the first quarantine by hand, and a busy machine can delay the replicas. They start together,
        // so one may ask for its sync while the other's snapshot is being written.
        let expected =
            ["LOCK.QUARANTINE END", "no majority", "the running snapshot is older than its request"];

        for server in group.replicas.iter().chain([&group.primary]) {
            let mut lines = warnings(server);
            lines.retain(|line| !expected.iter().any(|text| line.contains(text)));
            assert_eq!(lines, [""; 0]);
        }
    });
}

#[test]
fn the_advice_for_a_server_without_an_aof_keeps_its_data() {
    on_every_server(|version| {
        let builder = Server::builder(version).config("appendonly", "no").module_args(["quarantine", "no"]);
        let lines = warnings(&builder.start());

        assert!(lines.iter().any(|line| line.contains("CONFIG SET appendonly yes")), "{lines:?}");
    });
}

#[test]
fn an_error_about_a_time_names_the_unit() {
    on_every_server(|version| {
        let refusal =
            |name: &str| Server::builder(version).module_args([name, "30s"]).try_start().unwrap_err();

        for name in ["max-ttl", "quarantine-time", "log-wait"] {
            let log = refusal(name);
            assert!(log.contains("and 31536000000000 milliseconds"), "{log}");

            Server::builder(version).module_args([name, "30000"]).start();
        }

        assert!(!refusal("max-waiters").contains("milliseconds"));
    });
}
