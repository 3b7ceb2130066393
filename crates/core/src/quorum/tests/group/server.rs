//! The state of one server of the model.

use super::clock::{Clock, TrueTime};
use super::stream::{Entry, Stream};
use crate::quorum::{Ack, Link, LinkState, Quorum};
use crate::record::Timing;
use crate::time::Moment;
use core::fmt::Debug;
use core::hash::Hash;
use std::vec::Vec;

/// A server's address is one byte: its index.
static ADDRESSES: [u8; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

/// The locks of one server. Each search has its own kind. The default is an empty server.
pub(crate) trait Store: Default {
    /// A write in the replication stream.
    type Record: Clone + Debug + Eq + Hash;
    /// The data in a dump or a full sync.
    type Snapshot: Clone + Debug + Default + Eq + Hash;
    /// A reply that waits for the replicas.
    type Reply: Clone + Debug + Eq + Hash;

    fn snapshot(&self, timing: Timing) -> Self::Snapshot;

    /// Replaces the data.
    fn load(&mut self, snapshot: &Self::Snapshot, timing: Timing);

    /// Applies a write of the primary.
    fn apply(&mut self, record: &Self::Record, timing: Timing);

    /// The server has become a replica, and all replies that waited have failed.
    fn step_down(&mut self, now: Moment);
}

/// An RDB file: the data, and the stream that has led to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Dump<R, D> {
    pub(crate) stream: Stream<R>,
    pub(super) data: D,
}

impl<R, D: Default> Default for Dump<R, D> {
    fn default() -> Self {
        Self { stream: Stream::default(), data: D::default() }
    }
}

/// A replica's connection, at its primary's end.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Connection<R, D> {
    pub(super) replica: usize,
    /// What a full sync will load.
    pub(super) full_sync: Option<Dump<R, D>>,
    pub(super) acknowledged: usize,
    /// Whether the primary takes the replica for one with the module (rule 11).
    pub(super) is_verified: bool,
}

impl<R, D> Connection<R, D> {
    pub(super) fn link(&self) -> Link<'static> {
        let state = match self.full_sync {
            Some(_) => LinkState::Syncing,
            None if self.is_verified => LinkState::Online,
            None => LinkState::Unverified,
        };

        Link { address: self.address(), state }
    }

    pub(super) fn ack(&self) -> Option<Ack<'static>> {
        self.is_verified.then(|| Ack { address: self.address(), offset: self.acknowledged as u64 })
    }

    fn address(&self) -> &'static [u8] {
        &ADDRESSES[self.replica..=self.replica]
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Server<S: Store> {
    pub(crate) clock: Clock,
    /// Without the module, a server has no locks and follows no rule. Its `quorum` and `store` are not used.
    pub(crate) has_module: bool,
    pub(crate) quorum: Quorum<S::Reply>,
    pub(crate) store: S,
    pub(crate) stream: Stream<S::Record>,
    pub(crate) dump: Dump<S::Record, S::Snapshot>,
    pub(crate) primary: Option<usize>,
    /// Whether this replica's link to its primary is up.
    pub(super) is_connected: bool,
    /// CLIENT PAUSE: the server writes nothing, not even a beacon.
    pub(super) is_paused: bool,
    /// The process of this primary stands still. Its sockets still deliver and receive.
    pub(super) is_frozen: bool,
    pub(crate) connections: Vec<Connection<S::Record, S::Snapshot>>,
}

impl<S: Store> Server<S> {
    /// Whether this is a primary that runs the module's commands now.
    pub(crate) fn is_serving(&self) -> bool {
        self.has_module && self.primary.is_none() && !self.is_paused && !self.is_frozen
    }

    /// Adds a write of this primary to its stream.
    pub(crate) fn replicate(&mut self, record: S::Record) {
        self.stream.entries.push(Entry::Record(record));
    }

    /// What a dump would have at this true time.
    pub(super) fn make_dump(&self, time: TrueTime) -> Dump<S::Record, S::Snapshot> {
        Dump { stream: self.stream.clone(), data: self.store.snapshot(self.clock.transfer_timing(time)) }
    }

    /// This replica replaces its data in a full sync. The dump also becomes its file.
    pub(super) fn load_full_sync(&mut self, mut dump: Dump<S::Record, S::Snapshot>, time: TrueTime) {
        dump.stream.previous = None;

        self.quorum.loading();
        self.store.load(&dump.data, self.clock.transfer_timing(time));
        self.stream = dump.stream.clone();
        self.dump = dump;
    }

    /// This replica gets the next entry of its primary's stream.
    pub(super) fn receive(&mut self, entry: Entry<S::Record>, time: TrueTime) {
        match &entry {
            _ if !self.has_module => {}
            Entry::Record(record) => self.store.apply(record, self.clock.transfer_timing(time)),
            Entry::Beacon(beacon) => self.quorum.hear(*beacon, self.clock.monotonic(time)),
        }

        self.stream.entries.push(entry);
    }
}
