//! Reads the lease file, so that a test can wait for the threads that write it.

use crate::support::TIMEOUT;
use crate::support::group::settled;
use redislock_testkit::{Server, eventually};
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

/// The size of the header, and of most entries.
pub(super) const UNIT: usize = 256;

/// Where the content of the header or of an entry begins.
const CONTENT: usize = 12;

/// Where the header has the format's number, and `granted`.
const FORMAT: usize = 28;
const GRANTED: usize = 48;

/// The first byte of the entry of a lease that has ended.
const ENDED: u8 = b'E';

/// The kind of each entry: `L` long, `S` short, `B` bound to a connection, or `E` ended.
pub(super) fn kinds(file: &[u8]) -> Vec<u8> {
    let begins_entry =
        |unit: &&[u8]| unit[4..8].iter().zip(&unit[8..CONTENT]).all(|(one, other)| *one == !other);

    // An entry has its length twice, once inverted. The further units of a large one don't.
    file.chunks(UNIT).skip(1).filter(begins_entry).map(|unit| unit[CONTENT]).collect()
}

/// How many leases have an entry and have not ended.
pub(super) fn entries_in(path: &Path) -> usize {
    kinds(&fs::read(path).unwrap_or_default()).into_iter().filter(|kind| *kind != ENDED).count()
}

/// How many leases have an entry that says that they have ended.
pub(super) fn ended_entries(server: &Server) -> usize {
    kinds(&fs::read(server.lease_file()).unwrap()).into_iter().filter(|kind| *kind == ENDED).count()
}

/// Waits until so many leases have an entry and have not ended.
#[track_caller]
pub(super) fn until_entries(server: &Server, count: usize) {
    eventually(TIMEOUT, || entries_in(&server.lease_file()) == count);
}

pub(super) fn has_granted(server: &Server) -> bool {
    fs::read(server.lease_file()).unwrap()[GRANTED..GRANTED + 8] != [0; 8]
}

pub(super) fn format_of(file: &[u8]) -> u8 {
    file[FORMAT]
}

pub(super) fn contains(file: &[u8], text: &str) -> bool {
    file.windows(text.len()).any(|bytes| bytes == text.as_bytes())
}

/// Waits until a primary's file has all changes so far, whatever they are. This leaves [`MARKERS`] long leases.
#[track_caller]
pub(super) fn until_written(primary: &Server) {
    static NUMBER: AtomicU32 = AtomicU32::new(0);

    for _ in 0..MARKERS {
        let key = format!("marker:{}:", NUMBER.fetch_add(1, Ordering::Relaxed));

        settled(&mut primary.connect(), &format!("LOCK.ACQUIRE {key} marker 600000")).int();
        eventually(TIMEOUT, || contains(&fs::read(primary.lease_file()).unwrap_or_default(), &key));
    }
}

/// The changes of one batch are written in any order. So only a second marker shows that the first one's batch is complete.
pub(super) const MARKERS: usize = 2;
