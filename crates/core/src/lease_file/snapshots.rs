//! Which leases a dump may contain. If one of them ends, only its entry keeps a start from bringing it back.
//!
//! No event says which snapshot becomes the dump: a child may fail, or write an AOF or a full sync. So the file tracks two
//! snapshots: the newest saved snapshot, and the last snapshot that has begun. Each new snapshot replaces one of them.

use crate::coverage::Snapshot;
use crate::lock::Lease;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Snapshots {
    saved: Snapshot,
    last: Snapshot,
}

/// Whether the last snapshot has become the dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastSnapshot {
    /// It has replaced the previous dump.
    Saved,
    /// It has failed, or was written elsewhere.
    NotSaved,
    /// Either may be true.
    Unknown,
}

/// Which of the two snapshots contain a lease that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dumped {
    in_saved: bool,
    in_last: bool,
}

impl Snapshots {
    /// The server has loaded a dump with these leases.
    pub(super) fn loaded(snapshot: Snapshot) -> Self {
        Self { saved: snapshot, last: snapshot }
    }

    /// The last snapshot. It contains each running lease of the saved one, too.
    pub(super) fn last(&self) -> Snapshot {
        self.last
    }

    /// Another snapshot begins.
    pub(super) fn begin(&mut self, snapshot: Snapshot, last: LastSnapshot) {
        if last != LastSnapshot::NotSaved {
            self.saved = self.last;
        }
        self.last = snapshot;
    }

    /// Which snapshots contain a lease that ends now; `None` if neither does.
    pub(super) fn containing(&self, lease: &Lease) -> Option<Dumped> {
        self.last
            .may_contain(lease)
            .then(|| Dumped { in_saved: self.saved.may_contain(lease), in_last: true })
    }
}

impl Dumped {
    /// For the entries of the previous process, whose dump this one has loaded.
    pub(super) const IN_BOTH: Self = Self { in_saved: true, in_last: true };

    /// The same after [`Snapshots::begin`]; `None` if no dump can contain the lease any more.
    pub(super) fn after_next(self, last: LastSnapshot) -> Option<Self> {
        let in_saved = match last {
            LastSnapshot::Saved => self.in_last,
            LastSnapshot::NotSaved => self.in_saved,
            LastSnapshot::Unknown => self.in_last || self.in_saved,
        };

        in_saved.then_some(Self { in_saved, in_last: false })
    }
}
