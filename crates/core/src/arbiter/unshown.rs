//! Hand-offs that no reply has shown yet.
//!
//! A waiter may be gone when it is granted. Its lock would then be held for nobody, so the grant is undone. That is
//! safe only while no client can know of the grant. A grant is *shown* as soon as any reply contains its token. After
//! that the lease runs to its end, even if that reply was lost.

use super::events::DeferredEvent;
use super::state::Arbiter;
use super::transaction::Transaction;
use crate::fence::Fence;
use crate::keyspace::{KeyId, Keyspace};
use crate::request::{Completion, Fault, Outcome};

impl Arbiter {
    /// Records that a reply contains this token, so its grant is never undone.
    #[inline(never)]
    pub fn show(&mut self, fence: Fence) {
        self.unshown.remove(&fence);
    }

    /// Records that a reply contains this outcome.
    pub fn show_outcome(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Granted(grant) => self.show(grant.fence),
            Outcome::Fault(Fault::AlreadyHeld(fence)) => self.show(*fence),
            Outcome::Fault(_) | Outcome::Refused | Outcome::Replaced | Outcome::Unblocked => {}
        }
    }

    /// Handles a completion that can't be delivered. If it is a grant that no reply has shown, the next transaction
    /// undoes it.
    pub fn undo_unless_shown(&mut self, completion: Completion) {
        let Completion { outcome: Outcome::Granted(grant), granted: Some((owner, keys)), .. } = completion
        else {
            return;
        };

        self.defer(DeferredEvent::Undelivered { keys, owner, grant });
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Counts the owner's grant on this key as shown, because the reply to the owner's request may reveal it.
    pub(super) fn show_to_owner(&mut self, key: KeyId, owner: &[u8]) {
        if self.arbiter.unshown.is_empty() {
            return;
        }

        let lease = self.keys.find(key).lock().and_then(|lock| lock.get(owner));
        if let Some(lease) = lease {
            self.arbiter.show(lease.fence);
        }
    }
}
