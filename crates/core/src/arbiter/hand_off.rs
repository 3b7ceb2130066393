//! Hand-offs: a lock that has become free goes to the first waiters.
//!
//! A queue is examined if it is *marked*, because something that blocked its first waiter is gone, or if it is *due*,
//! because a lease of its lock has reached its deadline. Read `examine` first: the functions above it only choose queues.
//!
//! A command hands off the locks that it has freed, and the deferred work hands off the others. Both stop after one batch,
//! so that other clients are served in between. A queue that is not finished keeps its mark, and its waiters keep their
//! positions, so nobody can overtake them. `timeouts.rs` explains why they don't time out meanwhile.
//! `work_left` is what remains of the batch, and the work that did not fit into it is the *backlog*.

use super::admission::{Admission, GrantKind};
use super::state::{Arbiter, BATCH_SIZE};
use super::transaction::Transaction;
use crate::deadlock::View;
use crate::key::Key;
use crate::keyspace::{KeyId, Keyspace};
use crate::lock::Mode;
use crate::owner::Owner;
use crate::queue::QueueId;
use crate::request::{AcquireParams, Completion, Outcome, WaiterId};
use crate::time::{Now, Span};
use alloc::vec;
use alloc::vec::Vec;

/// Why a waiter is not granted.
enum NotGranted {
    /// The waiter stays first in its queue.
    KeepsWaiting,
    /// The wait ends with this refusal or error.
    Ends(Outcome),
}

/// The request of a waiter that has passed all checks.
struct Grantable {
    owner: Owner,
    params: AcquireParams,
    kind: GrantKind,
    /// The waiter's open keys, in the order of the request.
    keys: Vec<KeyId>,
}

/// What one call of `advance` has achieved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// There may be more to do at this queue.
    Advanced,
    /// The lock may have become free for the first waiter.
    RemovedLastExpiredLease,
    /// The first waiter keeps waiting, and so do all behind it.
    Blocked,
}

/// The deferred work. Call these again while [`Arbiter::has_work`] or [`Arbiter::next_due`] says so.
impl Arbiter {
    /// Does one batch of all that is due at `now`. Call it only when this server may write.
    pub fn hand_off_due<K: Keyspace>(&mut self, keys: &mut K, now: Now) {
        let mut transaction = self.begin(keys, now);
        transaction.end_closed_sessions();
        transaction.break_cycles();
        transaction.hand_off_all();

        // Each timeout can admit the waiter behind it.
        transaction.work_left =
            transaction.arbiter.time_out_waits(now.at.plus(Span::MILLISECOND), now.at, transaction.work_left);
        transaction.hand_off_all();

        let work_left = transaction.work_left;
        self.update_backlog(work_left, now.at);
    }
}

impl<K: Keyspace> Transaction<'_, K> {
    /// Ends the transaction, and hands off the locks that it has freed.
    pub fn end(mut self) {
        if self.arbiter.queues.has_marks() {
            self.hand_off_freed();
        }
    }

    /// Opens a key for a request. Waiters that can be granted there come first.
    #[inline(always)]
    pub(super) fn hand_off_and_open(&mut self, name: Key<'_>) -> KeyId {
        let key = self.keys.open(name);

        if !self.arbiter.closed_sessions.is_empty() {
            self.end_closed_sessions_at(key, usize::MAX);
        }
        if self.arbiter.queues.has_queues() {
            self.hand_off_at(name);
        }

        key
    }

    /// Answers the waiters at one key, and then those whom that has unblocked at other keys.
    #[inline(never)]
    fn hand_off_at(&mut self, name: Key<'_>) {
        if let Some(queue) = self.queue_to_examine(name) {
            self.examine(queue);
            self.hand_off_freed();
        }
    }

    /// Finishes the hand-offs at these keys, however long that takes, while their holders would admit this mode.
    ///
    /// A request that can't wait needs this. Otherwise it would be refused because of waiters that have already timed
    /// out, or that will share the lock with it.
    #[cold]
    pub(super) fn finish_hand_offs(&mut self, keys: &[KeyId], mode: Mode) {
        for key in keys {
            while let Some(queue) = self.queue_to_examine(self.keys.name(*key)) {
                let Ok(lock) = self.remove_expired(*key) else { break };
                if lock.is_some_and(|lock| !lock.admits(mode)) {
                    break;
                }

                self.work_left = BATCH_SIZE;
                self.examine(queue);
            }
        }
    }

    /// The queue of a key, if its first waiter may get an answer now.
    fn queue_to_examine(&self, name: Key<'_>) -> Option<QueueId> {
        let (arbiter, now) = (&*self.arbiter, self.now.at);

        arbiter.queues.queue_of(name).filter(|queue| {
            arbiter.queues.must_examine(*queue, now)
                || arbiter.queues.head(*queue).is_some_and(|head| arbiter.is_over(head, now))
        })
    }

    /// Examines each queue that this transaction has marked. Even without work left, its first waiter gets an answer.
    fn hand_off_freed(&mut self) {
        loop {
            let queues = &self.arbiter.queues;
            let next =
                queues.marked_after(self.last_mark).find(|(_, queue)| self.keys.reaches(queues.key(*queue)));
            let Some((mark, queue)) = next else { break };

            self.last_mark = mark;
            self.examine(queue);
        }

        if self.work_left == 0 {
            self.arbiter.queues.record_backlog(self.now.at);
        }
    }

    /// Examines the marked and the due queues, until the batch is used up.
    ///
    /// No burst may hold up the other keys. So in a backlog, the due queues get the first half of the batch, and a
    /// queue that needs more than one batch takes turns with the other marked ones.
    fn hand_off_all(&mut self) {
        while self.work_left > 0 {
            let queues = &self.arbiter.queues;
            let is_in_reach = |queue: &QueueId| self.keys.reaches(queues.key(*queue));
            let marked = || queues.marked_after(0).map(|(_, queue)| queue).find(is_in_reach);
            let due = || queues.due(self.now.at).find(is_in_reach);

            let prefers_due = queues.has_backlog() && self.work_left > BATCH_SIZE / 2;
            let next = if prefers_due { due().or_else(marked) } else { marked().or_else(due) };
            let Some(queue) = next else { break };

            self.examine(queue);
            self.arbiter.queues.move_to_back(queue);
        }
    }

    /// Does one batch of the deferred deadlock searches, and refuses the victims.
    fn break_cycles(&mut self) {
        if !self.keys.reaches_all() {
            return;
        }

        let Arbiter { queues, mailboxes, deadlocks, .. } = &mut *self.arbiter;
        let mut view = View { queues, mailboxes, keys: self.keys, now: self.now.at };

        for deadlock in deadlocks.run_slice(&mut view) {
            let fault = self.report_deadlock(deadlock.cycle);
            self.arbiter.dismiss(deadlock.victim, Outcome::Fault(fault), self.now.at);
        }
    }

    /// Answers the waiters at the head of a queue, up to the first one that must keep waiting. If the batch ends before
    /// that, the queue is left marked.
    fn examine(&mut self, queue: QueueId) {
        let key = self.keys.open(self.arbiter.queues.key(queue));
        self.spend(1);

        if !self.arbiter.closed_sessions.is_empty() {
            let ended = self.end_closed_sessions_at(key, BATCH_SIZE);

            // There may be more, and no waiter is answered before all have ended.
            if ended == BATCH_SIZE {
                self.spend(BATCH_SIZE);
                return self.leave_unfinished(queue);
            }
        }

        // The queue advances once even without work left, and once more after the last expired lease.
        let mut may_exceed_batch = true;

        while let Some(head) = self.arbiter.queues.head(queue) {
            if self.work_left == 0 && !may_exceed_batch {
                return self.leave_unfinished(queue);
            }

            let progress = self.advance(queue, key, head.id, head.queues().len());
            if progress == Progress::Blocked {
                return;
            }

            may_exceed_batch = progress == Progress::RemovedLastExpiredLease;
        }
    }

    /// Advances a queue: removes an expired lease, or else tries to answer `head`, its first waiter. An answer
    /// costs one unit of work for each of that waiter's `key_count` keys.
    fn advance(&mut self, queue: QueueId, key: KeyId, head: WaiterId, key_count: usize) -> Progress {
        if self.has_expired_lease(key) {
            self.remove_one_expired(key);
            self.spend(1);

            let has_more = self.has_expired_lease(key);
            return if has_more { Progress::Advanced } else { Progress::RemovedLastExpiredLease };
        }

        match self.check_waiter(head, queue) {
            Ok(grantable) => self.grant_to_waiter(head, grantable),
            Err(NotGranted::Ends(outcome)) => self.arbiter.dismiss(head, outcome, self.now.at),
            Err(NotGranted::KeepsWaiting) => return self.keep_waiting(queue, key, head),
        }

        self.spend(key_count);
        Progress::Advanced
    }

    /// Lets a queue rest until its lock changes or a lease ends, because its first waiter can't be granted.
    fn keep_waiting(&mut self, queue: QueueId, key: KeyId, head: WaiterId) -> Progress {
        self.watch(queue, key);
        self.arbiter.queues.unmark(queue);

        assert!(!self.arbiter.queues.must_examine(queue, self.now.at), "a queue would be examined forever");

        // Only the mark may have kept this waiter from timing out. The next call then ends its wait.
        let waiter = self.arbiter.queues.get(head);
        let is_over = waiter.is_some_and(|waiter| self.arbiter.is_over(waiter, self.now.at));

        if is_over { Progress::Advanced } else { Progress::Blocked }
    }

    /// Leaves a queue to a later batch. It waits for its turn among the marked queues, and not among the due ones.
    fn leave_unfinished(&mut self, queue: QueueId) {
        self.arbiter.queues.mark(queue, self.now.at);
        self.arbiter.queues.set_due(queue, None);
    }

    /// Uses up a part of the batch.
    fn spend(&mut self, work: usize) {
        self.work_left = self.work_left.saturating_sub(work);
    }

    /// Decides whether the first waiter of a queue is granted now.
    fn check_waiter(&mut self, id: WaiterId, queue: QueueId) -> Result<Grantable, NotGranted> {
        let waiter = self.arbiter.queues.get(id).ok_or(NotGranted::KeepsWaiting)?;
        let owner = waiter.owner.clone();
        let params = waiter.params;

        if self.arbiter.is_over(waiter, self.now.at) {
            return Err(NotGranted::Ends(Outcome::Refused));
        }

        let (kind, keys) = self.check_all_keys(id, queue, owner.as_bytes())?;

        // A long lease can't be confirmed while a replica is missing.
        if self.check_grant_length(keys[0], owner.as_bytes(), params.ttl, kind).is_err() {
            return Err(NotGranted::KeepsWaiting);
        }

        // If the reader of its mailbox has disconnected, its process has probably died. Any LOCK.INFO would show the
        // grant, which could then never be undone. So the mailbox remembers the waiter until a reader is back.
        let is_held_back = self.arbiter.mailboxes.hold_back(id);
        if is_held_back {
            return Err(NotGranted::KeepsWaiting);
        }

        Ok(Grantable { owner, params, kind, keys })
    }

    /// Takes a waiter out of its queues, grants its request, and leaves the outcome for the shell to deliver.
    fn grant_to_waiter(&mut self, id: WaiterId, grantable: Grantable) {
        let Grantable { owner, params, kind, keys } = grantable;

        // The waiter leaves first. If it was the last one, the grant then has no queue to update.
        let names = self.arbiter.queues.keys(id).map(Key::to_buf).collect();
        let was_waiting = self.arbiter.end_wait(id, self.now.at, true);
        assert!(was_waiting, "a waiter would be granted twice");

        let outcome = match self.grant(&keys, owner.as_bytes(), &params, kind) {
            Ok(grant) => {
                self.arbiter.stats.handoffs += 1;

                // The grant can be undone until a reply shows its token. Not so a nested hold: it has no token of its
                // own, and its owner may know the lease already.
                if !matches!(kind, GrantKind::Nest(_)) {
                    self.arbiter.unshown.insert(grant.fence);
                }
                Outcome::Granted(grant)
            }
            Err(fault) => Outcome::Fault(fault),
        };

        self.arbiter.completions.push(Completion {
            waiter: id,
            outcome,
            kind: params.kind,
            granted: Some((owner, names)),
            confirmed_until: None,
        });
    }

    /// Checks whether each key of a waiter admits it. Returns the kind of grant, and its open keys.
    ///
    /// A waiter for several keys is checked first at the key that has changed, and then at the key that blocked it last
    /// time. Usually that key blocks it again, and the other keys need not be opened.
    fn check_all_keys(
        &mut self,
        id: WaiterId,
        changed: QueueId,
        owner: &[u8],
    ) -> Result<(GrantKind, Vec<KeyId>), NotGranted> {
        let (mut kind, key) = self.check_key(id, changed, owner)?;

        // The loop replaces each entry but that of the changed key.
        let mut keys = vec![key; self.arbiter.key_count(id)];

        for attempt in 0..keys.len() {
            let (index, queue) =
                self.arbiter.queues.nth_to_check(id, attempt).ok_or(NotGranted::KeepsWaiting)?;

            if queue != changed {
                let checked = self.check_key(id, queue, owner);
                if checked.is_err() {
                    self.arbiter.queues.set_blocked_at(id, index);
                }

                (kind, keys[index]) = checked?;
            }
        }

        Ok((kind, keys))
    }

    /// Checks whether a waiter can be granted at the key of one of its queues.
    fn check_key(
        &mut self,
        id: WaiterId,
        queue: QueueId,
        owner: &[u8],
    ) -> Result<(GrantKind, KeyId), NotGranted> {
        let waiter = self.arbiter.queues.get(id).ok_or(NotGranted::KeepsWaiting)?;
        let (params, is_upgrade) = (waiter.params, waiter.is_upgrade());
        let key = self.keys.open(self.arbiter.queues.key(queue));

        // The shared lease that it wanted to upgrade has ended.
        if is_upgrade && matches!(self.lease_at(key, owner), Ok(None)) {
            return Err(NotGranted::Ends(Outcome::Refused));
        }

        let admission = self.admission_at(key, owner, &params);
        let is_first = self.arbiter.queues.head(queue).is_some_and(|head| head.id == id);

        match self.check_server(&params, admission) {
            Err(fault) => Err(NotGranted::Ends(Outcome::Fault(fault))),
            Ok(Admission::Refuse) => Err(NotGranted::Ends(Outcome::Refused)),
            Ok(Admission::Grant(kind)) if is_first => Ok((kind, key)),
            Ok(_) => {
                // A foreign lock may have appeared without an event, and will end without one.
                self.begin_watch(queue, key);
                Err(NotGranted::KeepsWaiting)
            }
        }
    }
}
