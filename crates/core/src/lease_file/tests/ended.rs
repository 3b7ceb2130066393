//! A lease that has ended has an entry while a dump may contain it.

use super::{
    Disk, File, KEY, LONG, NOW, OFFSET, Q, grant, held_by_anna, lease, recovered, restarted, saved, started,
};
use crate::fence::Fence;
use crate::lease_file::{Data, LastSnapshot, Saved, UNIT};
use crate::lock::{Change, Lease};
use crate::time::Span;
use crate::time::shorthand::ms;

fn token(number: u64) -> Fence {
    Fence::new(number).unwrap()
}

/// Releases a lease as the arbiter does, which skips the file where the coverage allows that.
fn release(file: &mut File, lease: Lease) {
    if !file.coverage().includes(Some(&lease), &Change::Removed, NOW) {
        file.note(KEY, b"anna", Some(&lease), Change::Removed, NOW, OFFSET);
    }
}

/// A server has released the lease with the token 7 after a snapshot.
fn released_after_snapshot(ttl: Span) -> (File, Disk) {
    let (mut file, disk) = started();

    grant(&mut file, KEY, ttl);
    file.snapshot_began(token(7), LastSnapshot::Saved, NOW);
    release(&mut file, lease(7, NOW, ttl));
    (file, disk)
}

/// Whether a crash now, and a dump with the lease of this token, would bring that lease back.
fn returns(file: &mut File, disk: &mut Disk, token: u64) -> bool {
    disk.write(file);

    recovered(restarted(disk, Span::ZERO), held_by_anna(lease(token, NOW, LONG)), Data::Dump).is_some()
}

#[test]
fn neither_a_short_nor_a_long_lease_returns_but_a_later_one_of_its_owner_stays() {
    for ttl in [Q, LONG] {
        let (mut file, mut disk) = released_after_snapshot(ttl);

        assert!(!returns(&mut file, &mut disk, 7), "{ttl:?}");
        assert!(returns(&mut file, &mut disk, 8), "{ttl:?}");
    }
}

#[test]
fn a_lease_that_began_after_the_last_snapshot_costs_no_entry() {
    let (mut file, mut disk) = started();
    file.snapshot_began(token(6), LastSnapshot::Saved, NOW);

    grant(&mut file, KEY, Q);
    release(&mut file, lease(7, NOW, Q));
    disk.write(&mut file);

    assert_eq!(disk.bytes.len(), UNIT);
}

#[test]
fn the_entry_stays_until_the_second_snapshot_after_the_end() {
    let (mut file, mut disk) = released_after_snapshot(LONG);

    file.snapshot_began(token(7), LastSnapshot::Saved, NOW);
    assert!(!returns(&mut file, &mut disk, 7));

    file.snapshot_began(token(7), LastSnapshot::Saved, NOW);
    disk.write(&mut file);
    assert!(!restarted(&disk, Span::ZERO).has_unrecovered());
}

#[test]
fn a_fork_that_writes_no_dump_does_not_count() {
    let (mut file, mut disk) = released_after_snapshot(LONG);
    file.snapshot_began(token(7), LastSnapshot::Saved, NOW);

    for _ in 0..5 {
        file.snapshot_began(token(7), LastSnapshot::NotSaved, NOW);
    }

    assert!(!returns(&mut file, &mut disk, 7));
}

#[test]
fn a_snapshot_that_may_have_been_saved_counts_beside_the_one_before() {
    for first in [LastSnapshot::Unknown, LastSnapshot::Saved] {
        let (mut file, mut disk) = released_after_snapshot(LONG);

        file.snapshot_began(token(7), first, NOW);
        file.snapshot_began(token(7), LastSnapshot::Unknown, NOW);

        assert!(!returns(&mut file, &mut disk, 7), "{first:?}");
    }
}

#[test]
fn a_full_sync_erases_the_entry_only_with_the_dump() {
    for has_replaced_dump in [false, true] {
        let (mut file, mut disk) = released_after_snapshot(LONG);

        file.full_sync_began();
        file.full_sync_succeeded(token(7), has_replaced_dump, NOW);
        disk.write(&mut file);

        assert_eq!(restarted(&disk, Span::ZERO).has_unrecovered(), !has_replaced_dump);
    }
}

/// Each record that reaches a replica late moves the lease's beginning forward there.
#[test]
fn a_lease_that_seems_younger_than_the_snapshot_is_known_by_its_token() {
    let (mut file, mut disk) = started();
    file.snapshot_began(token(7), LastSnapshot::Saved, NOW);

    release(&mut file, lease(7, NOW.plus(ms(5)), Q));

    assert!(!returns(&mut file, &mut disk, 7));
}

#[test]
fn an_upgraded_lease_is_known_by_its_beginning() {
    let (mut file, mut disk) = started();
    file.snapshot_began(token(7), LastSnapshot::Saved, NOW.plus(ms(1)));

    release(&mut file, lease(9, NOW, Q));

    assert!(!returns(&mut file, &mut disk, 7));
}

#[test]
fn the_entry_outlasts_idle_ticks_a_shutdown_without_saving_and_a_start() {
    let (mut file, mut disk) = released_after_snapshot(LONG);
    file.tick(true, NOW);
    assert!(file.stop(Saved { in_dump: false, ..saved(7) }, false, false));
    disk.write(&mut file);

    let mut second = restarted(&disk, Span::ZERO);
    second.loaded(Data::Dump, token(7), NOW);
    second.take_unrecovered(usize::MAX);
    second.tick(true, NOW);

    assert!(!returns(&mut second, &mut disk, 7));
}

#[test]
fn snapshots_before_the_recovery_do_not_count() {
    let (mut file, mut disk) = released_after_snapshot(LONG);
    disk.write(&mut file);

    let mut second = restarted(&disk, Span::ZERO);
    second.loaded(Data::Dump, token(7), NOW);
    for _ in 0..3 {
        second.snapshot_began(token(7), LastSnapshot::Saved, NOW);
    }

    assert!(!returns(&mut second, &mut disk, 7));
}

#[test]
fn a_missing_entry_ends_no_lease_after_a_clean_restart() {
    let (mut file, mut disk) = started();
    grant(&mut file, KEY, LONG);
    file.stop(saved(7), true, false);
    disk.write(&mut file);

    let mut second = restarted(&disk, Span::ZERO);
    assert!(second.loaded(Data::Dump, token(7), NOW));
    assert!(returns(&mut second, &mut disk, 7));

    release(&mut second, lease(7, NOW, LONG));
    assert!(!returns(&mut second, &mut disk, 7));
}
