//! The connection that all non-blocking requests to one server share, and what it shows about that server's health.
//!
//! A connection is *silent* from a timeout until its next reply. That has two causes that look alike: the server hangs, or
//! only this connection is dead. Closing it would end the *sessions*, the leases that are bound to it. So a *spare* is opened
//! beside it, and takes over only if the server accepts that while the first connection stays silent.

use std::time::Duration;

use redislock_engine::{Ask, Moment};

use super::connections::{Connection, ConnectionId, Peer, Role};
use super::context::Context;
use super::errors::Failure;
use super::request::Request;
use crate::report::Report;

/// A silent connection is closed after this time, even if no spare has opened. Until then, a server that has only
/// stalled can still run its commands in order.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(10);

/// The first backoff after a failure to connect, which prevents a busy loop. It doubles each time.
const FIRST_BACKOFF: Duration = Duration::from_millis(20);

/// The longest one, so that a server that is back is found soon.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// If a renewal is stuck, the spare takes over after its timeout divided by this, so that a retry can still save the lease.
const RENEWAL_GRACE_DIVISOR: u32 = 4;

pub(super) struct SharedConnection {
    peer: Peer,
    id: Option<ConnectionId>,
    spare: Option<Spare>,
    connect_failure: Option<ConnectFailure>,
    /// When the first request was made that has timed out since the last reply.
    silent_since: Option<Moment>,
    last_reply: Option<Moment>,
    /// When the server last replied to a request that the next ones had to wait for. Their timeouts count from then,
    /// because with the setting `replicas` each request can take a round trip to the replicas.
    last_progress: Moment,
}

/// The last attempt to connect has failed.
struct ConnectFailure {
    why: Failure,
    max_backoff: Duration,
}

struct Spare {
    id: ConnectionId,
    /// How long the silent connection may still take once the spare is open.
    grace: Duration,
    /// `NEVER` until the spare is open.
    takes_over_at: Moment,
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
        self.spare.as_ref().map_or(Moment::NEVER, |spare| spare.takes_over_at)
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

        // A timeout causes pings, and releases that no holder waits for. If their replies extended the next deadline, a
        // network that is too slow would go unnoticed.
        let Some(request) = request else { return };
        let has_time_to_retry = request.give_up_at != request.created_at;
        let is_cleanup = request.is_release_or_downgrade() && !has_time_to_retry;
        if !request.is_ping() && !is_cleanup {
            self.last_progress = cx.now;
        }
    }

    pub(super) fn note_timeout(&mut self, request: &Request) {
        self.silent_since.get_or_insert(request.created_at);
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

    /// Opens a spare `after` a delay, because the silence holds up this request. If there is one, it may take over
    /// sooner.
    pub(super) fn open_spare(
        &mut self,
        request: &Request,
        has_sessions: bool,
        after: Duration,
        cx: &mut Context,
    ) {
        let is_open = self.connection(cx).is_some_and(|connection| connection.is_open);

        // Replacing the connection ends all sessions. We accept that only to keep an ordinary lease from expiring.
        let is_lease_at_risk = matches!(request.operation, Ask::Renew { .. }) && !request.terms.session;
        if !is_open || (has_sessions && !is_lease_at_risk) {
            return;
        }

        // Closing the connection fails its other requests, so they get their full timeout, unless a lease is at risk.
        let grace = if is_lease_at_risk { request.timeout / RENEWAL_GRACE_DIVISOR } else { cx.node_timeout };
        let spare = self.spare.get_or_insert_with(|| {
            let id = cx.connections.open(&self.peer, Role::Spare, after);
            Spare { id, grace, takes_over_at: Moment::NEVER }
        });

        spare.grace = spare.grace.min(grace);
        let is_spare_open = spare.takes_over_at != Moment::NEVER;
        if is_spare_open {
            spare.takes_over_at = spare.takes_over_at.min(cx.now.after(grace));
            cx.wake_by(spare.takes_over_at);
        }
    }

    pub(super) fn spare_opened(&mut self, cx: &mut Context) {
        if let Some(spare) = &mut self.spare {
            spare.takes_over_at = cx.now.after(spare.grace);
            cx.wake_by(spare.takes_over_at);
        }
    }

    pub(super) fn close_spare(&mut self, cx: &mut Context) {
        if let Some(spare) = self.spare.take() {
            cx.connections.close(spare.id);
        }
    }

    /// Lets the spare take over if its time has come. Returns the silent connection, which has to be closed.
    pub(super) fn replace_if_silent(&mut self, cx: &mut Context) -> Option<ConnectionId> {
        let spare = self.spare.take_if(|spare| spare.takes_over_at <= cx.now)?;
        self.opened();
        cx.connections.make_shared(spare.id);
        self.id.replace(spare.id)
    }

    fn connection<'a>(&self, cx: &'a Context) -> Option<&'a Connection> {
        cx.connections.get(self.id?)
    }
}
