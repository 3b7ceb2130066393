//! Keeps a burst of requests for uncontended locks from delaying renewals.
//!
//! With the setting `replicas`, a request blocks its connection until the replicas have confirmed the grant. A burst
//! would take one round trip for each request, and renewals would wait behind it. A request that names a mailbox is
//! answered `PENDING` at once, and shares its confirmation with the others.
//!
//! The locker does not know the setting. So when requests pile up, they name a mailbox that does not exist. A server
//! without the setting answers as usual, which costs neither a round trip nor a connection. A server with it answers
//! `NOMAILBOX` and changes nothing. From then on all requests use the real mailbox, for as long as that is open.

use std::collections::VecDeque;
use std::time::Duration;

use super::message::RequestId;

/// A request counts as part of a burst if so many are unanswered on its connection.
pub(super) const BURST_SIZE: usize = 2;

/// How long a server waits for its replicas before it replies `NOREPLICAS`. The client must not time out sooner.
pub(super) const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);

/// No server gives a mailbox this name.
pub(super) const DUMMY_MAILBOX: &[u8] = b"0";

/// Limits the requests with `SESSION` that are in flight, and so the round trips that a renewal has to wait for.
const WINDOW_SIZE: usize = 32;

/// Throttles requests with `SESSION`, which can't use a mailbox. They wait here, so that renewals and releases go
/// ahead.
#[derive(Default)]
pub(super) struct SessionWindow {
    sent: Vec<RequestId>,
    backlog: VecDeque<RequestId>,
}

impl SessionWindow {
    /// Returns whether the request may be sent now. Otherwise it joins the backlog.
    pub(super) fn enter(&mut self, request: RequestId) -> bool {
        let has_room = self.sent.len() < WINDOW_SIZE;
        if has_room {
            self.sent.push(request);
        } else {
            self.backlog.push_back(request);
        }
        has_room
    }

    /// Removes a finished request. Returns whether it was in the window.
    pub(super) fn leave(&mut self, request: RequestId) -> bool {
        self.sent.extract_if(.., |other| *other == request).count() > 0
    }

    /// Returns the next request of the backlog, if the window has room.
    ///
    /// This does not take that room, because the request may have ended in the meantime. If it has not, the caller
    /// routes it again, and it takes its place through `enter`.
    pub(super) fn pop_backlog(&mut self) -> Option<RequestId> {
        if self.sent.len() < WINDOW_SIZE { self.backlog.pop_front() } else { None }
    }
}
