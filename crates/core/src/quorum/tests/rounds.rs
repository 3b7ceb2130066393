//! When a primary needs a round. Each round costs the server time, so an idle primary must need none.

use crate::quorum::{Ack, Link, LinkState, Quorum, Settings};
use crate::time::Moment;
use crate::time::shorthand::secs;

const NOW: Moment = Moment::from_millis(1);
const SETTINGS: Settings = Settings { replicas: 2, max_ttl: secs(1), quarantine_time: secs(1) };
const ONLINE: Link<'static> = Link { address: b"a", state: LinkState::Online };

/// The end of the replication stream, which the replica has acknowledged.
const OFFSET: u64 = 100;
const ACKS: [Ack<'static>; 1] = [Ack { address: ONLINE.address, offset: OFFSET }];

/// A primary that has a majority with one replica, and has sent all its beacons.
fn idle_primary() -> Quorum<()> {
    let mut quorum = Quorum::new(SETTINGS, true);
    quorum.survey(&[ONLINE], false);

    quorum.take_beacon(NOW).unwrap();
    quorum.round(NOW, OFFSET, &ACKS);
    assert!(quorum.take_beacon(NOW).unwrap().is_complete);

    quorum
}

#[test]
fn a_probe_causes_work_only_while_a_replica_could_acknowledge_it() {
    let mut quorum = Quorum::<()>::new(SETTINGS, true);
    quorum.take_beacon(NOW).unwrap();
    assert!(!quorum.has_work(), "no replica is connected");

    quorum.survey(&[ONLINE], false);
    assert!(quorum.has_work());

    assert!(!idle_primary().has_work(), "the probe is acknowledged");
}

/// Rule 12.
#[test]
fn a_replica_causes_work_until_it_is_in_sync_and_again_when_it_leaves() {
    let mut quorum = idle_primary();
    quorum.set_sync_long_leases(true);
    assert_eq!(quorum.in_sync(), Some(0));
    assert!(quorum.has_work());

    // The check is a new write, which the replica must acknowledge.
    quorum.round(NOW, OFFSET, &ACKS);
    quorum.take_beacon(NOW).unwrap();
    quorum.round(NOW, OFFSET + 1, &[Ack { offset: OFFSET + 1, ..ACKS[0] }]);
    assert_eq!(quorum.in_sync(), Some(1));
    assert!(!quorum.has_work());

    quorum.survey(&[], false);
    assert!(quorum.has_work());
}
