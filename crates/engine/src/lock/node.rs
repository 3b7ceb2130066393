//! What a holder knows of its lease at one node, and when it tries to win that node back.

use std::time::Duration;

use crate::acquisition::{At, Standing};
use crate::context::{Answer, Id};
use crate::replies::quarantine_left;
use crate::time::Moment;
use crate::votes::Vote;

/// The pause after a node has not granted to the holder. It doubles with each further attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// A request should arrive after the end of a quarantine, and not just before it.
const AFTER_QUARANTINE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Default)]
pub(super) struct NodeLease {
    may_exist: bool,
    /// When the request was made that the node last granted over the present connection.
    bound: Option<Moment>,
    mode: ModeCheck,
    /// Whether the node has had the fence of the lock on record. If it renews with a lower token, it has lost an upgrade.
    had_fence: bool,
    /// When to renew early, because this node may lack the lease and be ready to grant it.
    win_back_at: Option<Moment>,
    attempts: u32,
    /// The holder's last request to win this node back.
    last_request: Option<Id>,
}

/// A writer's owner may be a reader at a node that has missed an upgrade, or the release of an earlier lock. A renewal
/// does not tell the mode, so such a node has no vote until it grants a new request.
#[derive(Clone, Copy, Default, PartialEq)]
enum ModeCheck {
    #[default]
    Certain,
    InDoubt {
        /// The request whose grant settles it.
        until_granted: Option<Id>,
    },
}

impl NodeLease {
    /// Whether a release has to go there.
    pub(super) fn may_exist(&self) -> bool {
        self.may_exist
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.mode != ModeCheck::Certain
    }

    /// Whether it is bound to the present connection. A node that has missed the last renewal does not count: it would
    /// end the lease too early.
    pub(super) fn is_bound(&self, last_renewal: Moment) -> bool {
        self.bound >= Some(last_renewal) && !self.is_in_doubt()
    }

    pub(super) fn unbind(&mut self) {
        self.bound = None;
    }

    /// An acquisition has won. `may_be_reader`: it is a writer's, whose owner may have had a shared lease before.
    pub(super) fn acquired(&mut self, standing: &Standing, has_fence: bool, may_be_reader: bool) {
        self.may_exist |= standing.at != At::Nothing;
        self.had_fence = has_fence;

        if standing.at == At::Held {
            self.mode = ModeCheck::Certain;
        } else if may_be_reader {
            self.mode = ModeCheck::InDoubt { until_granted: standing.awaited };
        }
    }

    /// The node has granted a request or a renewal. `binds`: that had `SESSION`.
    pub(super) fn granted(&mut self, answer: &Answer, binds: bool, is_holder: bool) {
        self.may_exist |= is_holder;
        self.win_back_at = None;
        self.attempts = 0;

        // A renewal without SESSION keeps a binding, but makes none.
        if binds || is_holder && self.bound.is_some() {
            self.bound = self.bound.max(Some(answer.asked));
        }
        if self.mode == (ModeCheck::InDoubt { until_granted: Some(answer.serial) }) {
            self.mode = ModeCheck::Certain;
        }
    }

    /// Whether a renewal with this token counts for a lock with this fence.
    pub(super) fn check_renewal(&mut self, token: u64, fence: u64) -> bool {
        if token < fence && self.had_fence {
            self.mode = ModeCheck::InDoubt { until_granted: None };
        }
        !self.is_in_doubt()
    }

    /// The node has not granted a request. In a rolling restart the next node stops right after this one's quarantine,
    /// so the holder can't wait for its next renewal.
    pub(super) fn not_granted(&mut self, vote: &Vote, now: Moment) {
        // An earlier lock of this owner is left there. Probes can't tell it from the new one, so the release ends both.
        self.may_exist |= matches!(vote, Vote::Held(_));

        let pause = match quarantine_left(vote) {
            Some(left) => {
                self.attempts = 0;
                left.saturating_add(AFTER_QUARANTINE)
            }
            None => FIRST_PAUSE * 2_u32.saturating_pow(self.attempts),
        };
        self.win_back_at = Some(now.after(pause));
    }

    /// The node has a new connection, and may have restarted.
    pub(super) fn check_at(&mut self, moment: Moment) {
        self.win_back_at = Some(moment);
    }

    pub(super) fn win_back_at(&self) -> Moment {
        self.win_back_at.unwrap_or(Moment::NEVER)
    }

    pub(super) fn renewal_begins(&mut self, now: Moment) {
        self.win_back_at.take_if(|at| *at <= now);
    }

    /// The holder has asked for the lock again. `serial` is that of the request for its innermost hold.
    pub(super) fn requested_again(&mut self, serial: Option<Id>) {
        self.may_exist = true;
        self.bound = None;
        self.had_fence = false;
        self.attempts = self.attempts.saturating_add(1);
        self.await_grant(serial);
    }

    /// Whether this answers the holder's last request to win the node back.
    pub(super) fn is_last_request(&self, serial: Id) -> bool {
        self.last_request == Some(serial)
    }

    /// From now on, the grant of this request wins the node back.
    pub(super) fn await_grant(&mut self, serial: Option<Id>) {
        self.last_request = serial;

        if self.is_in_doubt() {
            self.mode = ModeCheck::InDoubt { until_granted: serial };
        }
    }
}
