//! Tells the lease file whether a replica could replace this server while it is down. Its next start depends on that.

use crate::server::{cluster, lease_file};
use crate::state::State;
use redislock_core::Coverage;

/// Writes the number of replicas to the file's header, and decides whether the file keeps short leases.
pub(super) fn note_group(state: &mut State) {
    // Only with voters does the next start count as probably replaced. Without them, it must not recover short leases, since
    // it would renew them beside a replica that was promoted by hand.
    let has_voters = cluster::is_enabled() || state.failover.contact.is_watched();
    let replicas = state.failover.contact.replicas();

    lease_file::with(|leases| {
        leases.header.set_replicas(if has_voters { replicas } else { 0 });
        leases.keep_short_leases(state.quorum.is_primary() && (replicas == 0 || has_voters));
    });
    state.arbiter.coverage = Coverage::default();
}
