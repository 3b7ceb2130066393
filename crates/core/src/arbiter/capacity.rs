//! The setting `max-waiters`: which requests still fit.
//!
//! Positions in queues and unacknowledged outcomes both take memory, so both count. But a reader that never acknowledges
//! must not use up the room of everybody else. So the outcomes of other mailboxes don't count against a wait, unless its
//! own reader is behind, too. That allows more than the limit in total. No mailbox gets a new wait beyond twice the limit.

use super::state::Arbiter;
use crate::request::{Fault, FullOf, MailboxId, WaiterId};

impl Arbiter {
    /// Checks that a new wait for so many keys fits. `mailbox` is `None` if it blocks its connection.
    pub(super) fn check_room_for_wait(&self, keys: usize, mailbox: Option<MailboxId>) -> Result<(), Fault> {
        let positions = self.queues.positions() + keys;
        if positions > self.max_waiters {
            return Err(Fault::QueueFull(FullOf::Waiters));
        }

        mailbox.map_or(Ok(()), |mailbox| self.check_outcomes(mailbox, positions))
    }

    /// Checks that one more outcome fits into a mailbox. Waiters don't count, since this is for a lock that may be free.
    pub(super) fn check_room_for_outcome(&self, mailbox: MailboxId) -> Result<(), Fault> {
        self.check_outcomes(mailbox, 1)
    }

    /// Checks that a request may take over the position of this waiter. It needs no new position, but a waiter with a
    /// mailbox leaves the outcome `REPLACED` there. A takeover is also the way to cancel an upgrade, so it always fits
    /// if that mailbox has acknowledged all its outcomes.
    pub(super) fn check_room_for_takeover(&self, old: WaiterId) -> Result<(), Fault> {
        match self.mailboxes.mailbox_of(old).filter(|mailbox| self.mailboxes.usage(*mailbox).outcomes > 0) {
            Some(mailbox) => self.check_room_for_outcome(mailbox),
            None => Ok(()),
        }
    }

    /// Checks that the unacknowledged outcomes leave room for `needed` positions or outcomes.
    fn check_outcomes(&self, mailbox: MailboxId, needed: usize) -> Result<(), Fault> {
        let own = self.mailboxes.usage(mailbox);
        if own.outcomes + needed > self.max_waiters {
            return Err(Fault::QueueFull(FullOf::OwnOutcomes(own.outcomes)));
        }

        let all = self.mailboxes.outcomes();
        let limit = if own.is_behind { self.max_waiters } else { self.max_waiters.saturating_mul(2) };
        if all + needed > limit {
            return Err(Fault::QueueFull(FullOf::Outcomes(all)));
        }

        Ok(())
    }
}
