//! A short lease that changes at an age above a second has an entry, so that its holder can go on after a crash.

use super::{
    Disk, File, KEY, LONG, NOW, OFFSET, Q, boot, empty, grant, held_by_anna, keys_of, lease, read, recovered,
    restarted, started,
};
use crate::key::{Db, Key};
use crate::lease_file::{Data, Doubt, UNIT};
use crate::lock::{Change, Lease};
use crate::session::Client;
use crate::time::Span;
use crate::time::shorthand::{ms, secs};

/// A server that keeps short leases has granted this one at [`NOW`], and renews it at this age.
fn renewed(granted: Lease, age: Span) -> (File, Disk) {
    let (mut file, disk) = started();
    file.keep_short_leases(true);
    file.note(KEY, b"anna", None, Change::Set(granted), NOW, OFFSET);
    file.take_writes();

    let now = NOW.plus(age);
    let change = Change::Set(Lease { deadline: granted.deadline.plus(age), ..granted });

    if !file.coverage().includes(Some(&granted), &change, now) {
        file.note(KEY, b"anna", Some(&granted), change, now, OFFSET);
    }
    (file, disk)
}

fn next_boot(disk: &Disk) -> File {
    let mut file = empty(boot(2));

    read(&mut file, &disk.bytes, NOW, OFFSET);
    file
}

#[test]
fn a_brief_lock_costs_no_entry() {
    let (mut file, mut disk) = renewed(lease(7, NOW, Q), secs(1));
    disk.write(&mut file);

    assert_eq!(disk.bytes.len(), UNIT);
}

#[test]
fn the_entry_needs_no_sync_counts_only_on_the_same_boot_and_leaves_the_quarantine() {
    let (mut file, mut disk) = renewed(lease(7, NOW, Q), ms(1_001));
    let mut writes = file.take_writes();
    assert!(!writes.needs_sync());
    writes.carry_out(&mut disk).unwrap();

    let next = restarted(&disk, secs(2));
    assert_eq!(next.previous.missing(), Some((NOW.plus(secs(2) + Q), Doubt::Unsaved)));
    assert!(recovered(next, None, Data::Dump).is_some());

    assert!(recovered(next_boot(&disk), None, Data::Dump).is_none());
}

#[test]
fn a_release_erases_the_entry() {
    let granted = lease(7, NOW, Q);
    let (mut file, mut disk) = renewed(granted, secs(10));
    let now = NOW.plus(secs(10));

    assert!(!file.coverage().includes(Some(&granted), &Change::Removed, now));
    file.note(KEY, b"anna", Some(&granted), Change::Removed, now, OFFSET);
    disk.write(&mut file);

    assert!(!restarted(&disk, Span::ZERO).has_unrecovered());
}

#[test]
fn a_primary_that_gets_a_replica_keeps_only_its_long_leases() {
    let (mut file, mut disk) = renewed(lease(7, NOW, Q), secs(10));
    grant(&mut file, Key { db: Db(0), name: b"long" }, LONG);

    file.keep_short_leases(false);
    file.note(KEY, b"ben", None, Change::Set(lease(8, NOW, Q)), NOW.plus(secs(10)), OFFSET);
    disk.write(&mut file);

    assert_eq!(keys_of(restarted(&disk, Span::ZERO)), [(0, b"long".to_vec())]);
}

#[test]
fn a_session_lease_ends_with_a_crash_but_a_long_one_outlasts_a_power_loss() {
    let bound = |ttl| Lease { client: Client::bound(5), ..lease(7, NOW, ttl) };

    let (mut file, mut disk) = renewed(bound(Q), secs(10));
    disk.write(&mut file);
    assert!(!restarted(&disk, Span::ZERO).has_unrecovered());

    let (mut file, mut disk) = renewed(bound(LONG), secs(10));
    disk.write(&mut file);
    assert!(recovered(restarted(&disk, Span::ZERO), held_by_anna(lease(7, NOW, LONG)), Data::Dump).is_none());
    assert!(recovered(next_boot(&disk), None, Data::Dump).is_some());
}
