//! What is seen of the servers at one moment. Drawing and text are made of this alone.

use std::time::Duration;

use super::log::Entry;
use super::stats::{Histogram, Stats};
use crate::ask::{Answer, Peers, Queue};
use crate::client::{HolderInfo, PerNode};
use crate::lock::Lock;

/// All servers, in their order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct View {
    pub(crate) nodes: Vec<Node>,
    /// The lock that is looked at more closely.
    pub(crate) open: Option<OpenLock>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    /// Its address.
    pub(crate) name: String,
    /// What it answered, or why it did not.
    pub(crate) seen: Result<Seen, String>,
}

/// One server. What it refuses says so for itself, and the rest is there.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Seen {
    pub(crate) stats: Answer<Stats>,
    /// Of [`RATES`](super::stats::RATES), since the look before.
    pub(crate) rates: [Option<f64>; 5],
    pub(crate) waits: Histogram,
    pub(crate) holds: Histogram,
    /// The time that both are of; `None` since the module was loaded.
    pub(crate) period: Option<Duration>,
    pub(crate) queues: Answer<Vec<Queue>>,
    /// Those that have held longest, of all that were found so far.
    pub(crate) holders: Answer<Vec<Held>>,
    /// How many locks were found so far; `None` when all keys have been looked at.
    pub(crate) found: Option<usize>,
    pub(crate) log: Answer<Vec<Entry>>,
    pub(crate) peers: Answer<Peers>,
}

/// A lock in the hands of one holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) db: i64,
    pub(crate) key: Vec<u8>,
    pub(crate) holder: HolderInfo,
}

/// Which lock: the database and the key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) db: i64,
    pub(crate) key: Vec<u8>,
}

/// One lock, at every node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OpenLock {
    pub(crate) name: Name,
    pub(crate) nodes: Vec<PerNode<Lock>>,
}
