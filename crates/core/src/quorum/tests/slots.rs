//! Rule 15: a failover in a cluster, during a slot migration and outside of one.

use crate::quorum::{Ack, Beacon, Cause, Link, LinkState, Quorum, Refusal, Settings, Slots};
use crate::time::shorthand::{ms, secs};
use crate::time::{Moment, Span};

const NOW: Moment = Moment::from_millis(1);
const SETTINGS: Settings = Settings { replicas: 2, max_ttl: secs(9), quarantine_time: secs(1) };

/// `quarantine-time`, and the allowance for clock drift.
const QUARANTINE: Refusal = Refusal::Quarantine(ms(1_011));

const OWN: Slots = Slots::Settled(7);
const OTHERS: Slots = Slots::Settled(8);

/// A replica that is promoted after a complete beacon with these slots.
fn promoted(settings: Settings, slots: Option<Slots>) -> Quorum<&'static str> {
    let mut quorum = Quorum::new(Settings { replicas: settings.replicas, ..SETTINGS }, false);
    quorum.hear(Beacon { settings, is_complete: true, quarantine: Span::ZERO, slots }, NOW);
    quorum.promoted(NOW, false);

    quorum
}

/// The other replica votes by a partial resync. Returns the beacon that follows.
fn win_majority(quorum: &mut Quorum<&str>) -> Beacon {
    quorum.survey(&[Link { address: b"a", state: LinkState::Online }], false);
    quorum.take_beacon(NOW).unwrap();
    quorum.round(NOW, 100, &[Ack { address: b"a", offset: 100 }]);

    quorum.take_beacon(NOW).unwrap()
}

#[test]
fn only_the_same_settled_slots_spare_a_promoted_node_the_quarantine() {
    for (heard, own, expected) in [
        (Some(OWN), OWN, Ok(())),
        (Some(OTHERS), OWN, Err(QUARANTINE)),
        (Some(Slots::HalfMoved), OWN, Err(QUARANTINE)),
        (Some(OWN), Slots::HalfMoved, Err(QUARANTINE)),
        (Some(Slots::HalfMoved), Slots::HalfMoved, Err(QUARANTINE)),
        (None, OWN, Ok(())),
    ] {
        let mut quorum = promoted(SETTINGS, heard);
        quorum.note_slots(own, NOW);
        win_majority(&mut quorum);

        assert_eq!(quorum.admit(NOW), expected, "{heard:?}, then {own:?}");
        assert_eq!(quorum.admit_reclaim(), Ok(()));
    }
}

#[test]
fn the_replicas_inherit_that_quarantine() {
    let mut quorum = promoted(SETTINGS, Some(Slots::HalfMoved));
    quorum.note_slots(OWN, NOW);

    let beacon = win_majority(&mut quorum);

    assert_eq!(quorum.quarantine(NOW).unwrap().cause, Cause::Promotion);
    assert_eq!((beacon.quarantine, beacon.slots), (ms(1_011), Some(OWN)));
}

#[test]
fn a_longer_quarantine_time_of_the_previous_primary_counts() {
    let mut quorum = promoted(Settings { quarantine_time: secs(5), ..SETTINGS }, Some(OTHERS));
    quorum.note_slots(OWN, NOW);

    assert_eq!(quorum.quarantine(NOW).unwrap().left, ms(5_051));
}

#[test]
fn a_grant_that_was_made_alone_before_the_slots_were_read_fails() {
    for (heard, failed) in [(OWN, 0), (Slots::HalfMoved, 1)] {
        let mut quorum = promoted(Settings { replicas: 1, ..SETTINGS }, Some(heard));
        assert_eq!(quorum.admit(NOW), Ok(()));
        quorum.withhold("grant", &[], ms(100));

        assert_eq!(quorum.note_slots(OWN, NOW).len(), failed);
        assert!(quorum.is_alone());
    }
}

#[test]
fn a_migration_after_the_promotion_causes_beacons_but_no_quarantine() {
    let mut quorum = promoted(Settings { replicas: 1, ..SETTINGS }, Some(OWN));
    assert!(!quorum.knows_slots());

    for slots in [OWN, Slots::HalfMoved, OTHERS] {
        quorum.note_slots(slots, NOW);
        assert_eq!(quorum.take_beacon(NOW).unwrap().slots, Some(slots));

        quorum.note_slots(slots, NOW);
        assert_eq!(quorum.take_beacon(NOW), None, "nothing has changed");
        assert_eq!(quorum.admit(NOW), Ok(()));
    }
}
