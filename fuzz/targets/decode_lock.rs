//! Bytes are refused, or they are the one encoding of a lock that keeps its rules.
#![no_main]

use libfuzzer_sys::fuzz_target;
use redislock_core::record::{Timing, decode_lock, encode_lock};
use redislock_core::{Mode, Moment, Offset};

fuzz_target!(|bytes: &[u8]| {
    let Ok(lock) = decode_lock(bytes, Offset(0)) else { return };
    let again = encode_lock(&lock, Offset(0));
    assert_eq!(decode_lock(&again, Offset(0)).as_ref(), Ok(&lock));
    // From version 3 on, the header has the time of sending, which is no part of the lock.
    assert!(bytes[0] < 3 || again[9..] == bytes[9..], "a second encoding of the same lock");
    assert!(lock.len() == 1 || lock.iter().all(|(_, lease)| lease.mode != Mode::Exclusive));
    // No clock of another server makes it fail.
    for offset in [i64::MIN, -1, i64::MAX] {
        assert_eq!(decode_lock(bytes, Offset(offset)).map(|lock| lock.len()), Ok(lock.len()));
    }
    // What has arrived from another server can be stored and read again.
    for now in [0, 1 << 41, u64::MAX] {
        let arrived = decode_lock(bytes, Timing::transfer(Offset(0), Moment::from_millis(now)))
            .expect("the same bytes");
        let stored = encode_lock(&arrived, Offset(0));
        assert_eq!(decode_lock(&stored, Offset(0)).map(|lock| lock.len()), Ok(lock.len()));
    }
});
