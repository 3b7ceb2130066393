//! Bytes are refused, or they are the one encoding of a lock that keeps its rules.
#![no_main]

use libfuzzer_sys::fuzz_target;
use redislock_core::record::{VERSION, decode_lock, encode_lock};
use redislock_core::{Mode, Offset};

fuzz_target!(|bytes: &[u8]| {
    let Ok(lock) = decode_lock(bytes, Offset(0)) else { return };
    let again = encode_lock(&lock, Offset(0));
    assert_eq!(decode_lock(&again, Offset(0)).as_ref(), Ok(&lock));
    assert!(bytes[0] < VERSION || again == bytes, "a second encoding of the same lock");
    assert!(lock.len() == 1 || lock.iter().all(|(_, lease)| lease.mode != Mode::Exclusive));
    // No clock of another server makes it fail.
    for offset in [i64::MIN, -1, i64::MAX] {
        assert_eq!(decode_lock(bytes, Offset(offset)).map(|lock| lock.len()), Ok(lock.len()));
    }
});
