//! Reserves loopback ports across test processes.

use std::fs::{File, OpenOptions};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{FlockOperation, flock};

/// These ports, and their cluster bus ports (10000 higher), are below the system's ephemeral range.
const FIRST: u32 = 11_000;
/// The suites of other languages have the ports from 10000 to 10999, and their cluster buses begin at 20000.
const COUNT: u32 = 9_000;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// A port that is reserved until this value is dropped, even while its server is down.
#[derive(Debug)]
pub struct Port {
    /// The port number.
    pub number: u16,
    /// Holds a file lock, which the system releases even if the process crashes.
    _lock: File,
}

impl Port {
    /// Reserves an unused port.
    ///
    /// # Panics
    /// If none is free.
    pub fn take() -> Port {
        let user = rustix::process::getuid();
        let dir = std::env::temp_dir().join(format!("redislock-ports-{user}"));
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).expect("a folder for port locks");
        let start = std::process::id().wrapping_mul(97);
        for _ in 0..COUNT {
            let offset = start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
            let number = u16::try_from(FIRST + offset).expect("the range is below 65536");
            let lock = OpenOptions::new()
                .create(true)
                .truncate(false)
                .write(true)
                .open(dir.join(number.to_string()))
                .expect("a port lock");
            let is_ours = flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok();
            if is_ours && is_free(number) && is_free(number + 10_000) {
                return Port { number, _lock: lock };
            }
        }
        panic!("no free port from {FIRST} to {}", FIRST + COUNT - 1);
    }
}

fn is_free(port: u16) -> bool {
    let Ok(listener) = TcpListener::bind(("127.0.0.1", port)) else { return false };
    // Closing is not enough: a child that another thread has just forked would keep the socket listening.
    let _ = TcpStream::from(OwnedFd::from(listener)).shutdown(Shutdown::Both);
    true
}
