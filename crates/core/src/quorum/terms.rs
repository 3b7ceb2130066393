//! What a [`Quorum`](super::Quorum) is told, and what it answers.

use alloc::vec::Vec;

/// The most replicas that the setting allows.
pub const REPLICAS_MAX: u8 = 6;

/// The settings that all servers of a group must share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How many replicas the primary has.
    pub replicas: u8,
    /// The longest lease, in milliseconds.
    pub max_ttl: u64,
    /// How long a quarantine lasts, in milliseconds.
    pub quarantine_time: u64,
}

impl Settings {
    /// How many replicas make a majority with their primary.
    pub fn needed(self) -> usize {
        usize::from(self.replicas.div_ceil(2))
    }
}

/// A replica's connection, as its primary sees it.
#[derive(Clone, Copy, Debug)]
pub struct Link<'a> {
    /// The replica's address. Connections with the same address count as one replica.
    pub address: &'a [u8],
    /// What the connection does.
    pub state: LinkState,
}

/// What a replica's connection does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// It is in a full sync.
    Syncing,
    /// It gets the replication stream, and has acknowledged lately.
    Online,
    /// It gets the stream, but has not acknowledged for seconds.
    Silent,
    /// It gets the stream, but has not shown that it runs the module.
    Unverified,
}

/// How much of the replication stream a replica has acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Ack<'a> {
    /// The replica's address.
    pub address: &'a [u8],
    /// The offset; 0 if it has acknowledged nothing on this connection.
    pub offset: u64,
}

/// Why a server grants and renews nothing now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Too few replicas are connected, or they do not acknowledge.
    NoMajority,
    /// More replicas are connected than the setting says. Two primaries could each count a majority.
    TooManyReplicas,
    /// Confirmed leases may have been lost. The quarantine ends in this many milliseconds.
    Quarantine(u64),
}

/// What became of the waiting replies in one [round](super::Quorum::round).
#[derive(Debug)]
pub struct Round<T> {
    /// These may be sent, in this order.
    pub confirmed: Vec<T>,
    /// These must be replaced by an error. They are all that were left, oldest first: a later reply may report what an
    /// earlier request did, so it must fail with it.
    pub failed: Vec<T>,
    /// Whether the replicas should be asked to acknowledge.
    pub must_ask: bool,
}
