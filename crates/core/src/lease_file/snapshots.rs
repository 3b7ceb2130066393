//! Which leases a dump may contain. If one of them ends, only its entry keeps a start from bringing it back.
//!
//! A *snapshot* is any copy that the server makes of its data. The *dump* is the saved one that the next start would load.
//! No event says which snapshot becomes the dump: a child may fail, or write an AOF or a full sync. So the file tracks two
//! snapshots: the dump, and the last snapshot that has begun. Each new snapshot replaces one of them.

use crate::coverage::Snapshot;
use crate::lock::Lease;

/// The two snapshots that the file tracks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Snapshots {
    dump: Dump,
    last: Begun,
}

/// Snapshots are numbered in the order in which they begin. The number does not rise while leases are unrecovered, because
/// each snapshot then contains the same ended leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Number(u32);

/// The snapshot that has begun last.
#[derive(Clone, Copy, Debug, Default)]
struct Begun {
    snapshot: Snapshot,
    number: Number,
}

/// The snapshot that a start would load. After a [`LastSnapshot::Unknown`], only a range is known for its number.
#[derive(Clone, Copy, Debug, Default)]
struct Dump {
    /// The newest snapshot that may be the dump.
    snapshot: Snapshot,
    lowest_number: Number,
    highest_number: Number,
}

/// Whether the last snapshot has become the dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastSnapshot {
    /// The snapshot has replaced the previous dump.
    Saved,
    /// The snapshot has failed, or was written elsewhere.
    NotSaved,
    /// The server can't tell whether the snapshot was saved.
    Unknown,
}

/// Which snapshots contain a lease that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dumped {
    /// The last snapshot before the lease's end. No later one contains the lease.
    ended_after: Number,
    contained_in: ContainedIn,
}

/// Which of the two tracked snapshots contained a lease when it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ContainedIn {
    Last,
    LastAndDump,
}

impl Snapshots {
    /// The server has loaded a dump with these leases.
    pub(super) fn loaded(&mut self, snapshot: Snapshot) {
        self.dump.snapshot = snapshot;
        self.last.snapshot = snapshot;
    }

    /// The last snapshot. It contains each running lease of the dump, too.
    pub(super) fn last(&self) -> Snapshot {
        self.last.snapshot
    }

    /// Another snapshot begins. `outcome` says what has become of the previous one.
    pub(super) fn begin(&mut self, snapshot: Snapshot, outcome: LastSnapshot) {
        if outcome != LastSnapshot::NotSaved {
            self.dump.snapshot = self.last.snapshot;
        }
        self.last.snapshot = snapshot;
    }

    /// Notes that the snapshot that has just begun contains none of the leases that have ended. `outcome` is that of the
    /// previous snapshot, as in [`begin`](Self::begin).
    pub(super) fn exclude_ended(&mut self, outcome: LastSnapshot) {
        match outcome {
            LastSnapshot::Saved => self.dump.set_number(self.last.number),
            LastSnapshot::Unknown => self.dump.highest_number = self.last.number,
            LastSnapshot::NotSaved => {}
        }

        self.last.number = self.last.number.next();
    }

    /// The dump is replaced by one that contains none of the leases that have ended.
    pub(super) fn replace_dump(&mut self) {
        self.last.number = self.last.number.next();
        self.dump.set_number(self.last.number);
    }

    /// Which snapshots contain a lease that ends now; `None` if neither does.
    pub(super) fn containing(&self, lease: &Lease) -> Option<Dumped> {
        if !self.last.snapshot.may_contain(lease) {
            return None;
        }

        let is_in_dump = self.dump.snapshot.may_contain(lease);
        let contained_in = if is_in_dump { ContainedIn::LastAndDump } else { ContainedIn::Last };

        Some(Dumped { ended_after: self.last.number, contained_in })
    }

    /// Whether the dump or the last snapshot may still contain a lease that has ended.
    pub(super) fn may_contain(&self, ended: Dumped) -> bool {
        self.dump.may_contain(ended) || self.last.number == ended.ended_after
    }
}

impl Number {
    fn next(self) -> Self {
        let Self(number) = self;
        Self(number.saturating_add(1))
    }
}

impl Dump {
    fn set_number(&mut self, number: Number) {
        self.lowest_number = number;
        self.highest_number = number;
    }

    fn may_contain(&self, Dumped { ended_after, contained_in }: Dumped) -> bool {
        match contained_in {
            // The dump contains the lease only if that one snapshot has been saved since.
            ContainedIn::Last => (self.lowest_number..=self.highest_number).contains(&ended_after),
            // The dump contains the lease until a snapshot is saved that has begun after the lease's end.
            ContainedIn::LastAndDump => self.lowest_number <= ended_after,
        }
    }
}

impl Dumped {
    /// For the entries of the previous process, whose dump this one has loaded.
    pub(super) const BEFORE_START: Self =
        Self { ended_after: Number(0), contained_in: ContainedIn::LastAndDump };

    /// Adds the dump to these snapshots, for an entry that also stands for an earlier lease.
    pub(super) fn with_earlier(self) -> Self {
        Self { contained_in: ContainedIn::LastAndDump, ..self }
    }
}
