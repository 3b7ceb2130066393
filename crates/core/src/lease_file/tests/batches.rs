//! An event that outdates many entries erases none by itself. Each taking of the writes erases a batch.

use super::{Disk, File, LONG, NOW, OFFSET, Q, grant, keys_of, lease, restarted, saved, started};
use crate::fence::Fence;
use crate::key::{Db, Key};
use crate::lease_file::sweep::BATCH;
use crate::lease_file::{LastSnapshot, Saved, Scope, UNIT};
use crate::lock::{Change, Lease, Lock};
use crate::owner::Owner;
use crate::time::Span;
use crate::time::shorthand::secs;
use std::vec::Vec;

const MANY: usize = 5 * BATCH;

/// The hash slot of each key of [`for_each_key`].
const SLOT: u16 = 8;

/// A long lease of another database and slot.
const BYSTANDER: Key<'static> = Key { db: Db(1), name: b"bystander" };

fn for_each_key(mut action: impl FnMut(Key<'_>)) {
    for number in 0..MANY as u64 {
        action(Key { db: Db(0), name: &number.to_le_bytes() });
    }
}

fn grant_many(file: &mut File) {
    for_each_key(|key| grant(file, key, LONG));
}

fn snapshot(file: &mut File) {
    file.snapshot_began(Fence::new(7).unwrap(), LastSnapshot::Saved, NOW);
}

/// Releases many leases that a snapshot contains.
fn end_many(file: &mut File) {
    grant_many(file);
    snapshot(file);

    for_each_key(|key| file.note(key, b"anna", Some(&lease(7, NOW, LONG)), Change::Removed, NOW, OFFSET));
}

fn entries_on(disk: &Disk) -> usize {
    disk.bytes.chunks(UNIT).skip(1).filter(|unit| unit.iter().any(|byte| *byte != 0)).count()
}

/// Writes until nothing is left to do, and asserts that no write erases more than a batch.
#[track_caller]
fn write_in_batches(file: &mut File, disk: &mut Disk) {
    while file.has_writes() {
        let before = entries_on(disk);
        disk.write(file);

        assert!(before <= entries_on(disk) + BATCH, "from {before} to {} entries", entries_on(disk));
    }
}

/// A file that has the bystander's entry, and those that `fill` adds.
fn filled(fill: impl FnOnce(&mut File)) -> (File, Disk) {
    let (mut file, mut disk) = started();
    grant(&mut file, BYSTANDER, LONG);

    fill(&mut file);
    write_in_batches(&mut file, &mut disk);

    assert_eq!(entries_on(&disk), MANY + 1);
    (file, disk)
}

#[track_caller]
fn assert_only_bystander_stays(mut file: File, mut disk: Disk) {
    write_in_batches(&mut file, &mut disk);

    assert_eq!(keys_of(restarted(&disk, Span::ZERO)), [(1, BYSTANDER.name.to_vec())]);
}

#[test]
fn the_second_snapshot_after_many_ends_erases_in_batches() {
    let (mut file, disk) = filled(|file| {
        end_many(file);
        snapshot(file);
    });

    snapshot(&mut file);
    assert_only_bystander_stays(file, disk);
}

#[test]
fn a_first_replica_erases_in_batches() {
    let (mut file, disk) = filled(|file| {
        let renewed = Lease { since: NOW.minus(secs(10)), ..lease(7, NOW, Q) };

        file.keep_short_leases(true);
        for_each_key(|key| file.note(key, b"anna", None, Change::Set(renewed), NOW, OFFSET));
    });

    file.keep_short_leases(false);
    assert_only_bystander_stays(file, disk);
}

#[test]
fn a_flush_or_a_moved_slot_erases_in_batches() {
    for scope in [Scope::Database(Db(0)), Scope::Slots(&[0..=1, SLOT..=SLOT])] {
        let (mut file, disk) = filled(grant_many);

        file.erase_scope(scope);
        assert_only_bystander_stays(file, disk);
    }
}

#[test]
fn a_full_sync_erases_in_batches() {
    for fill in [grant_many, end_many] {
        let (mut file, disk) = filled(fill);

        file.full_sync_began();
        grant(&mut file, BYSTANDER, LONG);
        file.full_sync_succeeded(Fence::default(), true, NOW);

        assert_only_bystander_stays(file, disk);
    }
}

#[test]
fn a_replica_that_recovers_nothing_erases_in_batches() {
    let (_, disk) = filled(grant_many);
    let mut file = restarted(&disk, Span::ZERO);

    file.drop_unrecovered();
    grant(&mut file, BYSTANDER, LONG);

    assert!(!file.has_unrecovered());
    assert_only_bystander_stays(file, disk);
}

#[test]
fn a_full_sync_that_fails_resumes_the_sweep_and_keeps_the_other_entries() {
    let (mut file, mut disk) = filled(grant_many);
    file.erase_scope(Scope::Database(Db(0)));

    file.full_sync_began();
    write_in_batches(&mut file, &mut disk);
    file.erase_scope(Scope::All);
    file.full_sync_failed();

    assert_only_bystander_stays(file, disk);
}

#[test]
fn a_lease_that_is_granted_during_the_sweep_keeps_its_entry() {
    let (mut file, mut disk) = filled(grant_many);
    file.erase_scope(Scope::Database(Db(0)));
    disk.write(&mut file);

    grant_many(&mut file);
    write_in_batches(&mut file, &mut disk);

    assert_eq!(keys_of(restarted(&disk, Span::ZERO)).len(), MANY + 1);
}

#[test]
fn a_lease_that_ends_during_the_sweep_keeps_its_entry() {
    let (mut file, mut disk) = filled(end_many);
    snapshot(&mut file);
    snapshot(&mut file);
    disk.write(&mut file);

    for_each_key(|key| file.note(key, b"anna", Some(&lease(7, NOW, LONG)), Change::Removed, NOW, OFFSET));
    write_in_batches(&mut file, &mut disk);

    assert_eq!(entries_on(&disk), MANY + 1);
}

#[test]
fn a_flush_during_the_sweep_also_erases_the_entries_that_it_has_passed() {
    let (mut file, mut disk) = filled(grant_many);
    file.erase_scope(Scope::Database(Db(2)));
    disk.write(&mut file);

    file.erase_scope(Scope::Database(Db(0)));
    assert_only_bystander_stays(file, disk);
}

#[test]
fn flushes_that_keep_coming_do_not_starve_the_sweep() {
    let (mut file, mut disk) = filled(grant_many);
    file.erase_scope(Scope::Database(Db(0)));

    for _ in 0..=MANY / BATCH {
        disk.write(&mut file);
        file.erase_scope(Scope::Database(Db(2)));
    }

    assert_eq!(entries_on(&disk), 1);
}

#[test]
fn a_sweep_zeroes_nothing_in_a_file_that_was_cut_meanwhile() {
    let (mut file, mut disk) = filled(grant_many);
    file.full_sync_began();
    file.full_sync_succeeded(Fence::default(), true, NOW);

    file.erase_scope(Scope::All);
    disk.write(&mut file);
    grant_many(&mut file);
    write_in_batches(&mut file, &mut disk);

    assert_eq!(keys_of(restarted(&disk, Span::ZERO)).len(), MANY);
}

#[test]
fn a_flush_before_the_recovery_leaves_nothing_of_its_database_to_recover() {
    let (_, disk) = filled(grant_many);
    let mut file = restarted(&disk, Span::ZERO);

    file.erase_scope(Scope::Database(Db(0)));

    for_each_key(|key| assert_eq!(file.take_unrecovered_at(key), Vec::new()));
    assert_eq!(keys_of(file), [(1, BYSTANDER.name.to_vec())]);
}

#[test]
fn an_outdated_entry_does_not_hide_the_database_of_a_lease() {
    let (mut file, mut disk) = started();
    grant(&mut file, Key { db: Db(0), ..BYSTANDER }, LONG);
    grant(&mut file, BYSTANDER, LONG);

    file.erase_scope(Scope::Database(Db(0)));
    file.note_removal(None, BYSTANDER.name, &Lock::new(Owner::checked(b"anna"), lease(7, NOW, LONG)));
    disk.write(&mut file);

    assert_eq!(entries_on(&disk), 0);
}

#[test]
fn ticks_sweep_while_nobody_takes_the_writes() {
    let (mut file, mut disk) = filled(grant_many);
    file.erase_scope(Scope::Database(Db(0)));

    for _ in 0..MANY / BATCH {
        file.tick(false, NOW);
    }
    disk.write(&mut file);

    assert_eq!(entries_on(&disk), 1);
}

#[test]
fn a_shutdown_finishes_the_sweep() {
    let (mut file, mut disk) = filled(grant_many);
    file.erase_scope(Scope::Database(Db(0)));

    file.stop(Saved { in_dump: false, ..saved(7) }, true, false);
    disk.write(&mut file);

    assert_eq!(entries_on(&disk), 1);
}
