//! Takes a held lock again at a node that lacks the lease.
//!
//! A node may have restarted without its data, or have missed the acquisition. The holder still has a majority, but
//! would lose it in a rolling restart. So when a renewal shows such a node, the holder does this:
//!
//! 1. It requests the lock there, with its current token and hold count. If the node may still have a shared lease from
//!    before an upgrade, it releases that first.
//! 2. If the node refuses, it joins that node's queue. Otherwise other clients could occupy the node forever, each for
//!    the time of one failed round.
//! 3. A grant from the queue has a short TTL and a new token. So the holder repeats step 1, and renews at once.

use std::sync::Arc;

use super::Lock;
use super::context::LockContext;
use crate::lease::SHORT_LEASE;
use crate::question::{Answer, Ask};
use crate::terms::{Mode, Terms};
use crate::time::millis;
use crate::votes::Vote;

impl Lock {
    /// Step 1. It starts only after a majority has renewed, so it can't bring back a lock that an operator has broken.
    pub(super) fn reacquire(&mut self, node: usize, cx: &mut LockContext) {
        if self.nodes[node].may_have_wrong_mode() {
            cx.ask(node, &self.terms, Ask::Release);
        }

        // Each request adds one hold, so the node needs one for each of ours.
        for nth in 1..=self.holds.count {
            // The reply is not counted as a vote, so it need not wait for replicas.
            let terms = Arc::new(Terms { replicas: None, ..(*self.terms_of_hold(nth)).clone() });
            let serial = cx.ask(node, &terms, Ask::Take { propose: Some(self.fence) });

            if nth == self.holds.count {
                self.nodes[node].begin_reacquiring(serial);
            }
        }
    }

    /// Takes the next step, if this answers the latest request to reacquire the lock.
    pub(super) fn continue_reacquiring(&mut self, ask: Ask, answer: &Answer, cx: &mut LockContext) {
        if !self.is_held() || !self.nodes[answer.node].is_reacquiring_with(answer.serial) {
            return;
        }

        // Step 3 needs background renewals. And a reader does not queue: it is refused because of a writer, who needs that
        // node in order to be next.
        let may_queue = self.terms.renews && self.terms.mode == Mode::Exclusive;

        match (ask, &answer.vote) {
            (Ask::Take { .. }, Vote::Refused) if may_queue => self.queue_to_reacquire(answer.node, cx),
            (Ask::Queue { .. }, Vote::Granted(_)) => self.handle_grant_from_queue(answer, cx),
            _ => {}
        }
    }

    /// Step 2. The lease is short, so it does little harm if the holder is gone by the time it is granted.
    fn queue_to_reacquire(&mut self, node: usize, cx: &mut LockContext) {
        let ttl = self.terms.ttl.min(SHORT_LEASE);
        let wait = Ask::Queue { ttl, blocking_ttl: ttl, timeout: millis(self.terms.ttl) };

        let serial = cx.ask(node, &self.terms, wait);
        self.nodes[node].await_grant(serial);
    }

    /// Step 3.
    fn handle_grant_from_queue(&mut self, answer: &Answer, cx: &mut LockContext) {
        let node = answer.node;
        self.nodes[node].record_grant(answer);
        self.nodes[node].record_grant_while_held(answer);

        // The queue has moved, so other clients are waiting. Our next request for this lock must not pass them.
        self.holds.saw_contention = true;

        // This is skipped while the hold count or the TTL is changing. The node then keeps its own token, which is safe:
        // a majority has recorded ours.
        if self.can_request_hold() {
            self.reacquire(node, cx);
        }
        self.nodes[node].schedule_early_renewal(cx.now);
    }
}
