//! Many requests for free locks at once.
//!
//! With the setting `replicas`, a request blocks its connection until the replicas have confirmed the grant. A burst
//! would take one round trip for each request, and renewals would wait behind it. A request that names a mailbox is
//! answered `PENDING` at once, and shares its confirmation with the others.
//!
//! The locker does not know the setting. So when requests pile up, they name a mailbox that does not exist. A server
//! without the setting answers as usual, which costs neither a round trip nor a connection. A server with it answers
//! `NOMAILBOX` and changes nothing. From then on all requests use the real mailbox, for as long as that is open.

use std::collections::VecDeque;

use super::message::RequestId;

/// Behind so many unanswered requests, a request names a mailbox.
pub(super) const FEW: usize = 2;

/// No server gives a mailbox this name.
pub(super) const UNKNOWN_MAILBOX: &[u8] = b"0";

/// How many requests with `SESSION` are under way at most.
const WINDOW: usize = 32;

/// Requests with `SESSION` can't name a mailbox. Most of them wait here, so that renewals and releases go ahead.
#[derive(Default)]
pub(super) struct Window {
    sent: Vec<RequestId>,
    backlog: VecDeque<RequestId>,
}

impl Window {
    /// Returns whether the request may be sent now. Otherwise it joins the backlog.
    pub(super) fn enter(&mut self, request: RequestId) -> bool {
        let has_room = self.sent.len() < WINDOW;
        if has_room {
            self.sent.push(request);
        } else {
            self.backlog.push_back(request);
        }
        has_room
    }

    /// Returns whether that has made room.
    pub(super) fn leave(&mut self, request: RequestId) -> bool {
        self.sent.extract_if(.., |other| *other == request).count() > 0
    }

    pub(super) fn pop_backlog(&mut self) -> Option<RequestId> {
        if self.sent.len() < WINDOW { self.backlog.pop_front() } else { None }
    }
}
