//! Answers that wait until a majority of the servers has what they report (the setting `replicas`).

use crate::reply::Error;
use crate::state::State;
use crate::waiting::clients::PendingReply;
use crate::waiting::timers;
use redislock_core::quorum::Refusal;
use redislock_core::{Fault, Millis, Outcome, Provisional};

/// An answer that is decided, and not confirmed yet.
#[derive(Debug)]
pub(crate) struct Unconfirmed {
    pub(crate) answer: PendingReply,
    pub(crate) provisional: Provisional,
}

/// The error for a client.
pub(crate) fn fault_of(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::NoMajority => Fault::NoMajority,
        Refusal::TooManyReplicas => Fault::TooManyReplicas,
        Refusal::Quarantine(left) => Fault::Quarantine(left),
    }
}

impl State {
    /// Holds an answer back. Its writes must be made. A command must have checked that it is admitted.
    pub(crate) fn hold(&mut self, held: Unconfirmed, now: Millis) {
        match self.quorum.admit(now) {
            Ok(()) => {
                self.quorum.hold(held);
                timers::drain_promptly();
            }
            // A hand-off can come before the drain has sent the waiters away.
            Err(refusal) => self.fail(vec![held], &Outcome::Fault(fault_of(refusal)), now),
        }
    }

    /// Sends answers that a majority has confirmed.
    pub(crate) fn confirm(&mut self, confirmed: Vec<Unconfirmed>, now: Millis) {
        for Unconfirmed { mut answer, provisional } in confirmed {
            if let PendingReply::Completion(completion) = &mut answer
                && provisional.has_expired(now)
            {
                // Nothing is left to undo.
                self.engine.show_outcome(&completion.outcome);
                completion.outcome = Outcome::Fault(Fault::LeaseEnded);
            }

            self.engine.confirm(provisional);
            self.deliver(answer, now);
        }
    }

    /// Replaces answers by an error, and undoes their grants, the latest one first.
    pub(crate) fn fail(&mut self, failed: Vec<Unconfirmed>, outcome: &Outcome, now: Millis) {
        self.unconfirmed += failed.len() as u64;

        for Unconfirmed { mut answer, provisional } in failed.into_iter().rev() {
            let completion = match &mut answer {
                PendingReply::Completion(completion) => Some(completion),
                PendingReply::Reply(_, reply) => {
                    *reply = Err(Error::of_outcome(outcome));
                    None
                }
                PendingReply::Read(_) => None,
            };

            self.engine.fail(provisional, completion, outcome.clone());
            self.deliver(answer, now);
        }
    }

    /// For a request that relies on this owner's lease and can't wait: whether the lease on record may be trusted.
    pub(crate) fn check_confirmed(&self, owner: &[u8], now: Millis) -> Result<(), Error> {
        self.quorum.admit(now).map_err(fault_of)?;

        match self.has_unconfirmed_grant(owner) {
            true => Err(Error::new("NOREPLICAS the replicas have not confirmed this owner's last grant yet")),
            false => Ok(()),
        }
    }

    /// Whether a grant to this owner waits for the replicas.
    fn has_unconfirmed_grant(&self, owner: &[u8]) -> bool {
        self.quorum.waiting().any(|held| match &held.answer {
            PendingReply::Completion(completion) => {
                completion.granted.as_ref().is_some_and(|(granted, _)| granted.as_bytes() == owner)
            }
            PendingReply::Reply(..) | PendingReply::Read(_) => false,
        })
    }
}
