//! Ends a request: its sender gets the result, and the requests that had to wait for it are sent.
//!
//! These are separate steps. If a release times out, its sender must hear that in time. But the release has to stay
//! queued, or the lock would be blocked until its lease expires.

use super::errors::Failure;
use super::message::{Payload, RequestId};
use super::request::Request;
use super::shared::MAX_SILENCE;
use super::{RequestResult, Router};

impl Router {
    /// Reports the result, forgets the request, and sends what has waited for it.
    pub(super) fn finish(&mut self, id: RequestId, result: RequestResult) {
        self.report_result(id, result);

        let (mut request, mut unblocked) = self.requests.remove(id);
        request.detach(&mut self.cx);
        self.servers[request.server].mailbox.remove(id, self.cx.now);

        // A cluster's first requests wait until its slots have been read.
        if matches!(request.message.payload, Payload::ReadSlots)
            && let Some(table) = self.servers.slot_table(request.node)
        {
            unblocked = table.take_held_back();
        }
        for next in unblocked {
            self.route(next);
        }

        // Only a limited number of requests for session locks is in flight.
        let has_made_room = self.servers[request.server].session_window.leave(id);
        if has_made_room {
            while let Some(next) = self.servers[request.server].session_window.pop_backlog() {
                self.send_again(next);
            }
        }
    }

    /// Reports a failure, but keeps the request. If it still gets no reply, its connection is closed.
    pub(super) fn continue_in_background(&mut self, id: RequestId, why: Failure) {
        self.report_result(id, Err(why));
        self.requests[id].set_deadline_in(MAX_SILENCE, &mut self.cx);
    }

    /// Gives the sender of a request its result, unless it has had one.
    pub(super) fn report_result(&mut self, id: RequestId, result: RequestResult) {
        let request = &mut self.requests[id];
        if request.is_reported {
            return;
        }
        request.is_reported = true;

        // A release can have copies on several connections. Success tells the sender that none can arrive any more, so
        // only the last copy reports it. A copy that has failed or was resent can't promise that, and says so at once.
        let request = &self.requests[id];
        let is_successful_release = request.is_release() && result.is_ok() && !request.was_resent();
        if is_successful_release && self.has_pending_copy(request) {
            return;
        }

        if matches!(request.message.payload, Payload::ReadIdleTimeout) && result.is_err() {
            self.servers[request.node].idle_timeout.invalidate();
        }
        if let Some(event) = request.result_event(result) {
            self.events.push_back(event);
        }
    }

    fn has_pending_copy(&self, release: &Request) -> bool {
        let mut requests = self.requests.of_lock(release.id.group, release.node);
        requests.any(|other| !other.is_reported && other.serial() == release.serial())
    }
}
