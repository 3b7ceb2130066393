//! `release` after a request without a reply. That request may have ended the lease, or may never have run.

use redislock_testkit::{Server, cmd, until_blocked};

use crate::support::faults::*;
use crate::support::steps::*;
use crate::support::*;

/// Runs `release`. Its first request is dropped at these servers. Expects this status, and returns the message.
fn release_in_a_failover(nodes: &str, switching: &[&Server], status: i32) -> String {
    for server in switching {
        pause_writes(server);
    }

    let program = step(nodes, RELEASE).spawn().unwrap();
    for server in switching {
        drop_paused_write(server);
    }

    expect_end(program, status)
}

#[test]
fn a_lock_that_a_rival_has_taken_counts_as_lost() {
    let server = server();
    let token = lose_to_rival(&server);

    let message = release_in_a_failover(&server.url(), &[&server], 76);

    assert!(message.contains("job does not hold k"), "{message}");
    assert_eq!(holder(&server).fence, token);
}

/// While writes are paused, the server can't delete the expired lease.
#[test]
fn a_lease_that_has_expired_in_the_pause_counts_as_lost() {
    let server = server();
    let mut operator = server.connect();

    operator.send_raw(b"LOCK.ACQUIRE k job 200\r\nCLIENT PAUSE 600000 WRITE\r\n");
    operator.read().int();
    operator.read().assert_ok();
    std::thread::sleep(ms(300));

    release_in_a_failover(&server.url(), &[&server], 76);
}

#[test]
fn a_held_lock_is_released_by_the_retry() {
    let server = server();
    hold(&server, "job");

    assert_eq!(release_in_a_failover(&server.url(), &[&server], 0), "");

    assert!(!is_locked(&server, "k"));
}

#[test]
fn over_redlock_a_stale_lease_does_not_hide_the_loss() {
    let servers = servers(3);
    hold(&servers[0], "job");
    hold(&servers[1], "rival");
    hold(&servers[2], "rival");

    release_in_a_failover(&urls(&servers), &[&servers[0], &servers[1]], 76);
}

#[test]
fn over_redlock_a_bare_majority_is_released_by_the_retry() {
    let servers = servers(3);
    hold(&servers[0], "job");
    hold(&servers[1], "job");

    release_in_a_failover(&urls(&servers), &[&servers[0], &servers[1]], 0);

    assert!(servers.iter().all(|server| !is_locked(server, "k")));
}

#[test]
fn the_outcome_is_unknown_to_a_user_who_may_not_ask_for_the_holders() {
    let server = server();
    let blind = user_without_lock_info(&server);
    lose_to_rival(&server);

    let message = release_in_a_failover(&blind, &[&server], 69);
    assert!(message.contains("LOCK.INFO") && message.contains("NOPERM"), "{message}");

    // With a reply to each request, this user gets the usual statuses.
    expect(&blind, RELEASE, 76);
    expect(&blind, "release k --owner rival", 0);
}

#[test]
fn that_user_still_learns_of_a_retry_that_has_released_the_lock() {
    let server = server();
    let blind = user_without_lock_info(&server);
    hold(&server, "job");

    release_in_a_failover(&blind, &[&server], 0);

    assert!(!is_locked(&server, "k"));
}

/// The exact owner has held the lock, so the name does not mean another owner with a label.
#[test]
fn a_release_that_has_probably_run_leaves_a_labelled_owner_alone() {
    let server = server();
    let owner = "web-7/4121/backup/3f9a0c5e81d24b77";
    for holder in [owner, &format!("{owner} nightly run")] {
        cmd!(server.connect(), "LOCK.ACQUIRE", "k", holder, FIRST_TTL, "SHARED").int();
    }

    pause_writes(&server);
    let program = step(&server.url(), &format!("release k --owner {owner}")).spawn().unwrap();
    until_blocked(&server, 1);

    // The lease ends before the retry, as if the first request had run.
    signal(program.id(), "STOP");
    drop_paused_write(&server);
    cmd!(server.connect(), "LOCK.RELEASE", "k", owner).int();
    signal(program.id(), "CONT");

    expect_end(program, 0);
    assert_eq!(text(&holder(&server).owner), format!("{owner} nightly run"));
}
