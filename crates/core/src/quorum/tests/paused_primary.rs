//! Rule 9 when a primary gives a full sync while CLIENT PAUSE delays its probe. These histories are too rare for a random walk.

use super::world::Step::{self, CatchUp, Pause, Promote, Receive, Request, Wait};
use super::{follow, play};
use crate::quorum::rule::Rule;
use std::vec;
use std::vec::Vec;

/// The paused server 0 is replaced by server 1, which confirms a grant. Server 0 then erases that grant from server 2.
fn erase_a_confirmed_grant() -> Vec<Step> {
    vec![Pause(0), Promote(1), follow(2, 1), CatchUp(2), Request(1), CatchUp(2), follow(2, 0), Receive(2, 0)]
}

fn assert_rule_9_prevents_two_holders(size: usize, steps: &[Step]) {
    assert!(play(size, Some(Rule::FullSyncWhileUnproven), steps).has_two_holders);
    assert!(!play(size, None, steps).has_two_holders);
}

#[test]
fn a_primary_that_gave_a_full_sync_in_a_pause_is_not_promoted_on_an_old_beacon() {
    let steps = [
        &erase_a_confirmed_grant()[..],
        // Server 0 steps down, and gets the stream of server 1 up to its complete beacon, which precedes the grant.
        // Server 2 still follows server 0.
        &[follow(0, 1), Pause(0), Receive(0, 2), CatchUp(2)],
        &[Promote(0), CatchUp(2), Wait, Request(0), CatchUp(2)],
    ];

    assert_rule_9_prevents_two_holders(3, &steps.concat());
}

#[test]
fn a_replica_that_a_paused_primary_has_overwritten_is_not_promoted_on_an_old_beacon() {
    let steps = [
        &erase_a_confirmed_grant()[..],
        // Here it is server 2 that gets the complete beacon without the grant.
        &[follow(2, 1), Receive(2, 2), follow(0, 1), Pause(0), Receive(0, 0)],
        &[Promote(2), follow(0, 2), CatchUp(0), Wait, Request(2), CatchUp(0)],
    ];

    assert_rule_9_prevents_two_holders(3, &steps.concat());
}

#[test]
fn a_pause_without_a_full_sync_lets_the_old_primary_vote() {
    let world = play(3, None, &[Pause(0), Promote(1), follow(0, 1), CatchUp(0)]);

    assert_eq!(world.quorum(1).admit(world.now()), Ok(()));
}
