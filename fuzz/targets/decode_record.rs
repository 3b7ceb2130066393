//! Bytes are refused, or they are the one encoding of a record, which can be applied.
#![no_main]

use libfuzzer_sys::fuzz_target;
use redislock_core::record::{VERSION, decode_record, encode_record};
use redislock_core::{Applied, Change, Engine, Offset};

fuzz_target!(|bytes: &[u8]| {
    let Ok(record) = decode_record(bytes, Offset(0)) else { return };
    let mut again = Vec::new();
    encode_record(&mut again, &record, Offset(0));
    assert_eq!(decode_record(&again, Offset(0)), Ok(record));
    assert!(bytes[0] < VERSION || again == bytes, "a second encoding of the same record");
    let mut engine = Engine::new(0);
    match (record.change, engine.apply(None, &record)) {
        (Change::Held(lease), Applied::Created(mut lock)) => {
            assert_eq!(lock.get(record.owner), Some(&lease));
            assert_eq!(engine.apply(Some(&mut lock), &record), Applied::Changed, "a record that comes twice");
        }
        (Change::Gone, Applied::Changed) => {}
        (change, applied) => panic!("{change:?} has made {applied:?}"),
    }
    assert!(engine.counter.last() >= record.counter);
});
