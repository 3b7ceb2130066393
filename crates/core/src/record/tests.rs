//! Encoding and decoding are inverse to each other, and all other bytes are rejected.

use super::*;
use crate::lock::HOLDS_MAX;
use crate::time::Moment;
use crate::time::shorthand::ms;
use proptest::prelude::*;
use std::string::ToString;
use std::vec;

fn owner() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![4 => prop::collection::vec(any::<u8>(), 1..40), 1 => prop::collection::vec(any::<u8>(), 512)]
}

fn mode() -> impl Strategy<Value = Mode> {
    let limit = prop_oneof![1..5_u32, 1..=HOLDS_MAX];
    prop_oneof![
        Just(Mode::Exclusive),
        Just(Mode::Shared(Limit::NONE)),
        limit.prop_map(|limit| Mode::Shared(Limit::new(limit).unwrap())),
    ]
}

/// Times that don't overflow when a test applies two offsets to them.
fn time() -> impl Strategy<Value = Moment> {
    (3_000_000_000_u64..4_000_000_000_000).prop_map(Moment::from_millis)
}

fn lease() -> impl Strategy<Value = Lease> {
    let holds = prop_oneof![1..4_u32, 1..=HOLDS_MAX].prop_map(|holds| Holds::new(holds).unwrap());
    let fence = (0..=Fence::MAX.get()).prop_map(|fence| Fence::new(fence).unwrap());
    (mode(), holds, fence, time(), time()).prop_map(|(mode, holds, fence, deadline, since)| Lease {
        mode,
        holds,
        fence,
        deadline,
        since,
        client: None,
    })
}

fn lock() -> impl Strategy<Value = Lock> {
    prop::collection::vec((owner(), lease()), 1..8).prop_map(|holders| {
        let mut all = holders.into_iter();
        let (first, lease) = all.next().unwrap();
        let mut lock = Lock::new(Owner::checked(&first), lease);

        for (owner, lease) in all.filter(|_| lease.mode != Mode::Exclusive) {
            if lease.mode != Mode::Exclusive {
                lock.set(&owner, lease);
            }
        }

        lock
    })
}

/// A lock in which at least one holder has several permits.
fn weighted_lock() -> impl Strategy<Value = Lock> {
    (lock(), owner(), lease(), 2..=HOLDS_MAX, 2..=HOLDS_MAX).prop_map(
        |(mut lock, owner, lease, one, other)| {
            lock.set(&owner, Lease { mode: weighted(one.min(other), one.max(other)), ..lease });
            lock
        },
    )
}

fn weighted(permits: u32, limit: u32) -> Mode {
    Mode::Shared(Limit::new(limit).unwrap().with_permits(permits).unwrap())
}

fn offset() -> impl Strategy<Value = Offset> {
    (-1_000_000_000..1_000_000_000_i64).prop_map(Offset)
}

fn record_bytes() -> impl Strategy<Value = Vec<u8>> {
    (owner(), prop::option::of(lease()), 0..=Fence::MAX.get()).prop_map(|(owner, lease, counter)| {
        let mut bytes = Vec::new();
        let change = lease.map_or(Change::Removed, Change::Set);
        let record = Record { counter: Fence::new(counter).unwrap(), owner: &owner, change };
        encode_record(&mut bytes, &record, Offset(0));
        bytes
    })
}

/// Changes, removes or inserts some bytes.
fn mutated(bytes: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..3_u8), 1..4);
    (bytes, changes).prop_map(|(mut bytes, changes)| {
        for (index, byte, kind) in changes {
            let at = index.index(bytes.len() + 1);
            match kind {
                0 => bytes.insert(at, byte),
                1 if at < bytes.len() => bytes[at] = byte,
                _ => bytes.truncate(at),
            }
        }

        bytes
    })
}

fn first_number(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();

    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }

    bytes.push(number as u8);
    bytes
}

/// An owner, or a holder, as the first release wrote it.
fn first_holder(owner: &[u8], change: Change) -> Vec<u8> {
    let mut bytes = [&first_number(owner.len() as u64), owner].concat();
    if let Change::Set(Lease { mode, holds, fence, deadline, since, .. }) = change {
        let mode = match mode {
            Mode::Exclusive => 0,
            Mode::Shared(limit) => u64::from(limit.get().unwrap_or(0)) + 1,
        };

        bytes.extend(
            [mode, holds.get().into(), fence.get(), deadline.as_millis(), since.as_millis()]
                .map(first_number)
                .concat(),
        );
    }

    bytes
}

/// Bytes of this build in the fixed layout of an earlier version, which has no time of sending.
fn as_version(version: u8, today: &[u8]) -> Vec<u8> {
    [&[version], &today[9..]].concat()
}

/// A lock as each release writes it, oldest first.
fn lock_in_all_formats(lock: &Lock) -> [Vec<u8>; 4] {
    let holders = lock.iter().flat_map(|(owner, lease)| first_holder(owner.as_bytes(), Change::Set(lease)));
    let first = [vec![1], first_number(lock.len() as u64), holders.collect()].concat();
    let today = encode_lock(lock, Offset(0));

    [first, as_version(1, &today), as_version(2, &today), today]
}

fn record_in_all_formats(record: &Record<'_>) -> [Vec<u8>; 4] {
    let head =
        [1, record.counter.get(), u64::from(record.change != Change::Removed)].map(first_number).concat();
    let first = [head, first_holder(record.owner, record.change)].concat();
    let mut today = Vec::new();
    encode_record(&mut today, record, Offset(0));

    [first, as_version(1, &today), as_version(2, &today), today]
}

/// Converts sent bytes to their stored form: without the time of sending.
fn unsent(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if bytes[0] >= FIRST_WITH_SENT {
        bytes[1..9].fill(0);
    }

    bytes
}

fn in_layout(bytes: &[u8], layout: Layout) -> Cursor<'_> {
    Cursor { rest: &bytes[1..], layout }
}

fn accepted_is_canonical(bytes: &[u8]) {
    if let Ok(lock) = decode_lock(bytes, Offset(0)) {
        assert!(lock_in_all_formats(&lock).contains(&unsent(bytes)));
        assert!(lock.len() == 1 || !lock.is_exclusive());
    }

    if let Ok(record) = decode_record(bytes, Offset(0)) {
        assert!(record_in_all_formats(&record).contains(&unsent(bytes)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_lock_comes_back(lock in prop_oneof![lock(), weighted_lock()], here in offset(), there in offset()) {
        prop_assert_eq!(&decode_lock(&encode_lock(&lock, here), here).unwrap(), &lock);
        // On another server the same wall time is another point on its clock.
        let moved = decode_lock(&encode_lock(&lock, here), there).unwrap();
        prop_assert_eq!(here.to_wall(lock.latest()), there.to_wall(moved.latest()));
        prop_assert_eq!(here.to_wall(lock.earliest()), there.to_wall(moved.earliest()));
    }

    #[test]
    fn a_record_comes_back(owner in owner(), lease in prop::option::of(lease()), counter in 0..=Fence::MAX.get(), offset in offset()) {
        let change = lease.map_or(Change::Removed, Change::Set);
        let record = Record { counter: Fence::new(counter).unwrap(), owner: &owner, change };
        let mut bytes = vec![1, 2, 3];
        encode_record(&mut bytes, &record, offset);
        prop_assert_eq!(decode_record(&bytes, offset), Ok(record));
    }

    /// The two servers have different steady clocks and different wall clocks.
    #[test]
    fn a_transfer_keeps_the_time_that_is_left(lease in lease(), left in 0..1_000_000_000_u64, arrival in time(), here in offset(), there in offset()) {
        let left = ms(left);
        let lease = Lease { since: lease.deadline.minus(left.times(2)), ..lease };
        let sending = Timing::transfer(here, lease.deadline.minus(left));
        let receiving = Timing::transfer(there, arrival);
        let arrived = Lease { deadline: arrival.plus(ms(1) + left), since: arrival.plus(ms(1)).minus(left), ..lease };

        let bytes = encode_lock(&Lock::new(Owner::checked(b"A"), lease), sending);
        prop_assert_eq!(decode_lock(&bytes, receiving), Ok(Lock::new(Owner::checked(b"A"), arrived)));

        let mut bytes = Vec::new();
        let record = Record { counter: lease.fence, owner: b"A", change: Change::Set(lease) };
        encode_record(&mut bytes, &record, sending);
        prop_assert_eq!(decode_record(&bytes, receiving), Ok(Record { change: Change::Set(arrived), ..record }));
    }

    /// The AOF has the same records as a replica, and an earlier release sends no time.
    #[test]
    fn wall_time_counts_unless_both_sides_transfer(lock in lock(), now in time(), here in offset()) {
        let sent = encode_lock(&lock, Timing::transfer(here, now));
        prop_assert_eq!(&decode_lock(&sent, here).unwrap(), &lock);

        for stored in lock_in_all_formats(&lock) {
            prop_assert_eq!(&decode_lock(&stored, Timing::transfer(Offset(0), now)).unwrap(), &lock);
        }
    }

    #[test]
    fn a_lock_of_each_release_is_read_and_fits_one_layout(lock in lock()) {
        let formats = lock_in_all_formats(&lock);

        for bytes in &formats {
            prop_assert_eq!(&decode_lock(bytes, Offset(0)).unwrap(), &lock);
        }

        prop_assert!(read_lock(in_layout(&formats[0], Layout::Fixed), Offset(0)).is_err());
        prop_assert!(read_lock(in_layout(&formats[1], Layout::Variable), Offset(0)).is_err());
    }

    /// The counter is 0 before the first grant, and from then on at least the time in microseconds.
    #[test]
    fn a_record_of_each_release_is_read_as_it_was_written(owner in owner(), lease in prop::option::of(lease()), counter in prop_oneof![Just(0), 1 << 50..=Fence::MAX.get()]) {
        let change = lease.map_or(Change::Removed, Change::Set);
        let record = Record { counter: Fence::new(counter).unwrap(), owner: &owner, change };
        let formats = record_in_all_formats(&record);

        for bytes in &formats {
            prop_assert_eq!(decode_record(bytes, Offset(0)), Ok(record));
        }

        prop_assert!(read_record(in_layout(&formats[0], Layout::Fixed), Offset(0)).is_err());
    }

    #[test]
    fn damaged_locks_of_the_first_release_are_refused_or_canonical(bytes in mutated(lock().prop_map(|lock| lock_in_all_formats(&lock)[0].clone()))) {
        accepted_is_canonical(&bytes);
    }

    #[test]
    fn any_bytes_are_refused_or_canonical(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        accepted_is_canonical(&bytes);
    }

    #[test]
    fn bytes_of_our_version_are_refused_or_canonical(version in UNWEIGHTED_VERSION..=VERSION, bytes in prop::collection::vec(prop_oneof![0..4_u8, any::<u8>()], 0..32)) {
        let mut versioned = vec![version, 1, 0, 0, 0, 0, 0, 0, 0];
        versioned.extend(bytes);
        accepted_is_canonical(&versioned);
    }

    #[test]
    fn damaged_locks_are_refused_or_canonical(bytes in mutated(prop_oneof![lock(), weighted_lock()].prop_map(|lock| encode_lock(&lock, Offset(0))))) {
        accepted_is_canonical(&bytes);
    }

    #[test]
    fn damaged_records_are_refused_or_canonical(bytes in mutated(record_bytes())) {
        accepted_is_canonical(&bytes);
    }

    #[test]
    fn cut_bytes_are_refused(lock in lock(), cut in any::<prop::sample::Index>()) {
        let bytes = encode_lock(&lock, Offset(0));
        prop_assert_eq!(decode_lock(&bytes[..cut.index(bytes.len())], Offset(0)), Err(DecodeError::Truncated));
    }
}

fn lease_of(mode: Mode) -> Lease {
    let fence = Fence::new(300).unwrap();
    Lease {
        mode,
        holds: Holds::ONE,
        fence,
        deadline: Moment::from_millis(7),
        since: Moment::from_millis(5),
        client: None,
    }
}

/// A holder as it is encoded: fence, deadline, start, holds, mode, owner.
fn holder(fence: u64, deadline: u64, since: u64, holds: u32, mode: u32, owner: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    [fence, deadline, since].iter().for_each(|number| bytes.extend(number.to_le_bytes()));
    [holds, mode].iter().for_each(|number| bytes.extend(number.to_le_bytes()));
    bytes.extend((owner.len() as u16).to_le_bytes());
    bytes.extend(owner);
    bytes
}

fn lock_of(holders: &[Vec<u8>]) -> Vec<u8> {
    [&[3, 0, 0, 0, 0, 0, 0, 0, 0, holders.len() as u8, 0, 0, 0], &holders.concat()[..]].concat()
}

#[test]
fn the_encoding_of_version_3_stays_as_it_is() {
    let lock = Lock::new(Owner::checked(b"A"), lease_of(Mode::Exclusive));
    let bytes = [
        [3].as_slice(),               // version
        &[7, 0, 0, 0, 0, 0, 0, 0],    // sent
        &[1, 0, 0, 0],                // holders
        &[0x2c, 1, 0, 0, 0, 0, 0, 0], // fence
        &[8, 0, 0, 0, 0, 0, 0, 0],    // deadline
        &[6, 0, 0, 0, 0, 0, 0, 0],    // start
        &[1, 0, 0, 0],                // holds
        &[0, 0, 0, 0],                // mode
        &[1, 0, b'A'],                // owner
    ];
    assert_eq!(encode_lock(&lock, Timing::transfer(Offset(1), Moment::from_millis(6))), bytes.concat());
    let mut lock = Lock::new(Owner::checked(b"B"), lease_of(Mode::Shared(Limit::NONE)));
    lock.set(b"A", lease_of(Mode::Shared(Limit::new(3).unwrap())));
    let holders = [holder(300, 7, 5, 1, 3, b"A"), holder(300, 7, 5, 1, u32::MAX, b"B")];
    assert_eq!(encode_lock(&lock, Offset(0)), lock_of(&holders));
    let mut bytes = Vec::new();
    let record = Record { counter: Fence::new(2).unwrap(), owner: b"A", change: Change::Removed };
    encode_record(&mut bytes, &record, Offset(0));
    assert_eq!(bytes, [3, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, b'A']);
}

/// A lock in version 4, with the one holder A.
fn weighted_bytes(mode: u32, permits: u32) -> Vec<u8> {
    let mut bytes = lock_of(&[holder(300, 7, 5, 1, mode, b"A")]);
    let owner_at = bytes.len() - 3;

    bytes[0] = 4;
    bytes.splice(owner_at..owner_at, permits.to_le_bytes());
    bytes
}

#[test]
fn only_what_has_a_weight_is_written_in_version_4() {
    let mut lock = Lock::new(Owner::checked(b"A"), lease_of(weighted(6, 10)));
    assert_eq!(encode_lock(&lock, Offset(0)), weighted_bytes(10, 6));

    lock.set(b"B", lease_of(weighted(1, 10)));
    let records = encode_records(&lock, Fence::default(), Offset(0).into());
    assert_eq!(records.map(|record| record[0]).collect::<Vec<_>>(), [4, 3]);

    assert!(lock.remove(b"A"));
    assert_eq!(encode_lock(&lock, Offset(0)), lock_of(&[holder(300, 7, 5, 1, 10, b"B")]));
}

#[test]
fn permits_that_no_request_can_have_are_refused() {
    let decoded = |mode, permits| decode_lock(&weighted_bytes(mode, permits), Offset(0));
    assert!(decoded(10, 10).is_ok());

    for (mode, permits) in [(10, 0), (10, 11), (0, 2), (u32::MAX, 2)] {
        assert_eq!(decoded(mode, permits), Err(DecodeError::Invalid("permits")));
    }
    assert_eq!(decoded(10, 1), Err(DecodeError::Invalid("version: no holder has several permits")));
}

#[test]
fn a_newer_version_is_named() {
    let refused = decode_lock(&[5, 1, 1, b'A'], Offset(0)).unwrap_err();
    assert_eq!(refused, DecodeError::Version(5));
    assert_eq!(refused.to_string(), "encoding version 5 is newer than 4, the newest that this build reads");
    assert_eq!(decode_record(&[7], Offset(0)), Err(DecodeError::Version(7)));
}

#[test]
fn what_no_build_writes_is_refused() {
    let refused = |bytes: &[u8]| decode_lock(bytes, Offset(0)).unwrap_err();
    assert_eq!(refused(&[]), DecodeError::Truncated);
    assert_eq!(refused(&[0, 1]), DecodeError::Invalid("version"));
    assert_eq!(refused(&[3, 0, 0, 0, 0, 0, 0, 0, 0x80]), DecodeError::Invalid("time of sending"));
    assert_eq!(refused(&lock_of(&[])), DecodeError::Invalid("holders: there are none"));
    let one = |holder: Vec<u8>| refused(&lock_of(&[holder]));
    assert_eq!(one(holder(1, 7, 5, 1, 0, b"")), DecodeError::Invalid("owner"));
    assert_eq!(one(holder(1, 7, 5, 1, 0, &[0; 513])), DecodeError::Invalid("owner"));
    assert_eq!(one(holder(1, 7, 5, 0, 0, b"A")), DecodeError::Invalid("hold count"));
    assert_eq!(one(holder(1, 7, 5, 1, HOLDS_MAX + 1, b"A")), DecodeError::Invalid("limit"));
    assert_eq!(one(holder(1 << 53, 7, 5, 1, 0, b"A")), DecodeError::Invalid("fence"));
    assert_eq!(one(holder(1, 1 << 63, 5, 1, 0, b"A")), DecodeError::Invalid("deadline"));
    assert_eq!(one([holder(1, 7, 5, 1, 0, b"A"), vec![0]].concat()), DecodeError::Trailing);
    // An exclusive holder beside another, holders out of order, one twice.
    let two = |one: (&[u8], u32), other: (&[u8], u32)| {
        refused(&lock_of(&[one, other].map(|(owner, mode)| holder(1, 7, 5, 1, mode, owner))))
    };

    let alone = DecodeError::Invalid("mode: an exclusive holder stands alone");
    assert_eq!(two((b"A", 0), (b"B", 1)), alone);
    assert_eq!(two((b"A", 1), (b"B", 0)), alone);
    let order = DecodeError::Invalid("owner: it is out of order");
    assert_eq!(two((b"B", 1), (b"A", 1)), order);
    assert_eq!(two((b"A", 1), (b"A", 1)), order);
}

/// The low bytes of the counter can look like the start of a record of the first release.
#[test]
fn a_record_that_fits_both_layouts_is_of_the_second_release() {
    let counter = Fence::new(0x0006_6368_2009_0005).unwrap();
    let record = Record { counter, owner: b"A", change: Change::Removed };
    let [_, second, ..] = record_in_all_formats(&record);
    assert!(read_record(in_layout(&second, Layout::Variable), Offset(0)).is_ok());
    assert_eq!(decode_record(&second, Offset(0)), Ok(record));
}
