//! All that defines one run of the test.

use super::mode::{Feature, Mode};
use redislock_testkit::{Version, module_path};
use std::fmt;
use std::path::PathBuf;

/// A full run begins with the commands of the brief run that has its seed.
#[derive(Clone, Copy)]
pub(super) enum Length {
    Brief,
    Full,
}

#[derive(Clone)]
pub(super) struct Case {
    pub(super) version: Version,
    pub(super) mode: Mode,
    pub(super) seed: u64,
    pub(super) length: Length,
    pub(super) module: PathBuf,
    /// Commands that are not sent, so that one fault of an earlier release does not hide another.
    pub(super) avoided: &'static [&'static str],
}

impl Case {
    pub(super) fn new(version: Version, mode: Mode, seed: u64, length: Length) -> Self {
        Self { version, mode, seed, length, module: module_path(), avoided: &[] }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.mode.has(feature)
    }

    pub(super) fn evicts(&self) -> bool {
        self.has(Feature::Volatile) || self.has(Feature::AllKeys)
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.has(Feature::Cluster) || self.has(Feature::Migration)
    }

    /// How many databases the commands use. Only Valkey 9 has several in a cluster.
    pub(super) fn databases(&self) -> usize {
        let is_valkey_9 = self.version.is_valkey() && self.version.release() >= (9, 0);
        let has_one = self.has(Feature::Migration) || (self.is_cluster() && !is_valkey_9);

        if has_one { 1 } else { 3 }
    }

    /// How often the run stops to compare all keys.
    pub(super) fn phases(&self) -> usize {
        match self.length {
            Length::Brief => 1,
            Length::Full => 3,
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}, seed {}", self.version, self.mode, self.seed)
    }
}
