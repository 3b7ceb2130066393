//! Decides when a primary may tell a client that it holds a lock, so that no restart or failover gives two holders.
//!
//! Each server has one [`Quorum`]. The module reports what happens to the server, and carries out what the quorum
//! answers. Read `server.rs` first, which has those events. `primary.rs` counts acknowledgements, `quarantine.rs` is
//! the quarantine, and `tests` runs all of it in a model of replicating servers.
//!
//! Without the setting `replicas`, only the quarantine applies. With it, the following rules hold. Neither Sentinel nor
//! a cluster promises to promote an up-to-date replica, so they don't depend on who promotes, repoints or restarts
//! which server.
//!
//! 1. **Majority.** A reply waits until a majority of the `replicas + 1` servers has the replication stream up to it.
//!    The count is against the setting, never against the replicas that are connected.
//! 2. **A partial resync is a vote.** It succeeds only if the replica has nothing that the primary lacks, and the
//!    replica can't resume from the previous primary afterwards. A full sync erases what the replica had, so such a
//!    replica is *unproven*.
//! 3. **An unproven replica counts** once a majority without it has acknowledged a later offset. If there is a majority
//!    only with it, grants may have been lost: the waiting replies fail, and a quarantine begins.
//! 4. **Beacon.** A primary with a majority and no unproven replica replicates that it is *complete*. A server that is
//!    promoted with such a [`Beacon`] needs only its majority. Any other new primary begins a quarantine when it has
//!    one.
//! 5. **A beacon counts only for the primary that sent it.** Another primary, a change of role and loading data void
//!    it. Otherwise a replica that comes from another group would be promoted without any of this group's grants.
//! 6. **A beacon carries the rest of the quarantine**, which a promoted replica continues.
//! 7. **A replica that starts from a file needs a full sync.** It may have acknowledged more than the file has.
//! 8. **A replica gives no other replica a full sync**, since the primary would not learn of it.
//! 9. **From five servers on, a replica that is still unproven needs a full sync from its next primary.** That primary
//!    may not know that the replica is unproven. With fewer servers, every majority has a server that knows.
//! 10. **A quarantine refuses renewals, but not reclaims.** The lease on record may have ended in the lost part of the
//!     stream. In a reclaim, the client states that it has not.
//! 11. **Only a replica with the module counts**, as `screening.rs` finds out. While another one is connected, no beacon
//!     is complete.
//! 12. **A long lease also waits for each replica that was in sync lately**, with the setting `sync-long-leases`: see
//!     `in_sync.rs`. It is longer than the quarantine, which therefore does not cover its loss.
//! 13. **Later replies about its keys wait for a long lease, and fail with it.** Otherwise undoing its grant could remove
//!     a lease that a short request has confirmed.
//!
//! With one replica, a server that is promoted with a complete beacon grants alone until a replica has caught up: the
//! previous primary can confirm nothing without it.

mod beacon;
mod in_sync;
mod primary;
mod quarantine;
mod replies;
mod rule;
mod screening;
mod server;
mod terms;
#[cfg(test)]
mod tests;

pub use beacon::Beacon;
pub use quarantine::{Cause, Loaded, Notice, Running};
pub use screening::Screening;
pub use server::Quorum;
pub use terms::{Ack, Link, LinkState, REPLICAS_MAX, Refusal, Round, Settings};
