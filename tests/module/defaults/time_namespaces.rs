//! A time namespace moves the clock that counts since the boot, as in a container that was restored from a checkpoint.

use super::renewed_leases::run_job;
use super::support::{assert_free, assert_pauses, crash, owners, until_entries, until_logged};
use redislock_testkit::{Builder, Holder, Server, on_every_server};
use std::process::Command;

/// Thirty days, in seconds.
const OFFSET: &str = "2592000";

const UNSHARE: [&str; 4] = ["unshare", "--map-root-user", "--time", "--boottime"];

fn with_offset(builder: Builder, seconds: &str) -> Builder {
    builder.wrapper(UNSHARE.into_iter().chain([seconds]))
}

/// Containers often forbid namespaces, and older kernels move the clock only for children.
fn can_move_clock() -> bool {
    let output = Command::new(UNSHARE[0]).args(&UNSHARE[1..]).args([OFFSET, "cat", "/proc/uptime"]).output();
    let uptime = output.ok().and_then(|output| String::from_utf8(output.stdout).ok()).unwrap_or_default();
    let seconds = uptime.split('.').next().and_then(|seconds| seconds.parse::<u64>().ok());

    let can_move = seconds >= OFFSET.parse().ok();
    if !can_move {
        eprintln!("skipped, because this fails here: {} {OFFSET}", UNSHARE.join(" "));
    }
    can_move
}

#[test]
fn a_start_with_another_offset_counts_as_another_boot() {
    if !can_move_clock() {
        return;
    }

    on_every_server(|version| {
        for (before, after) in [("0", OFFSET), (OFFSET, "0"), (OFFSET, "1000")] {
            let mut server = with_offset(Server::builder(version), before).start();
            server.connect().run("LOCK.ACQUIRE long anna 600000").int();
            server.connect().run("LOCK.ACQUIRE short anna 30000").int();
            until_entries(&server, 1);

            server.reconfigure(|builder| with_offset(builder, after));
            crash(&server);

            assert_pauses(&server);
            until_logged(&server, "because the machine has booted");
            assert!((1..=600_002).contains(&Holder::of(&mut server.connect(), "long").ttl));
            assert_free(&server, "short");
        }
    });
}

#[test]
fn a_start_with_the_same_offset_counts_as_the_same_boot() {
    if !can_move_clock() {
        return;
    }

    on_every_server(|version| {
        let server = with_offset(Server::builder(version), OFFSET).start();
        run_job(&server);
        until_entries(&server, 1);

        crash(&server);
        assert_eq!(owners(&server, "k"), ["anna"]);
        until_logged(&server, "because leases were running when this server stopped");
    });
}
