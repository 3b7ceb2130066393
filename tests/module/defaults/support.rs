//! What the tests of the default settings share.

use crate::support::{TIMEOUT, info_number};
use crc::{CRC_32_ISCSI, Crc};
use redislock_testkit::{Builder, Server, Version, eventually, wait_in_sync};
use std::fs;
use std::path::Path;

/// The default length of a quarantine, in milliseconds.
pub(super) const Q: i64 = 30_000;

/// The size of the header, and of most slots.
pub(super) const UNIT: usize = 256;

/// Where the header's content begins, and where it has the boot and `granted`.
const CONTENT: usize = 12;
const BOOT: usize = 32;
const GRANTED: usize = 48;

/// How much is left of a server's quarantine.
pub(super) fn pause(server: &Server) -> i64 {
    info_number(&mut server.connect(), "lock_quarantine")
}

#[track_caller]
pub(super) fn assert_grants(server: &Server) {
    let mut client = server.connect();

    client.run("LOCK.ACQUIRE unused rival 1000").int();
    client.run("LOCK.RELEASE unused rival").int();
}

/// Asserts that a server grants nothing, for at most Q.
#[track_caller]
pub(super) fn assert_pauses(server: &Server) {
    assert_eq!(server.connect().run("LOCK.ACQUIRE unused rival 1000").error_code(), "QUARANTINE");
    assert!(pause(server) <= Q);
}

#[track_caller]
pub(super) fn until_logged(server: &Server, text: &str) {
    eventually(TIMEOUT, || server.log().contains(text));
}

pub(super) fn crash(server: &Server) {
    server.kill9();
    server.restart();
}

/// How many units of a lease file are in use, without the header.
pub(super) fn slots_in(path: &Path) -> usize {
    let bytes = fs::read(path).unwrap_or_default();

    bytes.chunks(UNIT).skip(1).filter(|unit| unit.iter().any(|byte| *byte != 0)).count()
}

/// Waits until the thread has written or zeroed the slots.
#[track_caller]
pub(super) fn until_slots(server: &Server, count: usize) {
    eventually(TIMEOUT, || slots_in(&server.lease_file()) == count);
}

pub(super) fn has_granted(server: &Server) -> bool {
    fs::read(server.lease_file()).unwrap()[GRANTED..GRANTED + 8] != [0; 8]
}

/// Makes the header of a stopped server look as if the machine had booted since.
pub(super) fn reboot(server: &Server) {
    let mut bytes = fs::read(server.lease_file()).unwrap();
    bytes[BOOT] ^= 1;

    let length = usize::from(bytes[4]);
    let checksum = Crc::<u32>::new(&CRC_32_ISCSI).checksum(&bytes[CONTENT..CONTENT + length]);
    bytes[..4].copy_from_slice(&checksum.to_le_bytes());

    fs::write(server.lease_file(), bytes).unwrap();
}

/// A server whose replicas can catch up during FAILOVER: with the usual period, it would send ten pings a second.
pub(super) fn without_pings(version: Version) -> Builder {
    Server::builder(version).config("repl-ping-replica-period", 600).config("repl-timeout", 1200)
}

/// A primary and its replica.
pub(super) fn pair(builder: &Builder) -> (Server, Server) {
    let primary = builder.clone().start();
    let replica = builder.clone().replica_of(&primary).start();

    wait_in_sync(&primary, &replica);
    (primary, replica)
}

pub(super) fn fail_over(primary: &Server, replica: &Server) {
    primary.connect().run("FAILOVER").assert_ok();

    eventually(TIMEOUT, || replica.info("role") == "master");
    wait_in_sync(replica, primary);
}
