//! Ends the waits that have timed out, and keeps this invariant:
//!
//! **Working in batches must not make a waiter time out.** Suppose that 10,000 leases expire at 1,000 ms, and that the
//! waiter for the last of them times out at 1,005 ms. The arbiter hands the locks off in batches, and reaches that one at
//! 1,040 ms. The lock was free in time, so its waiter must still get it.
//!
//! | term | meaning |
//! |---|---|
//! | batch | the work of one call, [`BATCH_SIZE`] units at most |
//! | backlog | the time from the first batch that leaves work undone until all work is done |
//! | ready queue | one that is *marked*, because something that blocked its first waiter is gone, or *due*, because a lease of its lock has expired. Each knows since when it is ready |
//! | clean-up | removing the leases of closed sessions, and the requests of ended mailboxes |
//!
//! The rule is in [`Queues::has_timed_out`](crate::Queues::has_timed_out): a timeout that falls into a backlog is put
//! off while one of the waiter's queues has been ready since that timeout or earlier. When the arbiter has examined the
//! queue, it is not ready any more, and the waiter is either granted or times out.
//!
//! This file keeps the facts right that the rule relies on:
//!
//! 1. A backlog is recorded for as long as it lasts: [`Arbiter::update_backlog`].
//! 2. A queue is ready from when its lock became free, and not from when a batch noticed that:
//!    [`Transaction::mark_after_change`].
//! 3. A queue that the clean-up has not reached yet is marked before its waiter can time out:
//!    [`Arbiter::mark_ahead_of_clean_up`].

use super::state::{Arbiter, BATCH_SIZE};
use super::transaction::Transaction;
use crate::keyspace::{KeyId, Keyspace};
use crate::lock::Lease;
use crate::queue::QueueId;
use crate::request::{Outcome, WaiterId};
use crate::time::{Moment, Span};
use smallvec::SmallVec;

/// Ending waits.
impl Arbiter {
    /// Refuses one batch of the waits that have timed out. This writes nothing, so it is allowed at any time.
    ///
    /// A wait that times out in this very millisecond still gets a lock that becomes free in it. So it ends here only if
    /// there is no deferred work, which could free that lock.
    pub fn expire_waits(&mut self, now: Moment) {
        let mut work_left = self.time_out_waits(now, now, BATCH_SIZE);

        if !self.has_work(now) {
            work_left = self.time_out_waits(now.plus(Span::MILLISECOND), now, work_left);
        }

        self.update_backlog(work_left, now);
    }

    /// Refuses the waits whose timeout is before `limit`, until it has done `work_left` units. Returns the unused units.
    pub(super) fn time_out_waits(&mut self, limit: Moment, now: Moment, mut work_left: usize) -> usize {
        while work_left > 0
            && let Some(waiter) = self.queues.next_to_time_out(limit)
        {
            let id = waiter.id;
            work_left = work_left.saturating_sub(waiter.queues().len());

            if self.is_cleaning_up() && self.queues.has_timed_out(waiter, limit) {
                let work_done = self.mark_ahead_of_clean_up(id);
                work_left = work_left.saturating_sub(work_done);
            }

            // The new marks may have put the timeout off.
            if self.queues.get(id).is_some_and(|waiter| self.queues.has_timed_out(waiter, limit)) {
                self.dismiss(id, Outcome::Refused, now);
            } else {
                self.queues.check_again(id, now.plus(Span::MILLISECOND));
            }
        }

        work_left
    }
}

/// Fact 1: the backlog.
impl Arbiter {
    /// Call this after a batch. It begins or continues a backlog if the batch was not enough, and ends the backlog when
    /// all work is done.
    pub(super) fn update_backlog(&mut self, work_left: usize, now: Moment) {
        if work_left == 0 || self.is_cleaning_up() {
            self.queues.record_backlog(now);
        } else if !self.queues.must_examine_any(now) && self.deferred_events.is_empty() {
            self.queues.clear_backlog();
        }
    }

    /// The server refuses writes, so the unfinished hand-offs can't continue. That may last for long, so the backlog
    /// ends, and their waiters time out as usual.
    pub fn postpone_hand_offs(&mut self) {
        self.queues.clear_backlog();
    }
}

/// Fact 2: since when a queue is ready.
impl<K: Keyspace> Transaction<'_, K> {
    /// Whether there is a backlog, and the holders of this key don't admit its first waiter. Ask this before a holder
    /// changes, and pass the answer to [`mark_after_change`](Self::mark_after_change).
    pub(super) fn is_blocked_in_backlog(&mut self, key: KeyId) -> bool {
        self.arbiter.queues.has_backlog() && self.is_first_waiter_blocked(key)
    }

    #[cold]
    fn is_first_waiter_blocked(&mut self, key: KeyId) -> bool {
        let first_waiter = self.arbiter.queues.waiters(self.keys.name(key)).next();
        let Some(mode) = first_waiter.map(|(_, waiter)| waiter.params.mode) else { return false };

        self.keys.find(key).lock().is_some_and(|lock| !lock.admits(mode))
    }

    /// Marks a queue, because the lease `old` has ended or changed, and its first waiter may be admitted now.
    ///
    /// The queue may be marked already, for example because another reader left earlier. If the holders still blocked
    /// the waiter until this change, that earlier time must not put its timeout off.
    pub(super) fn mark_after_change(&mut self, queue: QueueId, old: &Lease, was_blocked: bool) {
        let changed_at = self.time_of_change(old);
        self.arbiter.queues.mark(queue, changed_at);

        if was_blocked {
            self.arbiter.queues.set_blocked_until(queue, changed_at);
        }
    }

    /// When a change of this lease took effect. One that has expired, or lost its session, may be removed much later.
    fn time_of_change(&self, lease: &Lease) -> Moment {
        let closed_at = lease.client.and_then(|client| self.arbiter.closed_sessions.get(&client).copied());

        closed_at.unwrap_or(self.now.at).min(lease.deadline)
    }
}

/// Fact 3: queues that the clean-up has not reached yet.
impl Arbiter {
    fn is_cleaning_up(&self) -> bool {
        !self.closed_sessions.is_empty() || self.mailboxes.ended_since().is_some()
    }

    /// Marks those queues of a waiter that the clean-up is going to mark. Returns the units of work that this took.
    fn mark_ahead_of_clean_up(&mut self, id: WaiterId) -> usize {
        let Some(waiter) = self.queues.get(id) else { return 0 };
        let queues: SmallVec<QueueId, 1> = waiter.queues().into();
        let mut work_done = 0;

        for queue in queues {
            if let Some(since) = self.awaits_clean_up_since(queue, &mut work_done) {
                self.queues.mark(queue, since);
            }
        }

        work_done
    }

    /// Since when a queue has had something to clean up: a first waiter whose mailbox has ended, or a holder whose
    /// session has closed. Each lease that this looks at adds a unit to `work_done`.
    fn awaits_clean_up_since(&self, queue: QueueId, work_done: &mut usize) -> Option<Moment> {
        let first_waiter = self.queues.head(queue)?;
        if self.mailboxes.is_abandoned(first_waiter.id) {
            return self.mailboxes.ended_since();
        }

        let key = self.queues.key(queue).to_buf();
        self.bindings.of_key(&key).find_map(|(_, session)| {
            *work_done += 1;
            self.closed_sessions.get(&session).copied()
        })
    }
}
