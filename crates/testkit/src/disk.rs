//! Simulates power loss, and full or stalled disks.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The preload library that records each fsync. `build.rs` builds it.
pub(crate) const LIBRARY: &str = env!("REDISLOCK_DISK_LIBRARY");

/// The preload library that makes writes of the lease file stall or fail. `build.rs` builds it.
pub(crate) const FAULTY_LIBRARY: &str = env!("REDISLOCK_FAULTY_DISK_LIBRARY");

/// What is wrong with the disk of a server from [`Builder::faulty_disk`](crate::Builder::faulty_disk).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Writes of the lease file block, and so do syncs.
    Frozen,
    /// The lease file can't grow.
    Full,
}

/// Begins or ends a fault of the disk with this folder.
pub(crate) fn set_fault(dir: &Path, fault: DiskFault, is_on: bool) -> io::Result<()> {
    let flag = dir.join(match fault {
        DiskFault::Frozen => "frozen",
        DiskFault::Full => "full",
    });

    if is_on { fs::write(flag, "") } else { fs::remove_file(flag) }
}

/// The file in which [`LIBRARY`] records the inode and length of each synced file.
pub(crate) fn record(dir: &Path) -> PathBuf {
    dir.join("synced")
}

/// Truncates a server's append-only files to their last synced length.
pub(crate) fn cut_to_synced(dir: &Path) -> io::Result<()> {
    let record = fs::read(record(dir))?;
    let numbers: Vec<_> =
        record.chunks_exact(8).map(|bytes| u64::from_ne_bytes(bytes.try_into().expect("8"))).collect();
    for path in append_only_files(dir)? {
        let file = path.metadata()?;
        let mut entries = numbers.chunks_exact(2).filter(|entry| entry[0] == file.ino());
        // A file that was never synced loses all its contents.
        let synced = entries.next_back().map_or(0, |entry| entry[1]);
        if synced < file.len() {
            File::options().write(true).open(&path)?.set_len(synced)?;
        }
    }
    Ok(())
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
