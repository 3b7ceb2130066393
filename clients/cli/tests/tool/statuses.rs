//! The exit status of each step of a pipeline is true, whatever fault the step meets.
//!
//! This is a table: each call, for a held and for a lost lock, runs into each fault.

use std::thread;
use std::time::Duration;

use redislock_testkit::{Server, holders, until_waiting};

use crate::support::faults::*;
use crate::support::steps::*;
use crate::support::*;

/// Each fault lasts for more than two timeouts of the program, so that it has commands without a reply.
const FAULT_TIME: Duration = Duration::from_millis(2500);
const NODE_TIMEOUT: &str = "--node-timeout 1s";

const REPEAT: &str = "acquire --key k --owner job --ttl 1h --wait 1m";

#[derive(Clone, Copy, Debug)]
enum Fault {
    PausedWrites,
    Stall,
    Restart,
    Quarantine,
}

/// Whether `job` still has its lock when the step begins. If not, its lease has expired, and `rival` has the lock.
#[derive(Clone, Copy, Debug)]
enum Lease {
    Held,
    Lost,
}

/// What the server has after the step.
#[derive(Clone, Copy, Debug, PartialEq)]
enum After {
    /// The lease from before the step, with its token and its TTL.
    Unchanged,
    /// That lease with the new TTL.
    Renewed,
    Free,
    /// A new lease of `job`, which it got when the rival released.
    Granted,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    call: &'static str,
    lease: Lease,
    status: i32,
    after: After,
}

const ROWS: [Row; 6] = [
    Row { call: RENEW, lease: Lease::Held, status: 0, after: After::Renewed },
    Row { call: RENEW, lease: Lease::Lost, status: 76, after: After::Unchanged },
    Row { call: RELEASE, lease: Lease::Held, status: 0, after: After::Free },
    Row { call: RELEASE, lease: Lease::Lost, status: 76, after: After::Unchanged },
    Row { call: REPEAT, lease: Lease::Held, status: 75, after: After::Unchanged },
    Row { call: REPEAT, lease: Lease::Lost, status: 0, after: After::Granted },
];

#[test]
fn statuses_are_true_while_writes_are_paused() {
    check_all_rows(Fault::PausedWrites);
}

#[test]
fn statuses_are_true_in_a_stall() {
    check_all_rows(Fault::Stall);
}

#[test]
fn statuses_are_true_in_a_restart() {
    check_all_rows(Fault::Restart);
}

#[test]
fn statuses_are_true_in_a_quarantine() {
    check_all_rows(Fault::Quarantine);
}

fn check_all_rows(fault: Fault) {
    concurrently(ROWS, |row| {
        let server = || settings().save().start();

        match fault {
            Fault::PausedWrites => {
                let server = server();
                check(row, &server, || pause_writes(&server), || resume_writes(&server));
            }
            Fault::Stall => {
                let server = server();
                check(row, &server, || server.stop_signal(), || server.resume());
            }
            Fault::Restart => {
                let server = server();
                let stop = || assert!(server.terminate().success());
                check(row, &server, stop, || server.restart());
            }
            Fault::Quarantine => {
                let pair = Pair::start(50_000);
                check(row, &pair.primary, || pair.begin_quarantine(), || pair.end_quarantine());
            }
        }
    });
}

fn check(row: Row, server: &Server, begin_fault: impl Fn(), end_fault: impl Fn()) {
    let token = match row.lease {
        Lease::Held => hold(server, "job"),
        Lease::Lost => lose_to_rival(server),
    };

    begin_fault();
    let program = step(&server.url(), &format!("{} {NODE_TIMEOUT}", row.call)).spawn().unwrap();
    thread::sleep(FAULT_TIME);
    end_fault();

    if row.after == After::Granted {
        until_waiting(server, "k", 1);
        assert_eq!(server.connect().run("LOCK.RELEASE k rival").int(), 0);
    }

    expect_end(program, row.status);
    assert_eq!(found_at(server, token), row.after);
}

/// Compares the lock with the one that had this token before the step.
fn found_at(server: &Server, token: i64) -> After {
    if holders(&mut server.connect(), "k").is_empty() {
        return After::Free;
    }

    let lease = holder(server);
    if lease.fence != token {
        assert_eq!(text(&lease.owner), "job");
        return After::Granted;
    }

    if is_renewed(server) { After::Renewed } else { After::Unchanged }
}
