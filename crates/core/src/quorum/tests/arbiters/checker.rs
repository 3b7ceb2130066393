//! Checks what the clients believe: their valid leases must fit together, and their tokens must rise.

use super::client::Client;
use crate::fence::Fence;
use crate::lock::Mode;
use crate::quorum::tests::group::TrueTime;
use std::vec::Vec;

/// A grant that its client has relied on.
struct SeenGrant {
    client: usize,
    mode: Mode,
    token: Fence,
}

#[derive(Default)]
pub(super) struct Checker {
    grants: Vec<SeenGrant>,
    /// The grants of owners up to this true time may have been lost, together with the token counter.
    counter_lost_at: Option<TrueTime>,
    /// Whether valid leases have excluded each other, or have exceeded the limit of a semaphore.
    pub(super) has_two_holders: bool,
    /// Whether a grant had no higher token than an earlier one that excludes it.
    pub(super) has_token_fallen: bool,
    /// How often several leases were valid together.
    pub(super) shared_moments: usize,
}

impl Checker {
    /// Call this whenever a client has begun to rely on more than before.
    pub(super) fn check_leases(&mut self, clients: &[Client], now: TrueTime) {
        let limits = clients.iter().filter(|client| client.holds(now)).map(|client| client.mode.limit());
        let permits = limits.clone().map(|limit| u64::from(limit.permits())).sum();

        self.has_two_holders |= limits.clone().any(|limit| !limit.allows(permits));
        self.shared_moments += usize::from(limits.count() > 1);
    }

    /// Call this when a client has got a valid lease with a new token.
    pub(super) fn check_token(&mut self, client: &Client, token: Fence) {
        let contradicts = |earlier: &SeenGrant| {
            let excludes = earlier.mode == Mode::Exclusive || client.mode == Mode::Exclusive;
            earlier.client != client.index && excludes && earlier.token >= token
        };
        self.has_token_fallen |= self.grants.iter().any(contradicts);

        if self.counter_lost_at.is_none_or(|lost_at| lost_at < client.owner_since) {
            self.grants.push(SeenGrant { client: client.index, mode: client.mode, token });
        }
    }

    /// A primary may have lost the token counter, and has no wall clock to make up for that.
    pub(super) fn forget_tokens(&mut self, now: TrueTime) {
        self.grants.clear();
        self.counter_lost_at = Some(now);
    }
}
