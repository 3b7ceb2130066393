//! What a [`Quorum`](super::Quorum) is told, and what it answers.

use crate::time::Span;
use alloc::vec::Vec;

/// The most replicas that the setting allows.
pub const REPLICAS_MAX: u8 = 6;

/// The settings that all servers of a group must share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How many replicas the primary has.
    pub replicas: u8,
    /// The longest lease.
    pub max_ttl: Span,
    /// How long a quarantine lasts.
    pub quarantine_time: Span,
}

impl Settings {
    /// How many replicas make a majority with their primary.
    pub fn needed(self) -> usize {
        usize::from(self.replicas.div_ceil(2))
    }
}

/// The setting `quarantine`. With the setting `replicas`, it has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QuarantineMode {
    /// A server grants at once, whatever it may have lost.
    No,
    /// A quarantine follows only the events that may have lost a lease.
    Auto,
    /// A quarantine follows each start, too, because the server's files may be gone.
    Yes,
}

/// How a server keeps a restart or a failover from giving two holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// Not at all: `quarantine no`.
    None,
    /// By `quarantine auto`. Until it has had a quarantine, it adds nothing to its replication stream.
    Automatic,
    /// By `quarantine yes`, or as if it had that setting, because its previous primary had the setting `replicas`.
    Strict,
    /// By the setting `replicas`.
    Majority,
}

/// The slots of a primary in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Slots {
    /// No slot is migrating. This is a checksum of their numbers.
    Settled(u32),
    /// A slot is migrating key by key, to this node or away from it.
    HalfMoved,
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
    /// The replica is in a full sync.
    Syncing,
    /// The replica gets the replication stream, and has acknowledged lately.
    Online,
    /// The replica gets the stream, but has not acknowledged for seconds.
    Silent,
    /// The replica gets the stream, but has not shown that it runs the module.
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

/// Whether the replica with this address has acknowledged this offset.
pub(super) fn has_acknowledged(acks: &[Ack<'_>], address: &[u8], offset: u64) -> bool {
    acks.iter().any(|ack| ack.address == address && ack.offset >= offset)
}

/// Why a server refuses to grant or renew now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Too few replicas are connected, or they do not acknowledge.
    NoMajority,
    /// More replicas are connected than the setting says. Two primaries could each count a majority.
    TooManyReplicas,
    /// Confirmed leases may have been lost. The quarantine ends after this time.
    Quarantine(Span),
    /// A replica that was in sync is missing. This blocks only long leases.
    ReplicaMissing,
}

/// What became of the waiting replies in one [round](super::Quorum::round).
#[derive(Debug)]
pub struct Round<T> {
    /// The replies that may be sent, in this order.
    pub confirmed: Vec<T>,
    /// The replies that must be replaced by an error. Replies about one key are in their order.
    pub failed: Vec<T>,
    /// Why the replies in `failed` have failed, if there are any.
    pub refusal: Refusal,
    /// Whether the replicas should be asked to acknowledge.
    pub must_ask: bool,
}
