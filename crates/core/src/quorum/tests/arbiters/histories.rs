//! Histories of three servers that are written out, since a random walk rarely finds them. Each has two holders with
//! its flaw, and none without.

use super::client::Profile;
use super::flaw::Flaw;
use super::messages::Command::{self, Acquire, Read, Reclaim, Release, Renew, Wait};
use super::world::Step::{self, CatchUp, Close, Deliver, NewClient, Pass, Promote, Receive};
use super::world::{Fate, Setup, World};
use crate::lock::Mode;
use crate::quorum::tests::group::{Clock, QUARANTINE_TIME};
use crate::time::Span;
use crate::time::shorthand::{ms, secs};
use std::vec;
use std::vec::Vec;

const ANNA: usize = 0;
const BEN: usize = 1;

/// A is the primary at first.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

const TTL: Span = QUARANTINE_TIME;
const CLIENT: Step = NewClient(Profile { clock: Clock::SLOW, ttl: TTL, mode: Mode::Exclusive });

fn send(client: usize, server: usize, command: Command) -> Step {
    Step::Send { client, server, command, fate: Fate::Answered }
}

fn send_with(fate: Fate, client: usize, server: usize, command: Command) -> Step {
    Step::Send { client, server, command, fate }
}

fn follow(replica: usize, primary: usize) -> Step {
    Step::Follow { replica, primary }
}

fn equal_clocks() -> Setup {
    Setup { clocks: vec![Clock::SLOW; 3], has_wall_clocks: true, without_module: None }
}

fn play(setup: &Setup, flaw: Option<Flaw>, history: &[&[Step]]) -> World {
    let mut world = World::new(setup, flaw);

    for step in history.concat() {
        world.play(step);
    }

    world
}

/// Without the flaw, Ben is the only holder at the end.
#[track_caller]
fn assert_two_holders_only_with(flaw: Flaw, setup: &Setup, history: &[&[Step]]) {
    assert!(play(setup, Some(flaw), history).checker.has_two_holders);

    let world = play(setup, None, history);
    assert!(!world.checker.has_two_holders);
    assert!(world.clients[BEN].holds(world.now()));
}

#[test]
fn held_from_a_deposed_primary_must_wait_for_a_new_write() {
    let history: [&[Step]; 4] = [
        &[CLIENT, send(ANNA, A, Acquire), CatchUp(B), CatchUp(C)],
        // A is partitioned, and does not notice.
        &[Promote(B), follow(C, B), CatchUp(C)],
        &[send(ANNA, B, Release), CLIENT, send(BEN, B, Acquire), CatchUp(C)],
        &[send(ANNA, A, Acquire)],
    ];

    assert_two_holders_only_with(Flaw::HeldWritesNothing, &equal_clocks(), &history);
}

/// Anna's release is lost when A crashes. Half a TTL later, she asks B with the same owner, and gets `HELD` for her old
/// lease.
fn held_after_lost_release() -> Vec<Step> {
    [
        &[CLIENT, send(ANNA, A, Acquire), CatchUp(B), CatchUp(C), send(ANNA, A, Release)][..],
        &[Promote(B), follow(C, B), CatchUp(C), Pass(TTL / 2)],
        &[send_with(Fate::ReplyLost, ANNA, B, Acquire), CatchUp(C), send(ANNA, B, Acquire), CatchUp(C)],
    ]
    .concat()
}

/// Ben asks B when Anna's first lease has expired there.
fn ben_asks_after_old_lease() -> [Step; 4] {
    [Pass(TTL / 2 + ms(10)), CLIENT, send(BEN, B, Acquire), CatchUp(C)]
}

#[test]
fn held_for_a_reused_owner_does_not_count_from_its_latest_acquisition() {
    let history: [&[Step]; 2] = [&held_after_lost_release(), &ben_asks_after_old_lease()];

    assert_two_holders_only_with(Flaw::TakesHeldForNewLease, &equal_clocks(), &history);
}

#[test]
fn a_plain_renewal_after_held_gives_a_reused_owner_a_whole_lease() {
    let renewal = [send(ANNA, B, Renew), CatchUp(C)];
    let world =
        play(&equal_clocks(), None, &[&held_after_lost_release(), &renewal, &ben_asks_after_old_lease()]);

    assert!(world.clients[ANNA].holds(world.now()));
    assert!(!world.clients[BEN].holds(world.now()));
}

#[test]
fn the_drift_allowance_for_a_grant_in_a_mailbox_is_that_of_the_whole_ttl() {
    let setup = Setup { clocks: vec![Clock::SLOW, Clock::FAST, Clock::SLOW], ..equal_clocks() };

    let history: [&[Step]; 4] = [
        &[CLIENT, send(ANNA, A, Wait), CatchUp(B), CatchUp(C)],
        // Anna reads her grant with 18 s of its 60 s left. Less 1 % of those, it would last until 59.8 s.
        &[Pass(secs(42)), send(ANNA, A, Read)],
        &[Promote(B), follow(C, B), CatchUp(C)],
        // B's clock has been fast for all of the lease, so its copy has expired at 59.5 s.
        &[Pass(ms(17_500)), CLIENT, send(BEN, B, Acquire), CatchUp(C)],
    ];

    assert_two_holders_only_with(Flaw::DriftAllowanceOfTimeLeft, &setup, &history);
    assert_eq!(play(&setup, None, &history).coverage().grants_in_mailboxes, 1);
}

#[test]
fn the_reply_to_a_reclaim_counts_only_before_the_old_deadline() {
    let history: [&[Step]; 6] = [
        &[CLIENT, send(ANNA, A, Acquire), CatchUp(B), CatchUp(C)],
        // A is partitioned. It records a renewal that nobody confirms, and Anna's reclaim is delayed.
        &[Pass(TTL.times(2) / 3), send(ANNA, A, Renew), send_with(Fate::Delayed, ANNA, A, Reclaim)],
        // B takes over, and grants the lock when Anna's lease has expired.
        &[Promote(B), follow(C, B), CatchUp(C), Pass(TTL / 2), CLIENT, send(BEN, B, Acquire), CatchUp(C)],
        // A gets a majority back by a full sync, and begins a quarantine.
        &[follow(C, A), CatchUp(C), Pass(secs(2)), CatchUp(C), Pass(secs(2))],
        // The reclaim arrives. A still has Anna on record, and confirms it.
        &[Deliver(0)],
        &[CatchUp(C)],
    ];

    assert_two_holders_only_with(Flaw::ReliesOnLateReclaim, &equal_clocks(), &history);
    assert_eq!(play(&equal_clocks(), None, &history).coverage().reclaims_in_quarantine, 1);
}

/// This history shows why the claim assumes that all servers have the module, although there is rule 11.
#[test]
fn no_rule_helps_if_a_server_without_the_module_gives_a_full_sync() {
    let history: [&[Step]; 5] = [
        &[CLIENT, send(ANNA, A, Acquire), CatchUp(B), CatchUp(C), Close(B)],
        // B restarts, and gets A's replication id and offset from C, but not the lock.
        &[Step::Restart { server: B, from_dump: false, primary: Some(C) }, Receive { replica: B, count: 0 }],
        // While C is away, A's beacon is complete. C passes that beacon on, so B counts itself as proven.
        &[Close(C), CatchUp(C), CatchUp(B)],
        // B resumes from A.
        &[follow(B, A), Close(C), CatchUp(B)],
        &[Promote(B), follow(A, B), CatchUp(A), CLIENT, send(BEN, B, Acquire), CatchUp(A)],
    ];
    let without_module = Setup { without_module: Some(C), ..equal_clocks() };

    assert!(play(&without_module, None, &history).checker.has_two_holders);
    assert!(!play(&equal_clocks(), None, &history).checker.has_two_holders);
}
