//! What mailboxes do to locks and queues: a read checks grants against their leases, and a mailbox that ends withdraws
//! its requests. None of this writes to a key, so it is allowed at any time.

use super::state::Engine;
use crate::fence::Fence;
use crate::key::Key;
use crate::lock::{Holds, Lease};
use crate::mailbox::{Letter, MailboxId, Mailboxes, Read, RequestId};
use crate::request::{Decision, Fault, Grant, User, Verdict};
use crate::session::Client;
use crate::time::Millis;
use alloc::vec::Vec;

/// The reply to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The cursor that acknowledges these outcomes.
    pub cursor: u64,
    /// The outcomes, oldest first.
    pub outcomes: Vec<(RequestId, Outcome)>,
}

/// How a request with a mailbox has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The owner holds the lock.
    Granted {
        /// The fencing token.
        fence: Fence,
        /// The hold count.
        holds: Holds,
        /// How long the lease lasts, in milliseconds from the arrival of the read.
        lease: u64,
    },
    /// The wait is over, or the request was withdrawn.
    Refused,
    /// A newer request of the same owner has taken the position in the queue.
    Replaced,
    /// An error.
    Fault(Fault),
}

/// Looks up the lease of an owner at a key, without changing the key.
pub trait Leases: FnMut(Key<'_>, &[u8]) -> Option<Lease> {}

impl<F: FnMut(Key<'_>, &[u8]) -> Option<Lease>> Leases for F {}

impl Engine {
    /// The mailboxes.
    pub fn mailboxes(&self) -> &Mailboxes {
        &self.mailboxes
    }

    /// The mailboxes, to read them.
    pub fn mailboxes_mut(&mut self) -> &mut Mailboxes {
        &mut self.mailboxes
    }

    /// Creates a mailbox for this user.
    ///
    /// # Errors
    /// [`Fault::QueueFull`] when there are as many mailboxes as there may be waiters.
    pub fn open_mailbox(
        &mut self,
        user: User,
        connection: Option<Client>,
        now: Millis,
    ) -> Result<MailboxId, Fault> {
        if self.mailboxes.count() >= self.max_waiters {
            return Err(Fault::QueueFull);
        }

        Ok(self.mailboxes.open(user, connection, now))
    }

    /// Puts a decision into the mailbox of its waiter. Returns the decision if the waiter has no mailbox.
    pub fn post(&mut self, decision: Decision, now: Millis) -> Option<Decision> {
        self.mailboxes.post(decision, now)
    }

    /// The reply to a read. Call this when the reply is written, so that its lease times are current.
    ///
    /// # Errors
    /// [`Fault::NoMailbox`] if the mailbox has ended since the read arrived.
    pub fn deliver(&mut self, read: Read, now: Millis, leases: impl Leases) -> Result<Delivery, Fault> {
        let (letters, cursor) = self.mailboxes.send(read)?;
        let outcomes = self.outcomes(letters, read, now, leases);

        Ok(Delivery { cursor, outcomes })
    }

    /// Ends the mailbox of a read that has just begun. The reply has the outcomes that an earlier read has sent, since
    /// only the client may give those grants back.
    pub fn close_mailbox(&mut self, read: Read, now: Millis, leases: impl Leases) -> Delivery {
        let sent = self.end_mailbox(read.mailbox, now);
        let outcomes = self.outcomes(sent, read, now, leases);

        Delivery { cursor: read.cursor, outcomes }
    }

    /// Wakes the reads that have timed out, and ends the mailboxes that nobody reads any more.
    pub fn expire_mailboxes(&mut self, now: Millis) {
        while let Some(id) = self.mailboxes.next_expired(now) {
            self.end_mailbox(id, now);
        }
    }

    /// Removes the requests of a mailbox from their queues, and undoes the grants that no reply has shown. All requests
    /// leave before a lock is handed off, so none of them gets it. Returns the outcomes that were sent.
    pub(super) fn end_mailbox(&mut self, id: MailboxId, now: Millis) -> Vec<Letter> {
        let Some(remains) = self.mailboxes.remove(id) else {
            return Vec::new();
        };

        for waiter in remains.waiters {
            self.forget(waiter, now);
        }
        for letter in remains.unsent {
            self.undo_unless_shown(letter.decision);
        }

        remains.sent
    }

    fn outcomes(
        &mut self,
        letters: Vec<Letter>,
        read: Read,
        now: Millis,
        mut leases: impl Leases,
    ) -> Vec<(RequestId, Outcome)> {
        let deferred = self.deferred();
        let mut running =
            |key: Key<'_>, owner: &[u8]| deferred.apply(&leases(key, owner)?).filter(|lease| lease.runs(now));

        let mut outcomes = Vec::with_capacity(letters.len());

        for Letter { request, decision } in letters {
            let outcome = match &decision.verdict {
                Verdict::Granted(grant) => match shortest_lease(&decision, *grant, &mut running) {
                    Some(lease) => Outcome::Granted {
                        fence: grant.fence,
                        holds: grant.holds,
                        lease: confirmed_part(lease, &decision).left(read.arrived),
                    },
                    None => Outcome::Fault(Fault::LeaseEnded),
                },
                Verdict::Refused => Outcome::Refused,
                Verdict::Replaced => Outcome::Replaced,
                Verdict::Fault(fault) => Outcome::Fault(fault.clone()),
                Verdict::Unblocked => Outcome::Fault(Fault::NoMailbox),
            };

            if outcome == Outcome::Fault(Fault::LeaseEnded) {
                // Of several keys only some may be lost. The others would stay locked for nobody.
                self.undo_unless_shown(decision);
            } else {
                self.show_verdict(&decision.verdict);
            }

            outcomes.push((request, outcome));
        }

        outcomes
    }
}

/// The lease of a grant that ends first; `None` if the owner has lost one of its keys since the grant.
pub(super) fn shortest_lease(decision: &Decision, grant: Grant, leases: &mut impl Leases) -> Option<Lease> {
    let (owner, keys) = decision.granted.as_ref()?;
    let mut shortest: Option<Lease> = None;

    for key in keys {
        let lease = leases(key.as_key(), owner.as_bytes())?;
        if lease.fence != grant.fence || lease.holds < grant.holds {
            return None;
        }

        if shortest.is_none_or(|shortest| lease.deadline < shortest.deadline) {
            shortest = Some(lease);
        }
    }

    shortest
}

/// A later request of the owner may have extended the lease, and the replicas may not have that yet.
fn confirmed_part(lease: Lease, decision: &Decision) -> Lease {
    let deadline = decision.confirmed_until.map_or(lease.deadline, |until| until.min(lease.deadline));
    Lease { deadline, ..lease }
}
