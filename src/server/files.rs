//! Tells one version of the server's dump or AOF from the next.
//!
//! No event says that a child's file has replaced the old one: the child may have been killed, or have written to a
//! replica's socket. So the module looks at the files. The server's working directory is theirs.

use crate::ffi::QueryCtx;
use crate::ffi::inner_call::server_setting;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum FileVersion {
    #[default]
    Unknown,
    /// A start would load no such file.
    Absent,
    /// The server writes a new file, and renames it over the old one.
    Inode(u64),
    /// From Redis 7.0 on, the manifest of the AOF names a new base file after each rewrite.
    Base(String),
}

pub(crate) fn dump(ctx: &QueryCtx) -> FileVersion {
    // CONFIG may be renamed. Then a missing file of the default name proves nothing.
    let name = server_setting(ctx, c"dbfilename");

    match std::fs::metadata(name.as_deref().unwrap_or("dump.rdb")) {
        Ok(file) => FileVersion::Inode(file.ino()),
        Err(error) if error.kind() == ErrorKind::NotFound && name.is_some() => FileVersion::Absent,
        Err(_) => FileVersion::Unknown,
    }
}

pub(crate) fn aof(ctx: &QueryCtx) -> FileVersion {
    let setting = |name, default: &str| server_setting(ctx, name).unwrap_or_else(|| default.to_owned());
    let name = setting(c"appendfilename", "appendonly.aof");
    let folder = setting(c"appenddirname", "appendonlydir");

    let version = match std::fs::read_to_string(format!("{folder}/{name}.manifest")) {
        Ok(manifest) => manifest
            .lines()
            .find(|line| line.contains(" type b"))
            .map(|base| FileVersion::Base(base.to_owned())),
        Err(_) => std::fs::metadata(name).ok().map(|file| FileVersion::Inode(file.ino())),
    };

    version.unwrap_or_default()
}

/// Whether the dump or the AOF is plain: it has nothing of the module.
///
/// Each `created` is the number of locks that were created so far. A file counts as plain only while that stays the same.
#[derive(Default)]
pub(crate) struct TrackedFile {
    version: FileVersion,
    /// `created` when this version was begun, if it was plain.
    plain_at: Option<usize>,
    /// `created` when the version that may replace this one was begun, if it was plain.
    next_plain_at: Option<usize>,
}

impl TrackedFile {
    /// The server may begin the next version now.
    pub(crate) fn begin_next(&mut self, current: FileVersion, plain_at: Option<usize>) {
        self.update(current);
        self.next_plain_at = plain_at;
    }

    pub(crate) fn is_plain(&mut self, current: FileVersion, created: usize) -> bool {
        self.update(current);

        match self.version {
            FileVersion::Unknown => false,
            FileVersion::Absent => true,
            FileVersion::Inode(_) | FileVersion::Base(_) => self.plain_at == Some(created),
        }
    }

    /// Whether there is no file yet, and a child that runs now may write one with data of the module.
    pub(crate) fn may_appear_with_module_data(&self, created: usize) -> bool {
        self.version == FileVersion::Absent && self.next_plain_at != Some(created)
    }

    fn update(&mut self, current: FileVersion) {
        if self.version != current {
            self.version = current;
            self.plain_at = self.next_plain_at.take();
        }
    }
}

/// The dump and the AOF. The default is that neither is known to be plain.
#[derive(Default)]
pub(crate) struct Files {
    pub(crate) dump: TrackedFile,
    pub(crate) aof: TrackedFile,
}
