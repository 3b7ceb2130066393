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
    /// The number of the last snapshot.
    number: u32,
    /// The numbers of the oldest and the newest snapshot that may be the saved one.
    oldest_saved: u32,
    newest_saved: u32,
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

/// Which snapshots contain a lease that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dumped {
    /// The number of the last snapshot before its end.
    ended_after: u32,
    /// Whether the snapshot that was the saved one then contains it, too.
    in_saved: bool,
}

impl Snapshots {
    /// The server has loaded a dump with these leases.
    pub(super) fn loaded(&mut self, snapshot: Snapshot) {
        self.saved = snapshot;
        self.last = snapshot;
    }

    /// The last snapshot. It contains each running lease of the saved one, too.
    pub(super) fn last(&self) -> Snapshot {
        self.last
    }

    /// Another snapshot begins.
    pub(super) fn begin(&mut self, snapshot: Snapshot, outcome: LastSnapshot) {
        if outcome != LastSnapshot::NotSaved {
            self.saved = self.last;
        }
        self.last = snapshot;
    }

    /// The snapshot that has just begun contains none of the leases that have ended.
    pub(super) fn exclude_ended(&mut self, outcome: LastSnapshot) {
        if outcome != LastSnapshot::NotSaved {
            self.newest_saved = self.number;
        }
        if outcome == LastSnapshot::Saved {
            self.oldest_saved = self.number;
        }

        self.number = self.number.saturating_add(1);
    }

    /// The dump is replaced by one that contains none of the leases that have ended.
    pub(super) fn replace_dump(&mut self) {
        self.number = self.number.saturating_add(1);
        self.oldest_saved = self.number;
        self.newest_saved = self.number;
    }

    /// Which snapshots contain a lease that ends now; `None` if neither does.
    pub(super) fn containing(&self, lease: &Lease) -> Option<Dumped> {
        self.last
            .may_contain(lease)
            .then(|| Dumped { ended_after: self.number, in_saved: self.saved.may_contain(lease) })
    }

    /// Whether the saved or the last snapshot may still contain a lease that has ended.
    pub(super) fn may_contain(&self, Dumped { ended_after, in_saved }: Dumped) -> bool {
        // A snapshot that has begun after the lease's end does not contain it.
        let may_saved_be_older = self.oldest_saved <= ended_after;

        // The dump may be the one of that time, or the last snapshot that began before the lease ended.
        let is_in_older_saved = in_saved || ended_after <= self.newest_saved;

        (may_saved_be_older && is_in_older_saved) || ended_after == self.number
    }
}

impl Dumped {
    /// For the entries of the previous process, whose dump this one has loaded.
    pub(super) const BEFORE_START: Self = Self { ended_after: 0, in_saved: true };

    /// The same for an entry that also stands for an earlier lease, which may be in the saved snapshot.
    pub(super) fn with_earlier(self) -> Self {
        Self { in_saved: true, ..self }
    }
}
