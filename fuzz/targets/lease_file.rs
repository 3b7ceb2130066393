//! Any bytes can be a lease file, and the file that a start makes of them is whole and has the same leases.
#![no_main]

use crc::{CRC_32_ISCSI, Crc};
use libfuzzer_sys::fuzz_target;
use redislock_core::lease_file::{Boot, Doubt, LeaseFile, Storage, UNIT};
use redislock_core::{KeyBuf, Moment, Offset, Owner, Span};
use std::hash::RandomState;

const NOW: Moment = Moment::from_millis(1 << 40);

struct Disk(Vec<u8>);

impl Storage for Disk {
    type Error = ();

    fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<(), ()> {
        let Self(file) = self;
        let start = position as usize;

        file.resize(file.len().max(start + bytes.len()), 0);
        file[start..start + bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn set_length(&mut self, length: u64) -> Result<(), ()> {
        let Self(file) = self;

        file.resize(length as usize, 0);
        Ok(())
    }
}

/// The fuzzer would never guess a checksum. So each part of the input between two bytes 0xfe becomes a valid frame.
fn framed(input: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();

    for content in input.split(|byte| *byte == 0xfe) {
        let length = content.len() as u32;
        let checksum = Crc::<u32>::new(&CRC_32_ISCSI).checksum(content);

        file.extend([checksum, length, !length].map(u32::to_le_bytes).as_flattened());
        file.extend(content);
        file.resize(file.len().next_multiple_of(UNIT), 0);
    }

    file
}

/// Starts from a file, and returns why it has a quarantine and which leases it recovers.
fn start(disk: &mut Disk) -> (Option<Doubt>, Vec<(KeyBuf, Owner)>) {
    let mut file = LeaseFile::new(
        Boot::new(b"1", Moment::from_millis(1_000)),
        Span::from_secs(30),
        RandomState::new(),
        |_| 0,
    );
    let Disk(bytes) = &*disk;
    let mut units = bytes.chunks(UNIT);

    file.read(|out| out.extend(units.next().unwrap_or_default()), NOW, Offset(0));
    file.begin(false, None, NOW);
    file.take_writes().carry_out(disk).expect("this disk has no faults");

    let leases = file.take_unrecovered(usize::MAX).into_iter().map(|lease| (lease.key, lease.owner));
    (file.previous.missing().map(|(_, doubt)| doubt), leases.collect())
}

fuzz_target!(|input: &[u8]| {
    for bytes in [input.to_vec(), framed(input)] {
        let mut disk = Disk(bytes);
        let (_, leases) = start(&mut disk);
        let (doubt, again) = start(&mut disk);

        assert_ne!(doubt, Some(Doubt::Unusable), "the damage has stayed");
        assert_eq!(again, leases);
    }
});
