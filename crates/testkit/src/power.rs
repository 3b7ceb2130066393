//! Simulates a power loss and a reboot, with the record that `disk.c` keeps of each sync.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::disk::append_only_files;

/// The preload library that records each sync. `build.rs` builds it.
pub(crate) const LIBRARY: &str = env!("REDISLOCK_DISK_LIBRARY");

/// The folder in which [`LIBRARY`] keeps its record.
pub(crate) fn record(dir: &Path) -> PathBuf {
    dir.join("synced")
}

/// Truncates a server's append-only files to their last synced length.
pub(crate) fn cut_append_only_files(dir: &Path) -> io::Result<()> {
    let lengths = fs::read(record(dir).join("lengths"))?;
    let (words, _) = lengths.as_chunks();
    let numbers: Vec<_> = words.iter().copied().map(u64::from_ne_bytes).collect();
    let (entries, _) = numbers.as_chunks();

    for path in append_only_files(dir)? {
        let file = path.metadata()?;
        let last_sync = entries.iter().rfind(|[inode, _]| *inode == file.ino());

        // A file that was never synced loses all its contents.
        let synced = last_sync.map_or(0, |[_, length]| *length);
        if synced < file.len() {
            File::options().write(true).open(&path)?.set_len(synced)?;
        }
    }
    Ok(())
}

/// What a power loss would leave of the lease file; `None` if its name is not on the disk.
pub(crate) fn synced_lease_file(dir: &Path) -> Option<Vec<u8>> {
    let content = record(dir).join("leases").read_link().ok().filter(|name| name != Path::new("deleted"))?;

    // A file that was never synced loses all its contents.
    Some(fs::read(record(dir).join(content)).unwrap_or_default())
}

/// Undoes all changes of the lease file and its name that were not synced.
pub(crate) fn cut_lease_file(dir: &Path, lease_file: &Path) -> io::Result<()> {
    match synced_lease_file(dir) {
        Some(content) => fs::write(lease_file, content),
        None if lease_file.exists() => fs::remove_file(lease_file),
        None => Ok(()),
    }
}

/// Gives the machine another boot id, for the later processes of this server.
pub(crate) fn reboot(dir: &Path) -> io::Result<()> {
    let unique = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?.as_nanos();

    fs::write(record(dir).join("boot_id"), format!("{unique:032x}\n"))
}
