//! Bytes are refused, or they are the one encoding of a record, which can be applied.
#![no_main]

use libfuzzer_sys::fuzz_target;
use redislock_core::record::{Timing, decode_record, encode_record};
use redislock_core::{Applied, Arbiter, Change, Moment, Offset};

fuzz_target!(|bytes: &[u8]| {
    let Ok(record) = decode_record(bytes, Offset(0)) else { return };
    let mut again = Vec::new();
    encode_record(&mut again, &record, Offset(0));
    assert_eq!(decode_record(&again, Offset(0)), Ok(record));
    // From version 3 on, the header has the time of sending, which is no part of the record.
    assert!(bytes[0] < 3 || again[9..] == bytes[9..], "a second encoding of the same record");
    // What a replica writes into its own AOF can be read again.
    for now in [0, 1 << 41, u64::MAX] {
        let arrived = decode_record(bytes, Timing::transfer(Offset(0), Moment::from_millis(now)))
            .expect("the same bytes");
        encode_record(&mut again, &arrived, Offset(0));
        assert!(decode_record(&again, Offset(0)).is_ok());
    }
    let mut arbiter = Arbiter::new(0);
    match (record.change, arbiter.apply(None, &record)) {
        (Change::Set(lease), Applied::Created(mut lock)) => {
            assert_eq!(lock.get(record.owner), Some(lease));
            assert_eq!(
                arbiter.apply(Some(&mut lock), &record),
                Applied::Changed,
                "a record that comes twice"
            );
        }
        (Change::Removed, Applied::Changed) => {}
        (change, applied) => panic!("{change:?} has made {applied:?}"),
    }
    assert!(arbiter.counter.last() >= record.counter);
});
