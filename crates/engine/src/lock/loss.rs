//! Notices that a holder can no longer rely on its lock, and tells the application. A loss is final.

use super::Lock;
use super::context::LockContext;
use crate::error::{Error, LossReason};
use crate::events::{Ending, Report};
use crate::question::Ask;
use crate::time::Moment;

impl Lock {
    /// Returns why the lock is lost at the time `now`, if it is.
    pub(super) fn loss_reason(&self, now: Moment) -> Option<LossReason> {
        if let Some(reason) = &self.lost {
            return Some(reason.clone());
        }
        if let Some(reason) = self.lease.expiry(now) {
            return Some(reason);
        }

        let has_session_ended = self.session_ends.is_some_and(|end| end <= now);
        has_session_ended.then_some(LossReason::SessionEnded)
    }

    /// Updates the end of a session lock, and loses the lock if that has come.
    ///
    /// A node releases such a lock when its connection closes. In a partition, the node closes the connection after its
    /// idle timeout, and we would not notice. So the session ends when fewer than a majority of the connections are
    /// sure to be open.
    pub(super) fn check_session(&mut self, cx: &mut LockContext) {
        // A node that has missed the last renewal does not count, because its lease would expire too early.
        let last_renewal = self.lease.began;
        let bound_nodes = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_bound(last_renewal));
        let mut latest_first: Vec<Moment> = bound_nodes.map(|node| cx.connected_until[node]).collect();
        latest_first.sort_unstable_by(|a, b| b.cmp(a));

        let quorum = self.nodes.len() / 2 + 1;
        self.session_ends = latest_first.get(quorum - 1).copied();

        if self.session_ends.is_none_or(|end| end <= cx.now) {
            self.lose(LossReason::SessionEnded, cx);
        }
    }

    /// Marks a held lock as lost. It releases the remains of the lease at once if they would be in somebody's way.
    pub(super) fn lose(&mut self, reason: LossReason, cx: &mut LockContext) {
        if !self.is_held() {
            return;
        }

        cx.report(Report::Lost { terms: self.terms.clone(), fence: self.fence, reason: reason.clone() });
        self.metrics.stop_counting(&self.terms, self.lease.granted_at, cx);
        self.metrics.report_ending(Ending::of_loss(&reason, &self.terms), cx);

        // If one of several keys was taken, the others would stay locked for nothing.
        let has_other_keys = self.terms.keys.len() > 1 && matches!(reason, LossReason::Taken { .. });
        // A caller that has not received its hold yet will ask again, and would have to wait for its own old lease.
        // A takeover is the exception: until it is accepted, the lease is its previous holder's to release.
        let has_unaccepted_grant = !self.holds.unaccepted.is_empty() && !self.terms.takes_over;
        let will_be_requested_again = self.holds.request.is_some() || has_unaccepted_grant;
        self.lost = Some(reason);

        if has_other_keys || will_be_requested_again {
            self.restart_nested_request(cx);
            for node in 0..self.nodes.len() {
                cx.ask(node, &self.terms, Ask::Release);
            }
        }
    }

    /// Ends the calls that need a held lock: those that watch for its loss, and renewals that have not started.
    pub(super) fn fail_holder_calls(&mut self, cx: &mut LockContext) {
        let renewals = self.renewals.queue.drain(..).filter_map(|renewal| renewal.call);

        for call in self.watchers.drain(..).chain(renewals) {
            let error = self.lost.clone().map_or_else(Error::not_held, Error::Lost);
            cx.finish_call(call, Err(error));
        }
    }
}
