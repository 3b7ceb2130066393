//! Starts a request for a lock.
//!
//! A server keeps one lease for each owner and key, and a release ends it. So if the application uses one owner for
//! several requests, they must share one [`Lock`](crate::lock::Lock). Otherwise one could end the other's lease unnoticed.
//! A request with a generated owner always gets a new `Lock`.

use std::sync::Arc;

use super::Coordinator;
use crate::events::{Call, LockId};
use crate::lock::Input;
use crate::terms::{Mode, Terms, Wait};
use crate::time::Moment;

#[doc(hidden)]
impl Coordinator {
    /// Like `acquire`, with a number of `permits` for a semaphore. If the key was contended recently, the request skips
    /// its first round, and waits at a node that `can_queue`.
    pub fn acquire_with(
        &mut self,
        terms: Terms,
        permits: u32,
        can_queue: impl Fn(usize, &Terms) -> bool,
        now: Moment,
    ) -> Call {
        self.set_time(now);
        let new_lock = LockId(self.cx.next_id());
        let mut call = self.new_call(new_lock);

        let mut terms = match terms.checked(self.nodes.len(), permits) {
            Ok(terms) => terms,
            Err(error) => {
                self.cx.finish_call(call, Err(error));
                return call;
            }
        };

        if terms.has_generated_owner() {
            terms.owner = self.cx.new_owner(&terms.label);
        } else if let Some(lock) = self.lock_to_join(&terms) {
            call.lock = lock;
        } else {
            self.owners.insert(new_lock, &terms);
        }
        if terms.session && call.lock == new_lock {
            self.sessions.insert(new_lock);
        }

        let stale = self.probes.stale_nodes(&terms.keys, self.cx.now);
        let mut queues = Vec::new();
        if self.may_skip_first_round(&terms) {
            // The request waits at the first of these nodes, so the stale ones go last.
            queues.extend(self.cx.order().iter().filter(|node| can_queue(**node, &terms)));
            queues.sort_by_key(|node| stale.as_ref().is_some_and(|stale| stale.nodes.contains(node)));
        }

        self.locks.entry(call.lock).or_default();
        self.step(call.lock, Input::Acquire { call, terms: Arc::new(terms), permits, queues });
        if let Some(stale) = stale {
            self.step(call.lock, Input::Avoid(stale));
        }
        call
    }

    fn may_skip_first_round(&self, terms: &Terms) -> bool {
        // Only a round shows a reader that a majority would admit it.
        let is_reader_of_several_nodes = terms.mode == Mode::Shared && self.nodes.len() > 1;
        let needs_round = terms.wait == Wait::Try || is_reader_of_several_nodes || terms.has_custom_owner();

        !needs_round && self.contention.is_contended(terms, self.cx.now)
    }

    /// Prepares for a request with a custom owner. Returns that owner's existing lock, if the request has to join it.
    fn lock_to_join(&mut self, terms: &Terms) -> Option<LockId> {
        // A planned repeat of this owner's earlier release would end the new lease.
        self.cleanups.cancel(terms);
        if let Some(lock) = self.owners.lock_of_generated_owner(&terms.owner) {
            self.share_owner(lock);
        }

        // A lock that has just expired may send a release. That must come before the new request, or it would undo it.
        let locks = self.owners.locks_of_custom_owner(terms);
        for lock in &locks {
            self.step(*lock, Input::Time);
        }

        if terms.takes_over {
            return None;
        }
        locks.into_iter().find(|id| match self.locks.get(id) {
            // A reentrant request also joins a lock that is still being acquired. Otherwise both would be hold 1.
            Some(entry) if terms.is_reentrant() => entry.lock.is_in_use(),
            Some(entry) => entry.lock.is_held(),
            None => false,
        })
    }

    /// Treats the generated owner of a lock as a custom one from now on, because other requests use it, too.
    pub(super) fn share_owner(&mut self, id: LockId) {
        let Some(entry) = self.locks.get_mut(&id) else { return };

        if entry.lock.terms.has_generated_owner() {
            self.owners.remove(id, &entry.lock.terms);
            entry.owner_sharing.mark_shared();
            entry.lock.share_owner();
            self.owners.insert(id, &entry.lock.terms);
        }
    }
}
