//! Simulates full, slow or stalled disks.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The preload library that makes writes of the lease file stall or fail. `build.rs` builds it.
pub(crate) const FAULTY_LIBRARY: &str = env!("REDISLOCK_FAULTY_DISK_LIBRARY");

/// What is wrong with the disk of a server from [`Builder::faulty_disk`](crate::Builder::faulty_disk).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Writes of the lease file block, and so do syncs.
    Frozen,
    /// The lease file can't grow beyond the space that is allocated for it.
    Full,
    /// The file system can't allocate space ahead of a write.
    NoAllocation,
    /// A write of the lease file takes 5 ms, and a sync of its content 300 ms.
    Slow,
}

/// Begins or ends a fault of the disk with this folder.
pub(crate) fn set_fault(dir: &Path, fault: DiskFault, is_on: bool) -> io::Result<()> {
    let flag = dir.join(match fault {
        DiskFault::Frozen => "frozen",
        DiskFault::Full => "full",
        DiskFault::NoAllocation => "no-allocation",
        DiskFault::Slow => "slow",
    });

    if is_on { fs::write(flag, "") } else { fs::remove_file(flag) }
}

/// A server's append-only files: one in `dir` before Redis 7, several in `appendonlydir` from then on.
pub(crate) fn append_only_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for folder in [dir.to_owned(), dir.join("appendonlydir")] {
        if folder.exists() {
            let files = fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path()));
            let files = files.collect::<io::Result<Vec<_>>>()?;
            found.extend(files.into_iter().filter(|path| path.extension().is_some_and(|end| end == "aof")));
        }
    }
    Ok(found)
}
