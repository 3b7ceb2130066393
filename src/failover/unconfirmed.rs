//! The replies that wait for a majority of the servers: they are held back, and then sent or replaced by an error.

use crate::ffi::ReadCtx;
use crate::mailboxes;
use crate::reply::Error;
use crate::state::State;
use crate::state::failover::Unconfirmed;
use crate::state::shared::timers;
use crate::waiting::clients::PendingReply;
use redislock_core::quorum::{Protection, Refusal};
use redislock_core::{Completion, Fault, Key, KeyBuf, Moment, Outcome, Provisional};

/// The error that a client gets for a refusal.
pub(crate) fn fault_of(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::NoMajority => Fault::NoMajority,
        Refusal::TooManyReplicas => Fault::TooManyReplicas,
        Refusal::Quarantine(left) => Fault::Quarantine(left),
        Refusal::ReplicaMissing => Fault::ReplicaMissing,
    }
}

impl State {
    /// Answers a waiter. With the setting `replicas`, a grant waits for them first.
    pub(crate) fn complete(&mut self, ctx: &ReadCtx, mut completion: Completion, now: Moment) {
        let lease_of = |key: Key<'_>, owner: &[u8]| mailboxes::lease_of(ctx, key, owner);
        let provisional = match self.quorum.protection() {
            Protection::Majority => self.arbiter.make_provisional(&mut completion, now, lease_of),
            Protection::None | Protection::Automatic | Protection::Strict => None,
        };

        let Some(provisional) = provisional else {
            return self.deliver(PendingReply::Completion(completion), now);
        };

        let granted = completion.granted.as_ref().map(|(_, keys)| keys.clone()).unwrap_or_default();
        let keys: Vec<Key<'_>> = granted.iter().map(KeyBuf::as_key).collect();
        let reply = PendingReply::Completion(completion);

        // The majority can be lost before the drain has ended the waits.
        match self.quorum.admit(now) {
            Ok(()) => self.withhold(reply, &keys, provisional),
            Err(refusal) => {
                self.fail(vec![Unconfirmed { reply, provisional }], &Outcome::Fault(fault_of(refusal)), now);
            }
        }
    }

    /// Holds back a reply about these keys. Its request must have been admitted, and must have made its writes.
    pub(crate) fn withhold(&mut self, reply: PendingReply, keys: &[Key<'_>], provisional: Provisional) {
        let length = provisional.length;

        self.quorum.withhold(Unconfirmed { reply, provisional }, keys, length);
        timers().drain_promptly();
    }

    /// Sends the replies that a majority has confirmed.
    pub(crate) fn confirm(&mut self, confirmed: Vec<Unconfirmed>, now: Moment) {
        for Unconfirmed { mut reply, provisional } in confirmed {
            if let PendingReply::Completion(completion) = &mut reply
                && provisional.has_expired(now)
            {
                // The lease is over, so there is nothing to undo.
                self.arbiter.show_outcome(&completion.outcome);
                completion.outcome = Outcome::Fault(Fault::LeaseEnded);
            }

            self.failover.stats.long_leases += u64::from(self.quorum.is_long(provisional.length));
            self.arbiter.confirm(provisional);
            self.deliver(reply, now);
        }
    }

    /// Replaces replies by an error, and undoes their grants, the latest one first.
    pub(crate) fn fail(&mut self, failed: Vec<Unconfirmed>, outcome: &Outcome, now: Moment) {
        self.failover.stats.unconfirmed += failed.len() as u64;

        for Unconfirmed { mut reply, provisional } in failed.into_iter().rev() {
            let completion = match &mut reply {
                PendingReply::Completion(completion) => Some(completion),
                PendingReply::Ready { reply, .. } => {
                    *reply = Err(match outcome {
                        Outcome::Fault(fault) => Error::for_holder(fault.clone()),
                        other => Error::of_outcome(other),
                    });
                    None
                }
                PendingReply::Read(_) => None,
            };

            self.arbiter.fail(provisional, completion, outcome.clone());
            self.deliver(reply, now);
        }
    }

    /// Whether a grant of this key to this owner waits for the replicas.
    pub(crate) fn has_unconfirmed_grant(&self, key: Key<'_>, owner: &[u8]) -> bool {
        self.quorum.waiting().any(|unconfirmed| match &unconfirmed.reply {
            PendingReply::Completion(completion) => {
                completion.granted.as_ref().is_some_and(|(holder, keys)| {
                    holder.as_bytes() == owner && keys.iter().any(|granted| granted.as_key() == key)
                })
            }
            PendingReply::Ready { .. } | PendingReply::Read(_) => false,
        })
    }
}
