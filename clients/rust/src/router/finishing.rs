//! Ends a request: its sender gets the result, and the requests that had to wait for it are sent.
//!
//! These are separate steps. If a release times out, its sender must hear that in time. But the release has to stay
//! queued, or the lock would be blocked until its lease expires.

use redislock_engine::Delivery;

use super::errors::Failure;
use super::message::{Payload, RequestId};
use super::request::Request;
use super::shared::MAX_SILENCE;
use super::{Event, RequestResult, Router};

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
            unblocked.extend(table.take_held_back());
        }
        for next in unblocked {
            self.route(next);
        }

        // Only a limited number of requests for session locks is in flight. The others have no deadline yet, and
        // `send_again` gives them one.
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
        self.requests[id].timer.set_in(MAX_SILENCE, &mut self.cx);
    }

    /// Gives the sender of a request its result, unless it has had one.
    pub(super) fn report_result(&mut self, id: RequestId, result: RequestResult) {
        let request = &mut self.requests[id];
        if request.has_result {
            return;
        }
        request.has_result = true;

        let request = &self.requests[id];
        if result.is_ok() && self.leaves_success_to_other_copy(request) {
            return;
        }

        match &request.message.payload {
            Payload::Lock(transmit) => {
                let delivery = Delivery {
                    replies: result,
                    sent: request.times_sent(),
                    lease_start: request.lease_start,
                };
                self.events.push_back(Event::Delivered(transmit.clone(), delivery));
            }
            Payload::Commands { .. } => self.events.push_back(Event::Replied(id, result)),
            // The router is the sender of this request, and reads the setting again. Sessions use only a node's entry server.
            Payload::ReadIdleTimeout if result.is_err() => {
                self.servers[request.node].idle_timeout.invalidate()
            }
            _ => {}
        }
    }

    /// Returns whether this is a release that must not report its success, because a copy of it is still pending.
    ///
    /// A release goes over the shared connection, and a copy follows each of its lock's blocked requests on a pooled one.
    /// Success tells the sender that no copy can arrive any more, so only the last one reports it. A copy that was resent
    /// does report at once: its result warns the sender that the first attempt may still arrive.
    fn leaves_success_to_other_copy(&self, request: &Request) -> bool {
        if !request.is_release() || request.times_sent() > 1 {
            return false;
        }

        let mut others = self.requests.of_lock(request.id.group, request.node);
        others.any(|other| !other.has_result && other.serial() == request.serial())
    }
}
