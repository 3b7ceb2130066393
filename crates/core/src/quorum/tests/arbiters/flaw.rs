//! Seeded bugs. With each, some history must have two holders. That shows that the search can fail, and that the rule
//! is needed.

use crate::quorum::rule::Rule;

/// One way in which the servers depart from the protocol, or the clients from the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The quorum of each server ignores this rule.
    Without(Rule),
    /// No rule 10: a server in quarantine admits plain renewals.
    RenewsInQuarantine,
    /// No rule 11: the acknowledgements of a replica without the module count.
    CountsReplicaWithoutModule,
    /// `HELD` replicates nothing, so earlier acknowledgements confirm it.
    HeldWritesNothing,
    /// A client relies on a lease for its whole TTL.
    NoDriftAllowance,
    /// For a grant from a mailbox, a client allows 1 % of the time that is left, and not of the TTL.
    DriftAllowanceOfTimeLeft,
    /// A client whose owner has been used before counts `HELD` from the first attempt of this acquisition.
    TakesHeldForNewLease,
    /// A client reclaims a lease after it has sent its release.
    ReclaimsAfterRelease,
    /// A client relies on a reclaim whose reply arrives after its old deadline.
    ReliesOnLateReclaim,
}
