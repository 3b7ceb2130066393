//! Connects mailboxes to locks and queues. A read checks each grant against its lease, and a mailbox that ends
//! withdraws its requests. None of this writes to a key, so it is allowed at any time.

use super::state::{Arbiter, BATCH_SIZE};
use crate::key::Key;
use crate::lock::Lease;
use crate::mailbox::{AbandonedRequest, Mailboxes, PostedOutcome, Read};
use crate::request::{Completion, Fault, FullOf, Grant, MailboxId, Outcome, RequestId, User, WaiterId};
use crate::session::Client;
use crate::time::{Moment, Span};
use alloc::vec::Vec;

/// The reply to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The cursor that acknowledges these outcomes.
    pub cursor: u64,
    /// The outcomes, oldest first.
    pub outcomes: Vec<DeliveryItem>,
}

/// One outcome in the reply to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryItem {
    /// The id that the client gave its request.
    pub request: RequestId,
    /// How the wait has ended.
    pub outcome: Outcome,
    /// How long a granted lease lasts, from the arrival of the read. It is zero for other outcomes.
    pub lease: Span,
}

/// Looks up the lease of an owner at a key, without changing the key.
pub trait LeaseLookup: FnMut(Key<'_>, &[u8]) -> Option<Lease> {}

impl<F: FnMut(Key<'_>, &[u8]) -> Option<Lease>> LeaseLookup for F {}

impl Arbiter {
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
        now: Moment,
    ) -> Result<MailboxId, Fault> {
        if self.mailboxes.count() >= self.max_waiters {
            return Err(Fault::QueueFull(FullOf::Mailboxes));
        }

        Ok(self.mailboxes.open(user, connection, now))
    }

    /// Puts a completion into the mailbox of its waiter. Returns the completion if the waiter has no mailbox.
    pub fn post(&mut self, completion: Completion, now: Moment) -> Option<Completion> {
        self.mailboxes.post(completion, now)
    }

    /// Lets the deferred work make the hand-offs that were held back while this mailbox had no reader. Call it when a
    /// read has begun. Returns whether there are any.
    pub fn resume_hand_offs(&mut self, read: Read) -> bool {
        let waiters = self.mailboxes.take_held_back(read.mailbox);

        for waiter in &waiters {
            self.resume(*waiter, read.arrived);
        }
        !waiters.is_empty()
    }

    /// Has a waiter examined again. A waiter that was held back is first in all its queues, so one mark is enough.
    pub(super) fn resume(&mut self, waiter: WaiterId, now: Moment) {
        if let Some(queue) = self.queues.get(waiter).map(|waiter| waiter.queues()[0]) {
            self.queues.mark(queue, now);
        }
    }

    /// The reply to a read. Call this when the reply is written, so that its lease times are current.
    ///
    /// # Errors
    /// [`Fault::NoMailbox`] if the mailbox has ended since the read arrived.
    pub fn deliver(&mut self, read: Read, now: Moment, leases: impl LeaseLookup) -> Result<Delivery, Fault> {
        let (posted, cursor) = self.mailboxes.send(read)?;
        let outcomes = self.outcomes(posted, read, now, leases);

        Ok(Delivery { cursor, outcomes })
    }

    /// Ends the mailbox of a read that has just begun. The reply repeats the outcomes that an earlier read has sent.
    /// The client may know those grants, so only the client may release them.
    pub fn close_mailbox(&mut self, read: Read, now: Moment, leases: impl LeaseLookup) -> Delivery {
        let sent = self.mailboxes.remove(read.mailbox, now);
        self.clean_up_mailboxes(usize::MAX);

        let outcomes = self.outcomes(sent, read, now, leases);

        Delivery { cursor: read.cursor, outcomes }
    }

    /// Wakes the reads that have timed out, ends the mailboxes that nobody reads any more, and removes one batch of their
    /// requests. [`next_due`](Self::next_due) says when to call this again.
    pub fn expire_mailboxes(&mut self, now: Moment) {
        for _ in 0..BATCH_SIZE {
            let Some(id) = self.mailboxes.next_expired(now) else { break };
            self.mailboxes.remove(id, now);
        }

        self.clean_up_mailboxes(BATCH_SIZE);
    }

    /// Removes the requests of ended mailboxes from their queues, and undoes their grants that no reply has shown.
    pub(super) fn clean_up_mailboxes(&mut self, mut work: usize) {
        while work > 0
            && let Some(request) = self.mailboxes.next_abandoned()
        {
            let cost = match request {
                AbandonedRequest::Waiting { waiter, since } => {
                    let keys = self.key_count(waiter);
                    self.forget(waiter, since);
                    keys
                }
                AbandonedRequest::Unsent(completion) => {
                    let keys = completion.granted.as_ref().map_or(1, |(_, keys)| keys.len());
                    self.undo_unless_shown(completion);
                    keys
                }
                AbandonedRequest::Completed => 1,
            };

            work = work.saturating_sub(cost);
        }
    }

    fn outcomes(
        &mut self,
        posted: Vec<PostedOutcome>,
        read: Read,
        now: Moment,
        mut leases: impl LeaseLookup,
    ) -> Vec<DeliveryItem> {
        let pending = self.pending_changes();
        let mut running =
            |key: Key<'_>, owner: &[u8]| pending.apply(&leases(key, owner)?).filter(|lease| lease.runs(now));

        let mut outcomes = Vec::with_capacity(posted.len());

        for PostedOutcome { request, completion } in posted {
            let mut item = DeliveryItem { request, outcome: completion.outcome.clone(), lease: Span::ZERO };

            if let Outcome::Granted(grant) = item.outcome {
                if let Some(lease) = shortest_lease(&completion, grant, &mut running) {
                    item.lease = confirmed_part(lease, &completion).left(read.arrived);
                } else {
                    // The owner may have lost only some of several keys. The others would stay locked without a user.
                    item.outcome = Outcome::Fault(Fault::LeaseEnded);
                    self.undo_unless_shown(completion);
                }
            }

            self.show_outcome(&item.outcome);
            outcomes.push(item);
        }

        outcomes
    }
}

/// The lease of a grant that ends first; `None` if the owner has lost one of its keys since the grant.
pub(super) fn shortest_lease(
    completion: &Completion,
    grant: Grant,
    leases: &mut impl LeaseLookup,
) -> Option<Lease> {
    let (owner, keys) = completion.granted.as_ref()?;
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

/// Limits a lease to the deadline that the replicas have confirmed. A later request of the owner may have extended the
/// lease, and the replicas may not have that extension yet.
fn confirmed_part(lease: Lease, completion: &Completion) -> Lease {
    let deadline = completion.confirmed_until.map_or(lease.deadline, |until| until.min(lease.deadline));
    Lease { deadline, ..lease }
}
