//! A torn or foreign file causes a quarantine, and the next file is whole again.

use super::{Disk, KEY, LONG, NOW, Q, grant, keys_of, restarted, started};
use crate::key::{Db, Key};
use crate::lease_file::{Doubt, UNIT};
use crate::time::Span;
use proptest::collection::vec;
use proptest::prelude::*;
use std::vec::Vec;

/// A header whose leases have ended, and the entries of three keys. The second entry takes two units.
fn three_entries() -> Disk {
    let (mut file, mut disk) = started();

    for name in [KEY.name, &[b'm'; UNIT], b"z"] {
        grant(&mut file, Key { db: Db(0), name }, LONG);
    }
    disk.write(&mut file);

    assert_eq!(restarted(&disk, LATER).previous.missing(), None);
    disk
}

const LATER: Span = Q.times(2);

/// Starts from a damaged file, and returns how many leases it has recovered.
fn recovered_after_quarantine(mut disk: Disk) -> usize {
    let mut file = restarted(&disk, LATER);
    assert_eq!(file.previous.missing(), Some((NOW.plus(LATER + Q), Doubt::Unusable)));

    disk.write(&mut file);
    let next = restarted(&disk, LATER + Q);
    assert_eq!(next.previous.missing(), None, "the damage has stayed");

    let keys = keys_of(file);
    assert_eq!(keys_of(next), keys);
    keys.len()
}

#[test]
fn a_changed_byte_costs_a_quarantine_and_at_most_its_own_lease() {
    let whole = three_entries();

    for position in (0..whole.bytes.len()).filter(|position| whole.bytes[*position] != 0) {
        let mut disk = whole.clone();
        disk.bytes[position] ^= 0x10;

        assert_eq!(recovered_after_quarantine(disk), if position < UNIT { 3 } else { 2 }, "{position}");
    }
}

#[test]
fn a_file_that_ends_within_a_frame_costs_a_quarantine() {
    let whole = three_entries();
    let ends_of_frames = [1, 2, 4].map(|units| units * UNIT);

    for length in (0..whole.bytes.len()).filter(|length| !ends_of_frames.contains(length)) {
        let mut disk = whole.clone();
        disk.bytes.truncate(length);

        let whole_entries = ends_of_frames[1..].iter().filter(|end| **end < length).count();
        assert_eq!(recovered_after_quarantine(disk), whole_entries, "{length}");
    }
}

proptest! {
    #[test]
    fn foreign_bytes_cost_a_quarantine(bytes in vec(any::<u8>(), 0..4 * UNIT)) {
        prop_assert_eq!(recovered_after_quarantine(Disk { bytes, limit: None }), 0);
    }

    #[test]
    fn any_key_returns_as_it_was(db in any::<u32>(), name in vec(any::<u8>(), 0..3 * UNIT)) {
        let (mut file, mut disk) = started();
        grant(&mut file, Key { db: Db(db), name: &name }, LONG);
        disk.write(&mut file);

        prop_assert_eq!(keys_of(restarted(&disk, Span::ZERO)), Vec::from([(db, name)]));
    }
}
