//! A client with one owner. It sends whatever the manual allows, and relies on as much as the manual promises.

use super::flaw::Flaw;
use super::messages::{Command, Reply, ReplyKind, Request};
use crate::fence::Fence;
use crate::lock::{Limit, Mode};
use crate::quorum::tests::group::{Clock, TrueTime};
use crate::time::Span;
use crate::time::shorthand::ms;

/// What a client asks for, and its clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Profile {
    pub(super) clock: Clock,
    pub(super) ttl: Span,
    pub(super) mode: Mode,
}

#[derive(Debug)]
pub(super) struct Client {
    pub(super) index: usize,
    clock: Clock,
    ttl: Span,
    flaw: Option<Flaw>,
    /// The mode that it asks for, or believes that it has.
    pub(super) mode: Mode,
    /// Whether it has sent an upgrade or a downgrade.
    has_changed_mode: bool,
    /// When it began to use its owner.
    pub(super) owner_since: TrueTime,
    /// When its current acquisition began.
    acquiring_since: TrueTime,
    /// The token of the current acquisition, once a reply has told it.
    pub(super) token: Option<Fence>,
    valid_until: TrueTime,
    has_released: bool,
    /// How many releases and downgrades it has sent.
    generation: u32,
}

impl Client {
    pub(super) fn new(index: usize, profile: Profile, flaw: Option<Flaw>, now: TrueTime) -> Self {
        Self {
            index,
            clock: profile.clock,
            ttl: profile.ttl,
            flaw,
            mode: profile.mode,
            has_changed_mode: false,
            owner_since: now,
            acquiring_since: now,
            token: None,
            valid_until: TrueTime::ZERO,
            has_released: false,
            generation: 0,
        }
    }

    /// Whether it has a valid lease.
    pub(super) fn holds(&self, now: TrueTime) -> bool {
        !self.has_released && now < self.valid_until
    }

    /// Makes a request; `None` if the manual forbids it now. `is_quiet` says that none of its requests is still on its way.
    pub(super) fn request(&mut self, command: Command, now: TrueTime, is_quiet: bool) -> Option<Request> {
        if !self.may_send(command, now, is_quiet) {
            return None;
        }

        self.note_sending(command, now);

        Some(Request {
            command,
            client: self.index,
            mode: if command == Command::Upgrade { Mode::Exclusive } else { self.mode },
            ttl: self.ttl,
            token: self.token,
            generation: self.generation,
            sent: now,
            loses_reply: false,
        })
    }

    fn may_send(&self, command: Command, now: TrueTime, is_quiet: bool) -> bool {
        if self.has_released {
            return self.may_send_after_release(command, now) && is_quiet;
        }

        match command {
            Command::Acquire | Command::Wait | Command::Read => self.token.is_none(),
            // A plain renewal states nothing, so it may be late.
            Command::Renew => self.token.is_some(),
            Command::Reclaim => self.holds(now),
            // After a downgrade, a delayed copy of it could end the upgrade.
            Command::Upgrade => self.holds(now) && self.mode != Mode::Exclusive && !self.has_changed_mode,
            Command::Downgrade => self.holds(now) && self.mode == Mode::Exclusive,
            Command::Release => true,
        }
    }

    /// An owner may be used again when its release can't arrive late any more, and only in the same mode: `HELD` does
    /// not tell the mode of the lease.
    fn may_send_after_release(&self, command: Command, now: TrueTime) -> bool {
        match command {
            Command::Acquire | Command::Wait => !self.has_changed_mode,
            Command::Reclaim => self.flaw == Some(Flaw::ReclaimsAfterRelease) && now < self.valid_until,
            _ => false,
        }
    }

    fn note_sending(&mut self, command: Command, now: TrueTime) {
        match command {
            Command::Acquire | Command::Wait if self.has_released => {
                self.has_released = false;
                self.acquiring_since = now;
                self.token = None;
                self.valid_until = TrueTime::ZERO;
            }
            Command::Upgrade => self.has_changed_mode = true,
            Command::Downgrade => {
                self.mode = Mode::Shared(Limit::NONE);
                self.has_changed_mode = true;
                self.generation += 1;
            }
            Command::Release => {
                self.has_released = true;
                self.generation += 1;
            }
            Command::Acquire | Command::Wait | Command::Read | Command::Renew | Command::Reclaim => {}
        }
    }

    /// Handles a reply. Returns whether the client has believed it.
    pub(super) fn receive(&mut self, reply: &Reply, now: TrueTime) -> bool {
        if !self.believes(reply, now) {
            return false;
        }

        self.valid_until = self.valid_until.max(self.end_of_validity(reply));
        self.token = Some(reply.token);
        self.has_released = false;

        if reply.request.command == Command::Upgrade {
            self.mode = Mode::Exclusive;
        }

        true
    }

    fn believes(&self, reply: &Reply, now: TrueTime) -> bool {
        let has_own_token = self.token == Some(reply.token);
        let is_in_time = now < self.valid_until || self.flaw == Some(Flaw::ReliesOnLateReclaim);

        let is_expected = match reply.request.command {
            Command::Acquire | Command::Wait | Command::Read => self.token.is_none(),
            Command::Renew => has_own_token,
            Command::Reclaim => has_own_token && is_in_time,
            Command::Upgrade => true,
            Command::Downgrade | Command::Release => false,
        };

        is_expected && reply.request.generation == self.generation
    }

    /// Until when a reply lets the client rely on its lease.
    fn end_of_validity(&self, reply: &Reply) -> TrueTime {
        let start = match reply.kind {
            ReplyKind::Held if self.flaw == Some(Flaw::TakesHeldForNewLease) => self.acquiring_since,
            // The lease can be as old as the owner. For a new owner, that is the first attempt.
            ReplyKind::Held => self.owner_since,
            _ => reply.request.sent,
        };
        let length = match reply.kind {
            ReplyKind::GrantedInMailbox { left } => left,
            _ => self.ttl,
        };
        let allowance = match self.flaw {
            Some(Flaw::NoDriftAllowance) => Span::ZERO,
            Some(Flaw::DriftAllowanceOfTimeLeft) => drift_allowance(length),
            _ => drift_allowance(self.ttl),
        };

        let end = self.clock.monotonic(start).plus(length.saturating_sub(allowance));
        self.clock.time_of(end)
    }
}

fn drift_allowance(length: Span) -> Span {
    length / 100 + ms(2)
}
