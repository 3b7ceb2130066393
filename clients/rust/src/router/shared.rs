//! Keeps the connection that all non-blocking requests to one server share, and tracks whether that server is reachable.
//! Requests for an unreachable server can then fail at once, instead of each waiting for its timeout.
//!
//! | state | begins | ends |
//! |---|---|---|
//! | healthy | at first | with one of the other states |
//! | can't connect | when an attempt to connect fails | when a later attempt succeeds |
//! | silent | when a request times out | with any reply, or a new connection, such as a [`Spare`] |

use std::time::Duration;

use redislock_engine::Moment;

use super::connections::{Connection, ConnectionId, Peer, Role};
use super::context::Context;
use super::errors::Failure;
use super::request::Request;
use super::spare::{Spare, grace_period_for};
use crate::report::Report;

/// The timer of a request that continues in the background. When it runs out, [`timeouts`](super::timeouts) closes the
/// connection. It is long, so that a server that has only stalled keeps its connection and its sessions.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(10);

/// The first backoff after a failure to connect, which prevents a busy loop. It doubles each time.
const FIRST_BACKOFF: Duration = Duration::from_millis(20);

/// The longest one, so that a server that is back is found soon.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

pub(super) struct SharedConnection {
    peer: Peer,
    id: Option<ConnectionId>,
    spare: Option<Spare>,
    connect_failure: Option<ConnectFailure>,
    /// While the connection is silent: the creation time of the request whose timeout began the silence.
    silent_since: Option<Moment>,
    last_reply: Option<Moment>,
    /// Like `last_reply`, but without replies to [housekeeping](Request::is_housekeeping). Each other reply restarts
    /// the timeouts of the requests behind it, so that a long pipeline does not time out while the server works through
    /// it.
    last_progress: Moment,
}

/// The last attempt to connect has failed.
struct ConnectFailure {
    why: Failure,
    max_backoff: Duration,
}

impl SharedConnection {
    pub(super) fn new(peer: Peer) -> Self {
        Self {
            peer,
            id: None,
            spare: None,
            connect_failure: None,
            silent_since: None,
            last_reply: None,
            last_progress: Moment::default(),
        }
    }

    pub(super) fn id(&self) -> Option<ConnectionId> {
        self.id
    }

    pub(super) fn get_or_open(&mut self, cx: &mut Context) -> ConnectionId {
        *self.id.get_or_insert_with(|| cx.connections.open(&self.peer, Role::Shared, Duration::ZERO))
    }

    pub(super) fn unanswered(&self, cx: &Context) -> usize {
        self.connection(cx).map_or(0, |connection| connection.queue.len())
    }

    /// Why the server is known to be unreachable. Requests for such a server fail at once.
    pub(super) fn failure(&self, cx: &Context) -> Option<Failure> {
        if let Some(error) = self.connect_error() {
            return Some(error);
        }

        let is_unresponsive = self.silent_since.is_some_and(|since| cx.now.since(since) >= cx.node_timeout);
        is_unresponsive.then(|| Failure::Unreachable("has not answered lately".into()))
    }

    pub(super) fn connect_error(&self) -> Option<Failure> {
        self.connect_failure.as_ref().map(|failure| failure.why.clone())
    }

    pub(super) fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.connect_failure.is_none() && !self.is_silent()
    }

    pub(super) fn has_replied_within(&self, limit: Duration, now: Moment) -> bool {
        self.last_reply.is_some_and(|last_reply| now.since(last_reply) < limit)
    }

    pub(super) fn last_progress(&self) -> Moment {
        self.last_progress
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.spare.as_ref().map_or(Moment::NEVER, Spare::takes_over_at)
    }

    pub(super) fn opened(&mut self) {
        self.connect_failure = None;
        self.silent_since = None;
    }

    /// Records a reply, which shows that the connection works. `request` is `None` if nobody waits for it any more.
    pub(super) fn note_reply(&mut self, request: Option<&Request>, cx: &mut Context) {
        self.last_reply = Some(cx.now);
        self.silent_since = None;
        self.close_spare(cx);

        // Each timeout causes housekeeping. If that counted as progress, it would extend the next request's timeout, and
        // hide a network that is too slow.
        if request.is_some_and(|request| !request.is_housekeeping()) {
            self.last_progress = cx.now;
        }
    }

    pub(super) fn note_timeout(&mut self, request: &Request) {
        self.silent_since.get_or_insert(request.timer.created_at);
    }

    /// Reconnects, at once if the connection was open, and otherwise after a backoff. Requests wait for the first
    /// attempt, so a connection that was closed for being idle causes no error.
    pub(super) fn closed(&mut self, id: ConnectionId, was_open: bool, why: &Failure, cx: &mut Context) {
        let server = self.peer.name.clone();
        if was_open {
            cx.reports.push(Report::ConnectionLost { server: server.clone(), why: why.clone() });
        }

        // Another connection has taken its place already.
        if self.id != Some(id) {
            return;
        }

        let max_backoff = if was_open {
            Duration::ZERO
        } else if let Some(connect_failure) = &self.connect_failure {
            MAX_BACKOFF.min(connect_failure.max_backoff * 2)
        } else {
            cx.reports.push(Report::NoConnection { server, why: why.clone() });
            FIRST_BACKOFF
        };
        self.close_spare(cx);
        self.connect_failure = (!was_open).then(|| ConnectFailure { why: why.clone(), max_backoff });

        let delay = cx.jitter(max_backoff);
        self.id = Some(cx.connections.open(&self.peer, Role::Shared, delay));
    }

    /// Opens a spare after `delay`, if this stuck request is worth one. An existing spare is reused.
    pub(super) fn open_spare(
        &mut self,
        request: &Request,
        has_sessions: bool,
        delay: Duration,
        cx: &mut Context,
    ) {
        // While we are still connecting, a second attempt would do no better.
        let is_open = self.connection(cx).is_some_and(|connection| connection.is_open);
        if !is_open {
            return;
        }

        let Some(grace_period) = grace_period_for(request, has_sessions, cx) else { return };
        match &mut self.spare {
            Some(spare) => spare.limit_grace_period(grace_period, cx),
            None => {
                let id = cx.connections.open(&self.peer, Role::Spare, delay);
                self.spare = Some(Spare::new(id, grace_period));
            }
        }
    }

    pub(super) fn spare_opened(&mut self, cx: &mut Context) {
        if let Some(spare) = &mut self.spare {
            spare.start_grace_period(cx);
        }
    }

    pub(super) fn close_spare(&mut self, cx: &mut Context) {
        if let Some(spare) = self.spare.take() {
            cx.connections.close(spare.id);
        }
    }

    /// Lets the spare take over if its time has come. Returns the silent connection, which has to be closed.
    pub(super) fn replace_if_silent(&mut self, cx: &mut Context) -> Option<ConnectionId> {
        let spare = self.spare.take_if(|spare| spare.takes_over_at() <= cx.now)?;
        self.opened();
        cx.connections.make_shared(spare.id);
        self.id.replace(spare.id)
    }

    fn connection<'a>(&self, cx: &'a Context) -> Option<&'a Connection> {
        cx.connections.get(self.id?)
    }
}
