//! Lets many requests wait for locks without a connection for each.
//!
//! A request that waits names the server's mailbox, and travels over the shared connection. The server answers
//! `PENDING`, and later puts the outcome into the mailbox. One connection, the *reader*, fetches the outcomes of all
//! requests with `LOCK.NEXT`. Reading is also the client's sign of life: a mailbox that nobody reads expires, and its
//! requests leave their queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use redislock_engine::{Id, Moment, Terms, Via, refusal};

use super::connections::{ConnectionId, Peer, Role};
use super::context::Context;
use super::errors::{Failure, has_code, is_from_replica};
use super::mailbox_replies::{Batch, Outcome};
use super::message::{MAX_READ_WAIT, Message, NO_LOCK, Payload, RequestId};
use crate::report::Report;

/// How long the reader continues after the last wait, so that the next one needs no new connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// By how much a read may be late. A dead reader has to be replaced before its mailbox expires.
const READ_MARGIN: Duration = Duration::from_secs(1);

/// After this time without a reply, the mailbox has expired in the server, so reconnecting to it would be futile.
const EXPIRY: Duration = Duration::from_secs(7);

/// The longest backoff before the reader reconnects. Many attempts must fit in before the mailbox expires.
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_millis(250);

/// After a server has offered no mailbox, we try again after this time. The module may have been upgraded.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// If so many new mailboxes in a row are unknown to the shared connection, the two connections reach different servers.
/// Replacing the mailbox would then never end.
const MAX_MISSES: u32 = 3;

/// The mailbox at one server. It is created when it is needed, and again after it has ended.
pub(super) struct Mailbox {
    peer: Peer,
    current: Instance,
    /// How many requests in a row have got `NOMAILBOX`.
    misses: u32,
    /// Until when requests block a connection instead.
    unavailable_until: Option<Moment>,
}

/// The state that is reset when the mailbox is replaced.
#[derive(Default)]
struct Instance {
    /// `None` until the server has created the mailbox. Until then, its requests are not sent.
    name: Option<Arc<[u8]>>,
    /// The cursor of the last reply. The next read sends it back, which acknowledges that reply's outcomes.
    cursor: u64,
    /// The requests that use it, by their numbers, and thus in their order.
    requests: BTreeMap<Id, RequestId>,
    last_used: Moment,
    /// Whether the server has the setting `replicas`. Then even a request for a free lock would block, so it uses the
    /// mailbox.
    server_waits_for_replicas: bool,

    reader: Option<ConnectionId>,
    pending_read: Option<Read>,
    last_reply: Moment,
    /// How often the reader has failed since then.
    failures: u32,
    /// Whether the waiters were told that the server is unreachable.
    has_reported_outage: bool,
    /// Whether a read has timed out before. The network may just be slow, so later ones get more time.
    has_timed_out: bool,
}

#[derive(Clone, Copy)]
struct Read {
    sent: Moment,
    deadline: Moment,
}

/// News for a request that uses the mailbox.
#[derive(Clone)]
pub(super) enum Update {
    /// The mailbox exists now, so the request can be sent.
    Created,
    Finished(Outcome),
    /// The reader can't reach the server. The request keeps waiting.
    Unreachable(Failure),
    /// The reader works again, and the request is still queued.
    Reconnected,
    /// The mailbox has ended, so the request has to be made again. That creates a new one.
    Ended,
}

pub(super) type Updates = Vec<(RequestId, Update)>;

/// Its requests.
impl Mailbox {
    pub(super) fn new(peer: Peer) -> Self {
        Self { peer, current: Instance::default(), misses: 0, unavailable_until: None }
    }

    /// Returns whether this request can wait here. A nested one can't: only `LOCK.RELEASE ... ALL` would cancel its wait,
    /// and that would also end the outer hold.
    pub(super) fn accepts(&self, terms: &Terms, now: Moment) -> bool {
        !terms.is_nested() && self.unavailable_until.is_none_or(|until| until <= now)
    }

    pub(super) fn contains(&self, request: RequestId) -> bool {
        self.current.requests.contains_key(&request.number)
    }

    /// Registers a request before it is sent, since its outcome can arrive before the reply `PENDING`. Returns the
    /// arguments of its option `VIA`, or `None` if it has to wait for [`Update::Created`].
    pub(super) fn add(&mut self, request: RequestId, cx: &mut Context) -> Option<Via> {
        self.current.requests.insert(request.number, request);
        if self.current.reader.is_none() {
            self.open_reader(Duration::ZERO, cx);
        }

        Some(Via { mailbox: self.current.name.clone()?, number: request.number })
    }

    pub(super) fn remove(&mut self, request: RequestId, now: Moment) {
        if self.current.requests.remove(&request.number).is_some() {
            self.current.last_used = now;
        }
    }

    pub(super) fn server_waits_for_replicas(&self) -> bool {
        self.current.server_waits_for_replicas
    }

    pub(super) fn note_server_waits_for_replicas(&mut self) {
        self.current.server_waits_for_replicas = true;
    }

    /// Records that a request has got `PENDING`, so the server knows the mailbox.
    pub(super) fn note_pending(&mut self) {
        self.misses = 0;
    }

    /// Replaces the mailbox, because a request has got `NOMAILBOX`.
    pub(super) fn note_miss(&mut self, cx: &mut Context) -> Updates {
        self.misses += 1;
        if self.misses >= MAX_MISSES {
            self.note_unavailable("the address leads to several servers".into(), cx);
        }
        self.replace(cx)
    }

    /// Stops using mailboxes for a while. Only the first time is logged.
    fn note_unavailable(&mut self, cause: String, cx: &mut Context) {
        if self.unavailable_until.is_none() {
            cx.reports.push(Report::NoMailbox { server: self.peer.name.clone(), cause });
        }

        self.unavailable_until = Some(cx.now.after(RETRY_INTERVAL));
        self.misses = 0;
    }

    /// Gives the mailbox up. Its requests are made again, in their order.
    pub(super) fn replace(&mut self, cx: &mut Context) -> Updates {
        self.close(&Update::Ended, cx)
    }

    pub(super) fn close_if_idle(&mut self, cx: &mut Context) {
        if self.current.requests.is_empty() {
            self.close(&Update::Ended, cx);
        }
    }

    /// Stops reading, after which the server lets the mailbox expire. Returns this update for each of its requests.
    fn close(&mut self, update: &Update, cx: &mut Context) -> Updates {
        let updates = self.for_all(update);
        self.close_reader(cx);
        self.current = Instance { last_used: cx.now, ..Instance::default() };
        updates
    }

    fn for_all(&self, update: &Update) -> Updates {
        self.current.requests.values().map(|request| (*request, update.clone())).collect()
    }
}

/// Its reader.
impl Mailbox {
    pub(super) fn is_healthy(&self) -> bool {
        self.current.failures == 0
    }

    pub(super) fn reader(&self) -> Option<ConnectionId> {
        self.current.reader
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.current.pending_read.map_or(Moment::NEVER, |read| read.deadline)
    }

    /// Sends the next read, unless the reader has been closed. A read also acknowledges the outcomes of the last one.
    ///
    /// The router calls this when the reader has opened. The very first read creates the mailbox.
    pub(super) fn read(&mut self, cx: &mut Context) {
        let current = &mut self.current;
        let Some(reader) = current.reader else { return };

        let margin = if current.has_timed_out { READ_MARGIN.max(cx.node_timeout) } else { READ_MARGIN };
        let deadline = cx.now.after(MAX_READ_WAIT).after(margin);
        current.pending_read = Some(Read { sent: cx.now, deadline });
        cx.wake_by(deadline);

        let id = RequestId { group: NO_LOCK, number: cx.next_id() };
        let via = current.name.clone().map(|name| Via { mailbox: name, number: current.cursor });
        cx.connections.write(reader, id, Message { via, ..Message::new(Payload::ReadMailbox) });
    }

    /// Handles the reply to a read, and sends the next one.
    pub(super) fn handle_reply(&mut self, reply: &Value, cx: &mut Context) -> Updates {
        let Some(read) = self.current.pending_read.take() else { return Vec::new() };
        let Some(batch) = Batch::parse(reply) else { return self.handle_error_reply(reply, cx) };
        self.current.cursor = batch.cursor;
        self.current.last_reply = cx.now;
        self.current.failures = 0;

        let mut updates = Vec::new();
        if self.current.name.is_none() {
            self.current.name = Some(batch.mailbox.into());
            updates = self.for_all(&Update::Created);
        } else if self.current.has_reported_outage {
            self.current.has_reported_outage = false;
            updates = self.for_all(&Update::Reconnected);
        }

        for (number, outcome) in batch.outcomes(read.sent) {
            if let Some(request) = self.current.requests.get(&number) {
                updates.push((*request, Update::Finished(outcome)));
            }
        }

        if cx.now.since(self.current.last_used) >= IDLE_TIMEOUT {
            self.close_if_idle(cx);
        }
        self.read(cx);
        updates
    }

    /// Recovers in one of three ways. If the mailbox is gone, its requests are made again with a new one. If the server
    /// rejects the read, they are made again without one. Any other error counts as a failure of the reader.
    fn handle_error_reply(&mut self, reply: &Value, cx: &mut Context) -> Updates {
        let was_demoted = is_from_replica(reply) && self.current.name.is_some();
        if was_demoted || has_code(reply, "NOMAILBOX") {
            return self.replace(cx);
        }

        let why = match reply {
            Value::ServerError(error) => refusal(error),
            other => Failure::Rejected(format!("an answer of unknown shape: {other:?}")),
        };

        match why {
            Failure::Rejected(cause) => {
                self.note_unavailable(cause, cx);
                self.replace(cx)
            }
            transient => self.handle_reader_failure(&transient, cx),
        }
    }

    /// Replaces the reader if its read has timed out.
    pub(super) fn check_deadline(&mut self, cx: &mut Context) -> Updates {
        let Some(read) = self.current.pending_read.filter(|read| read.deadline <= cx.now) else {
            return Vec::new();
        };
        self.current.has_timed_out = true;

        // The waiters are told from the second failure on. A timeout has taken seconds, so it counts once more than usual.
        self.current.failures += 1;
        self.handle_reader_failure(&Failure::silent(read.deadline.since(read.sent)), cx)
    }

    /// Reconnects, and continues with the same cursor, so that no outcome and no queue position is lost.
    pub(super) fn handle_reader_failure(&mut self, why: &Failure, cx: &mut Context) -> Updates {
        if self.current.name.is_none() {
            // The mailbox was never created, so its requests were never sent, and have no position to keep.
            return self.close(&Update::Finished(Outcome::Failed(why.clone())), cx);
        }
        // Reconnecting is futile if nobody waits, or if the server has let the mailbox expire.
        if self.current.requests.is_empty() || cx.now.since(self.current.last_reply) >= EXPIRY {
            return self.replace(cx);
        }

        self.close_reader(cx);
        self.current.failures += 1;

        // One closed connection is no outage yet.
        let is_outage = self.current.failures > 1;
        let delay = if is_outage { cx.jitter(MAX_RECONNECT_BACKOFF) } else { Duration::ZERO };
        self.open_reader(delay, cx);

        if is_outage && !self.current.has_reported_outage {
            self.current.has_reported_outage = true;
            return self.for_all(&Update::Unreachable(why.clone()));
        }
        Vec::new()
    }

    fn open_reader(&mut self, delay: Duration, cx: &mut Context) {
        self.current.reader = Some(cx.connections.open(&self.peer, Role::MailboxReader, delay));
    }

    fn close_reader(&mut self, cx: &mut Context) {
        self.current.pending_read = None;
        if let Some(reader) = self.current.reader.take() {
            cx.connections.close(reader);
        }
    }
}
