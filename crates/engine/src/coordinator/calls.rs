//! The operations that an application performs on its locks.
//!
//! None of them blocks. One that needs the nodes returns a [`Call`], and its result comes later as an event.

use std::sync::Arc;
use std::time::Duration;

use super::Coordinator;
use crate::error::{Error, LossReason};
use crate::events::{Call, LockId, State};
use crate::lock::Input;
use crate::terms::{Terms, Wait};
use crate::time::{Moment, millis};

/// # Using locks
impl Coordinator {
    /// Asks for a lock. When the call has succeeded, [`accept`](Self::accept) it.
    ///
    /// Terms that would be unsafe, such as a limit over several nodes, end it with [`Error::Configuration`].
    pub fn acquire(&mut self, terms: Terms, now: Moment) -> Call {
        self.acquire_with(terms, 1, |_, _| false, now)
    }

    /// Confirms that the application has received this call's grant, and starts renewing it. A grant that nobody
    /// accepts expires.
    pub fn accept(&mut self, call: Call, now: Moment) {
        if matches!(self.state(call.lock, now), State::Held { .. } | State::Lost(_)) {
            // The application now learns a generated owner, and may use it for a request that has to find this lock.
            self.owners.insert(call.lock, &self.locks[&call.lock].lock.terms);
        }
        self.step(call.lock, Input::Accept(call));
    }

    /// Cancels a request, and releases its grant if that has not been accepted. A renewal or a release can't be
    /// cancelled.
    pub fn cancel(&mut self, call: Call, now: Moment) {
        self.set_time(now);
        self.step(call.lock, Input::Cancel(call));
    }

    /// Returns the state of a lock at the time `now`. Once a lock is lost, no late reply revives it.
    pub fn state(&mut self, lock: LockId, now: Moment) -> State {
        self.set_time(now);
        self.locks.get(&lock).map_or(State::Ended, |entry| entry.lock.state(self.cx.now))
    }

    /// Renews a lease now, with its current TTL or a new one. A short TTL shortens the lease.
    ///
    /// A renewal that [got no reply](Self::handle_failure) may still arrive. So that node's later grants count for no more
    /// than its TTL. Rely on [`state`](Self::state), and not on the TTL that you have asked for.
    pub fn renew(&mut self, lock: LockId, ttl: Option<Duration>, now: Moment) -> Call {
        let ttl = ttl.map(|ttl| Duration::from_millis(millis(ttl)));
        self.call_as_holder(lock, now, |call| Input::Renew(call, ttl))
    }

    /// Takes one more hold of a lock that is held. [`accept`](Self::accept) and release it like the first.
    pub fn reenter(&mut self, lock: LockId, now: Moment) -> Call {
        let call = self.new_call(lock);
        match self.held_terms(lock, now) {
            Ok(outer) if outer.keys.len() > 1 => {
                let why = "a lock on several keys is not reentrant";
                self.cx.finish_call(call, Err(Error::Configuration(why.into())));
            }
            Ok(outer) => {
                // This is a reentrant, non-blocking request of the same owner. The lock fills in the hold count.
                let outer = Terms::clone(&outer);
                let terms = Terms { nth: Some(1), own: false, takes_over: false, wait: Wait::Try, ..outer };

                self.share_owner(lock);
                self.step(lock, Input::Acquire { call, terms: terms.into(), permits: 1, queues: Vec::new() });
            }
            Err(error) => self.cx.finish_call(call, Err(error)),
        }
        call
    }

    /// Makes an exclusive lock a shared one. Stop writing before this call.
    ///
    /// A downgrade that [got no reply](Self::handle_failure) may still arrive. So with a single node, its owner gets no
    /// exclusive lock on the key for one TTL, or for 10 seconds if that is longer.
    pub fn downgrade(&mut self, lock: LockId, now: Moment) -> Call {
        self.call_as_holder(lock, now, Input::Downgrade)
    }

    /// Releases one hold. The call ends as soon as a majority has answered.
    pub fn release(&mut self, lock: LockId, now: Moment) -> Call {
        self.call_as_holder(lock, now, Input::Release)
    }

    /// Begins a call that ends with [`Error::Lost`] when the lock is lost.
    pub fn watch(&mut self, lock: LockId, now: Moment) -> Call {
        self.call_as_holder(lock, now, Input::Watch)
    }
}

/// Further operations for `redislock-client`.
#[doc(hidden)]
impl Coordinator {
    /// Stops renewing a lock without releasing it, so that another process can take it over.
    pub fn hand_over(&mut self, lock: LockId, now: Moment) -> Result<(), Error> {
        if self.held_terms(lock, now)?.session {
            let why = "a session lock can't be handed over, because it is bound to this process's connection";
            return Err(Error::Configuration(why.into()));
        }
        if !self.locks[&lock].lock.has_one_hold() {
            let why = "a lock with nested holds can't be handed over. Release the other holds first";
            return Err(Error::Configuration(why.into()));
        }

        self.locks[&lock].owner_sharing.mark_shared();
        self.step(lock, Input::HandOver);
        Ok(())
    }

    /// Marks a lock as lost. The application may learn that first, from the reply to a guarded command.
    pub fn lose(&mut self, lock: LockId, reason: LossReason, now: Moment) {
        self.set_time(now);
        self.step(lock, Input::Lose(reason));
    }

    /// Ends all waits with [`Error::Closed`].
    pub fn end_waits(&mut self, now: Moment) {
        self.set_time(now);

        // The newest first, so that no wait is granted because those before it have left.
        for lock in self.locks_where(|_| true).into_iter().rev() {
            self.step(lock, Input::EndWaits);
        }
    }
}

impl Coordinator {
    /// Starts a call on a lock that has been granted. For any other lock, the call fails at once.
    fn call_as_holder(&mut self, lock: LockId, now: Moment, input: impl FnOnce(Call) -> Input) -> Call {
        let call = self.new_call(lock);
        match self.state(lock, now) {
            State::Held { .. } | State::Lost(_) => self.step(lock, input(call)),
            State::Acquiring | State::Ended => self.cx.finish_call(call, Err(Error::not_held())),
        }
        call
    }

    fn held_terms(&mut self, lock: LockId, now: Moment) -> Result<Arc<Terms>, Error> {
        match self.state(lock, now) {
            State::Held { .. } => Ok(self.locks[&lock].lock.terms.clone()),
            State::Lost(reason) => Err(Error::Lost(reason)),
            State::Acquiring | State::Ended => Err(Error::not_held()),
        }
    }
}
