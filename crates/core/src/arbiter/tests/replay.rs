//! Replicated records: a record overrides whatever the lock had, and applying it twice changes nothing.

use super::convert::key;
use super::memory::Memory;
use crate::arbiter::Arbiter;
use crate::fence::Fence;
use crate::lock::{Change, Holds, Lease, Limit, Mode};
use crate::record::Record;
use crate::time::Moment;
use proptest::prelude::*;

fn lease(mode: Mode, fence: u64, deadline: u64) -> Lease {
    let fence = Fence::new(fence).unwrap();
    Lease {
        mode,
        holds: Holds::ONE,
        fence,
        deadline: Moment::from_millis(deadline),
        since: Moment::START,
        client: None,
    }
}

fn record(owner: &[u8], counter: u64, change: Change) -> Record<'_> {
    Record { counter: Fence::new(counter).unwrap(), owner, change }
}

const SHARED: Mode = Mode::Shared(Limit::NONE);

#[test]
fn an_exclusive_holder_on_record_is_alone() {
    let (mut arbiter, mut memory) = (Arbiter::new(0), Memory::default());
    let mut apply = |record| memory.apply(&mut arbiter, key(0), &record);
    apply(record(b"A", 1, Change::Set(lease(SHARED, 1, 100))));
    apply(record(b"B", 2, Change::Set(lease(SHARED, 2, 100))));
    apply(record(b"C", 3, Change::Set(lease(Mode::Exclusive, 3, 100))));
    let lock = memory.lock(key(0)).unwrap();
    assert_eq!(lock.len(), 1);
    assert!(lock.is_exclusive() && lock.get(b"C").is_some());
}

#[test]
fn no_clock_is_read_and_nobody_but_the_named_one_goes() {
    let (mut arbiter, mut memory) = (Arbiter::new(0), Memory::default());
    let mut apply = |record| memory.apply(&mut arbiter, key(0), &record);
    apply(record(b"A", 1, Change::Set(lease(SHARED, 1, 1))));
    apply(record(b"B", 2, Change::Set(lease(SHARED, 2, 100_000))));
    apply(record(b"X", 2, Change::Removed));
    apply(record(b"B", 2, Change::Removed));
    assert!(memory.lock(key(0)).unwrap().get(b"A").is_some(), "it expires when its own record says so");
    memory.apply(&mut arbiter, key(0), &record(b"A", 2, Change::Removed));
    assert_eq!(memory.lock(key(0)), None);
    memory.apply(&mut arbiter, key(0), &record(b"A", 9, Change::Removed));
    assert_eq!(memory.lock(key(0)), None);
    assert_eq!(arbiter.counter.last().get(), 9, "every record carries the counter");
    assert_eq!(memory.records, [], "what comes from elsewhere is not told again");
}

#[test]
fn the_counter_is_no_lower_than_the_token_of_a_holder() {
    let (mut arbiter, mut memory) = (Arbiter::new(0), Memory::default());
    let held = record(b"A", 3, Change::Set(lease(SHARED, 8, 100)));
    memory.apply(&mut arbiter, key(0), &held);
    assert_eq!(arbiter.counter.last().get(), 8);
}

proptest! {
    #[test]
    fn a_record_that_comes_twice_changes_nothing(
        records in prop::collection::vec((0..2_u8, 0..4_u8, 1..9_u64, prop::option::of((0..4_u32, 1..99_u64))), 1..30),
    ) {
        let (mut once, mut once_memory) = (Arbiter::new(0), Memory::default());
        let (mut twice, mut twice_memory) = (Arbiter::new(0), Memory::default());

        for (number, owner, counter, held) in records {
            let change = held.map_or(Change::Removed, |(limit, deadline)| {
                let mode = match limit {
                    0 => Mode::Exclusive,
                    limit => Mode::Shared(Limit::new(limit).unwrap()),
                };
                Change::Set(lease(mode, counter, deadline))
            });

            let owner = [b'A' + owner];
            let record = record(&owner, counter, change);
            once_memory.apply(&mut once, key(number), &record);
            twice_memory.apply(&mut twice, key(number), &record);
            twice_memory.apply(&mut twice, key(number), &record);
            prop_assert_eq!(&once_memory.slots, &twice_memory.slots);
            prop_assert_eq!(once.counter.last(), twice.counter.last());
        }
    }
}
