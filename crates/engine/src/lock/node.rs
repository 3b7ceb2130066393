//! What a holder knows about its lease at one node.
//!
//! A lock needs only a majority, so any one node may lack the lease, or have an outdated one. The holder then
//! [reacquires](super::reacquiring) the lock there. This file tracks six facts:
//!
//! | fact | from | until | consequence |
//! |---|---|---|---|
//! | a lease may exist | a request that may be granted | the lock's end | the node gets the release |
//! | its mode may be wrong | a missed upgrade or release | a new request is granted | its renewals don't count |
//! | it has the lock's token | an acquisition records it there | reacquiring, or a later hold without it | a lower token casts doubt on its mode |
//! | it is bound to the connection | a grant with `SESSION` | a disconnect | it counts for the session |
//! | an early renewal is due | a failed request, or a reconnect | any grant | that renewal starts the reacquiring |
//! | a renewal may arrive late | it gets no reply | the lock has a new owner | no grant counts for more than its TTL |

use std::time::Duration;

use crate::acquisition::standing::{At, Standing};
use crate::cause::Cause;
use crate::question::{Answer, Id};
use crate::time::Moment;
use crate::votes::Vote;

/// The backoff after a node has not granted. It doubles with each attempt, so that a lasting refusal costs little.
const FIRST_BACKOFF: Duration = Duration::from_millis(250);

/// Added to the remaining time of a quarantine, so that the next request does not arrive just before its end.
const QUARANTINE_MARGIN: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Default)]
pub(super) struct NodeLease {
    may_exist: bool,
    mode: ModeCheck,
    /// Whether the node has recorded the lock's fencing token.
    has_token: bool,
    /// If the lease is bound to the current connection: when we last sent a request that the node has granted.
    binding_confirmed_at: Option<Moment>,
    /// The shortest TTL among the renewals without `GT` that got no reply.
    unanswered_ttl: Option<Duration>,

    /// When to renew ahead of schedule. The renewal shows whether the node lacks the lease, and then we reacquire it.
    early_renewal_at: Option<Moment>,
    reacquire_attempts: u32,
    /// The serial of the latest request to reacquire the lock.
    reacquire_serial: Option<Id>,
}

/// Whether the node's lease is known to have the lock's mode.
///
/// An exclusive holder may still have a shared lease at a node that has missed an upgrade, or the release of an earlier
/// lock. That node would renew the lease, but also admit other readers. So its renewals must not count.
#[derive(Clone, Copy, Default, PartialEq)]
enum ModeCheck {
    #[default]
    Verified,
    /// The mode may be wrong. A grant of the request with this serial will verify it.
    AwaitsGrant(Id),
    /// The mode may be wrong, and no request is pending.
    NeedsReacquiring,
}

/// The lease and its mode.
impl NodeLease {
    /// Returns whether the node may have a lease, so that it needs a release.
    pub(super) fn may_exist(&self) -> bool {
        self.may_exist
    }

    pub(super) fn may_have_wrong_mode(&self) -> bool {
        self.mode != ModeCheck::Verified
    }

    /// Records this node's part in a successful acquisition. `may_be_shared` means that the lock is now exclusive, but
    /// that its owner may have had a shared lease before.
    pub(super) fn record_acquisition(&mut self, standing: &Standing, has_token: bool, may_be_shared: bool) {
        self.may_exist |= standing.at != At::Nothing;
        self.has_token = has_token;

        if standing.at == At::Held {
            self.mode = ModeCheck::Verified;
        } else if may_be_shared {
            self.mode = standing.awaited.map_or(ModeCheck::NeedsReacquiring, ModeCheck::AwaitsGrant);
        }
    }

    /// Records that the node has granted a request or a renewal. That ends the reacquiring, and may verify the mode.
    pub(super) fn record_grant(&mut self, answer: &Answer) {
        self.early_renewal_at = None;
        self.reacquire_attempts = 0;

        if self.mode == ModeCheck::AwaitsGrant(answer.serial) {
            self.mode = ModeCheck::Verified;
        }
    }

    /// Records what a grant means in addition while the lock is held: the lease exists, and keeps its binding. Before
    /// that, the acquisition may still release the grant, so only `record_acquisition` knows what is left.
    pub(super) fn record_grant_while_held(&mut self, answer: &Answer) {
        self.may_exist = true;

        if self.binding_confirmed_at.is_some() {
            self.bind(answer.asked);
        }
    }

    /// Distrusts the node if it has renewed with a lower token than it once had, because it has lost an upgrade then.
    pub(super) fn distrust_if_token_fell(&mut self, token: u64, lock_token: u64) {
        if self.has_token && token < lock_token {
            self.mode = ModeCheck::NeedsReacquiring;
        }
    }
}

/// Late renewals: one that got no reply may arrive at any time, and set the lease to its own TTL.
impl NodeLease {
    /// Returns how long a lease of `ttl` is sure to last at this node.
    pub(super) fn reliable_ttl(&self, ttl: Duration) -> Duration {
        self.unanswered_ttl.map_or(ttl, |unanswered| unanswered.min(ttl))
    }

    pub(super) fn record_unanswered_renewal(&mut self, ttl: Duration) {
        self.unanswered_ttl = Some(self.reliable_ttl(ttl));
    }

    pub(super) fn forget_unanswered_renewals(&mut self) {
        self.unanswered_ttl = None;
    }
}

/// Sessions: the option `SESSION` binds a lease to its connection.
impl NodeLease {
    /// Returns whether the lease is bound to the current connection. A node that has missed the last renewal does not
    /// count, because its lease would expire too early.
    pub(super) fn is_bound(&self, last_renewal: Moment) -> bool {
        self.binding_confirmed_at.is_some_and(|at| at >= last_renewal) && !self.may_have_wrong_mode()
    }

    pub(super) fn bind(&mut self, requested_at: Moment) {
        self.binding_confirmed_at = self.binding_confirmed_at.max(Some(requested_at));
    }

    pub(super) fn unbind(&mut self) {
        self.binding_confirmed_at = None;
    }
}

/// Reacquiring.
impl NodeLease {
    /// Schedules the next attempt after the node has not granted. The regular renewal could be too late: in a rolling
    /// restart, the next node stops right after this one's quarantine.
    pub(super) fn record_failed_request(&mut self, vote: &Vote, now: Moment) {
        // An older lease of this owner is left there. Other clients can't tell that it is stale, so we must release it.
        self.may_exist |= matches!(vote, Vote::Held(_));

        let delay = match vote.cause() {
            Some(Cause::Quarantine { remaining: Some(remaining) }) => {
                self.reacquire_attempts = 0;
                remaining.saturating_add(QUARANTINE_MARGIN)
            }
            _ => FIRST_BACKOFF * 2_u32.saturating_pow(self.reacquire_attempts),
        };
        self.schedule_early_renewal(now.after(delay));
    }

    pub(super) fn schedule_early_renewal(&mut self, at: Moment) {
        self.early_renewal_at = Some(at);
    }

    pub(super) fn early_renewal_at(&self) -> Moment {
        self.early_renewal_at.unwrap_or(Moment::NEVER)
    }

    pub(super) fn clear_due_renewal(&mut self, now: Moment) {
        self.early_renewal_at.take_if(|at| *at <= now);
    }

    /// Records that the holder has requested the lock again. `serial` is that of the request for its innermost hold.
    pub(super) fn begin_reacquiring(&mut self, serial: Id) {
        self.may_exist = true;
        // The node may refuse our token, so a lower one no longer proves that it has lost anything.
        self.has_token = false;
        self.unbind();

        self.reacquire_attempts = self.reacquire_attempts.saturating_add(1);
        self.await_grant(serial);
    }

    /// Makes this the request whose grant reacquires the lock, and verifies its mode.
    pub(super) fn await_grant(&mut self, serial: Id) {
        self.reacquire_serial = Some(serial);

        if self.may_have_wrong_mode() {
            self.mode = ModeCheck::AwaitsGrant(serial);
        }
    }

    pub(super) fn is_reacquiring_with(&self, serial: Id) -> bool {
        self.reacquire_serial == Some(serial)
    }
}
