//! Ends the waits that have timed out, but none that only lacks its hand-off because the engine is busy with a burst.

use super::state::{BATCH_SIZE, Engine};
use crate::queue::{QueueId, Waiter};
use crate::request::Outcome;
use crate::time::Millis;
use alloc::vec::Vec;

impl Engine {
    /// Refuses one batch of the waits that have timed out. This writes nothing, so it is allowed at any time.
    ///
    /// A wait that times out in this very millisecond still gets a lock that becomes free in it. So it stays while a
    /// hand-off is pending.
    pub fn expire_waits(&mut self, now: Millis) {
        let mut work_left = self.time_out_waits(now, now, BATCH_SIZE);

        if !self.has_work(now) {
            work_left = self.time_out_waits(now.plus(1), now, work_left);
        }
        self.update_backlog(work_left, now);
    }

    /// Begins a backlog if a batch was not enough, and ends it when all work is done.
    pub(super) fn update_backlog(&mut self, work_left: usize, now: Millis) {
        if work_left == 0 || self.is_cleaning_up() {
            self.queues.record_backlog(now);
        } else if !self.queues.must_examine_any(now) && self.deferred_events.is_empty() {
            self.queues.clear_backlog();
        }
    }

    /// Refuses waits whose timeout is before `limit`, until it has done `work` units. Returns the unused units.
    pub(super) fn time_out_waits(&mut self, limit: Millis, now: Millis, mut work: usize) -> usize {
        while work > 0
            && let Some(waiter) = self.queues.next_to_time_out(limit)
        {
            let id = waiter.id;
            work = work.saturating_sub(waiter.queues().len());

            if self.is_cleaning_up() && self.queues.has_timed_out(waiter, limit) {
                for (queue, since) in self.queues_behind_clean_up(waiter, &mut work) {
                    self.queues.mark(queue, since);
                }
            }

            if self.queues.get(id).is_some_and(|waiter| self.queues.has_timed_out(waiter, limit)) {
                self.dismiss(id, Outcome::Refused, now);
            } else {
                self.queues.check_again(id, now.plus(1));
            }
        }

        work
    }

    /// Whether leases of closed sessions, or requests of ended mailboxes, are still to be removed.
    fn is_cleaning_up(&self) -> bool {
        !self.closed_sessions.is_empty() || self.mailboxes.ended_since().is_some()
    }

    /// The queues of a waiter that this clean-up is going to mark, each with the time since when it could have.
    fn queues_behind_clean_up(&self, waiter: &Waiter, work: &mut usize) -> Vec<(QueueId, Millis)> {
        let mut since = |queue: QueueId| {
            if self.mailboxes.is_abandoned(self.queues.head(queue)?.id) {
                return self.mailboxes.ended_since();
            }

            self.bindings.of_key(&self.queues.key(queue).to_buf()).find_map(|(_, session)| {
                *work = work.saturating_sub(1);
                self.closed_sessions.get(&session).copied()
            })
        };

        waiter.queues().iter().filter_map(|queue| Some((*queue, since(*queue)?))).collect()
    }
}
