//! Rules 2, 3 and 9: what holds from the beginning of a full sync until its replica is proven.

use super::play;
use super::world::Step::{self, CatchUp, Close, Connect, Receive, Restart, Wait};
use super::world::World;

const RESTART: Step = Restart { server: 2, from_dump: false, primary: Some(0) };

fn is_in_quarantine(world: &World) -> bool {
    world.quorum(0).quarantine(world.now()).is_some()
}

#[test]
fn a_replica_counts_itself_as_unproven_until_it_gets_a_complete_beacon() {
    let mut world = play(3, None, &[RESTART, Receive(2, usize::MAX)]);

    let probe = world.quorum(2).heard().unwrap();
    assert!(!probe.is_complete);
    assert!(world.quorum(2).needs_full_sync_from_next_primary());

    world.play(CatchUp(1));
    world.play(CatchUp(2));
    assert!(!world.quorum(2).needs_full_sync_from_next_primary());
}

#[test]
fn a_second_full_sync_needs_a_new_vote_of_the_proven_replica() {
    // Server 1 acknowledges only the probe of the first full sync.
    let two_syncs = [RESTART, Receive(2, 0), CatchUp(1), RESTART, CatchUp(2)];

    let without_new_vote = play(3, None, &[&two_syncs[..], &[Wait]].concat());
    assert!(is_in_quarantine(&without_new_vote));

    let with_new_vote = play(3, None, &[&two_syncs[..], &[CatchUp(1), Wait]].concat());
    assert!(!is_in_quarantine(&with_new_vote));
    assert_eq!(with_new_vote.quorum(0).unproven(), 0);
}

/// The code is stricter here than the proved model, which needs no quarantine in either case.
#[test]
fn the_proven_replica_must_stay_connected_until_the_full_sync_ends() {
    let leaves_before = play(3, None, &[RESTART, Connect(2), CatchUp(1), Close(1), CatchUp(2), Wait]);
    assert!(is_in_quarantine(&leaves_before));

    let leaves_after = play(3, None, &[RESTART, Connect(2), CatchUp(1), CatchUp(2), Close(1), Wait]);
    assert!(!is_in_quarantine(&leaves_after));
}
