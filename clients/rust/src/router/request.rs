//! The state of one request: where it is, how often it was sent, and when it times out.
//!
//! After a failure, this decides what is safe. A request that was never written can be retried or dropped. One that was
//! written may still run, so it is resent only if it is idempotent.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use redislock_engine::{Ask, Delivery, Id, Moment, Terms, Transmit};

use super::connections::ConnectionId;
use super::context::Context;
use super::errors::Failure;
use super::message::{Message, NO_LOCK, Payload, RequestId};
use super::{Event, RequestResult};

/// The shortest backoff after a transient error, which prevents a busy loop.
const MIN_BACKOFF: Duration = Duration::from_millis(20);

/// The longest one, so that a request soon notices that the server has recovered.
const MAX_BACKOFF: Duration = Duration::from_millis(200);

pub(super) struct Request {
    pub(super) id: RequestId,
    pub(super) node: usize,
    pub(super) message: Message,
    /// The lock operation that it performs, or `Other`.
    pub(super) operation: Ask,
    /// The keys, owner and TTL of its lock. They are empty if it belongs to no lock.
    pub(super) terms: Arc<Terms>,

    pub(super) created_at: Moment,
    /// How long to wait for the replies to one attempt.
    pub(super) timeout: Duration,
    /// Until when the sender waits out an outage, in which the request is retried or stays queued. Only a holder's
    /// release and the application's commands may have time for that. For other requests, it equals `created_at`.
    pub(super) give_up_at: Moment,
    /// Its one timer: when the current attempt times out, or the backoff ends.
    deadline: Moment,
    /// Whether `deadline` is the end of a backoff, rather than the timeout of an attempt.
    pub(super) is_backing_off: bool,

    /// The server that it was last routed to.
    pub(super) server: usize,
    /// The server that it must go to, whatever its key.
    pub(super) target: Option<usize>,
    /// The connection in whose queue it is.
    connection: Option<ConnectionId>,
    /// How many written copies may have run, or may yet.
    times_sent: u32,
    /// How many of a cluster's redirections it has followed.
    pub(super) redirects: u32,
    /// The replies so far, if a cluster has redirected only some of the commands.
    pub(super) earlier_replies: Vec<Value>,

    /// Whether it has had its result. That may be a timeout, after which it continues in the background.
    pub(super) has_result: bool,
    /// For a grant through a mailbox: a moment from which the lease lasts for its TTL.
    pub(super) lease_start: Option<Moment>,
}

/// What it is.
impl Request {
    pub(super) fn new(node: usize, payload: Payload, cx: &mut Context) -> Self {
        // The coordinator sets the operation and the times for a lock's request. All others get defaults.
        let (group, operation, of_lock) = match &payload {
            Payload::Lock(transmit) => (transmit.group(), transmit.question().ask, Some(transmit.question())),
            Payload::Ping => (NO_LOCK, Ask::Ping, None),
            _ => (NO_LOCK, Ask::Other, None),
        };

        let timeout = of_lock.map_or(cx.node_timeout, |it| it.limit);
        let deadline = cx.now.after(timeout);
        cx.wake_by(deadline);

        Self {
            id: RequestId { group, number: cx.next_id() },
            node,
            operation,
            terms: of_lock.map_or_else(Arc::default, |it| it.terms.clone()),
            created_at: of_lock.map_or(cx.now, |it| it.asked),
            timeout,
            give_up_at: of_lock.map_or(cx.now, |it| it.retry_until),
            message: Message::new(payload),
            deadline,
            is_backing_off: false,
            server: node,
            target: None,
            connection: None,
            times_sent: 0,
            redirects: 0,
            earlier_replies: Vec::new(),
            has_result: false,
            lease_start: None,
        }
    }

    /// Returns the coordinator's payload, if this is a lock's request.
    pub(super) fn transmit(&self) -> Option<&Transmit> {
        if let Payload::Lock(transmit) = &self.message.payload { Some(transmit) } else { None }
    }

    /// Returns the coordinator's number for it. Copies of a release on different connections have the same one.
    pub(super) fn serial(&self) -> Option<Id> {
        Some(self.transmit()?.question().serial)
    }

    /// Returns whether it waits in a lock's queue.
    pub(super) fn is_wait(&self) -> bool {
        matches!(self.operation, Ask::Queue { .. })
    }

    pub(super) fn is_ping(&self) -> bool {
        self.operation == Ask::Ping
    }

    pub(super) fn is_release(&self) -> bool {
        self.operation == Ask::Release
    }

    /// Both are idempotent, and other clients wait for them. So they are resent until the server replies.
    pub(super) fn is_release_or_downgrade(&self) -> bool {
        matches!(self.operation, Ask::Release | Ask::Downgrade)
    }

    /// Returns whether it is of a kind that follows a timeout: a ping, or the release that undoes a failed attempt.
    ///
    /// Such a release differs from a holder's in that its sender does not wait out an outage. The same test also matches
    /// downgrades.
    pub(super) fn is_housekeeping(&self) -> bool {
        let waits_out_outage = self.give_up_at != self.created_at;
        self.is_ping() || (self.is_release_or_downgrade() && !waits_out_outage)
    }

    /// Returns whether it takes, changes or ends a lease without waiting in a queue.
    pub(super) fn changes_lease(&self) -> bool {
        !matches!(self.operation, Ask::Queue { .. } | Ask::Ping | Ask::Other)
    }

    /// Returns the event that takes this result to the sender. The router's own requests need none.
    pub(super) fn result_event(&self, result: RequestResult) -> Option<Event> {
        match &self.message.payload {
            Payload::Lock(transmit) => {
                let delivery =
                    Delivery { replies: result, sent: self.times_sent, lease_start: self.lease_start };
                Some(Event::Delivered(transmit.clone(), delivery))
            }
            Payload::Commands { .. } => Some(Event::Replied(self.id, result)),
            _ => None,
        }
    }
}

/// Where it is.
impl Request {
    pub(super) fn connection(&self) -> Option<ConnectionId> {
        self.connection
    }

    pub(super) fn names_mailbox(&self) -> bool {
        self.message.via.is_some()
    }

    pub(super) fn was_sent(&self) -> bool {
        self.times_sent > 0
    }

    /// Returns its transmit if it is a renewal that was sent. A late one can shorten the lease.
    pub(super) fn sent_renewal(&self) -> Option<Transmit> {
        let is_renewal = matches!(self.operation, Ask::Renew { .. } | Ask::Confirm { .. });

        self.transmit().filter(|_| is_renewal && self.was_sent()).cloned()
    }

    pub(super) fn was_resent(&self) -> bool {
        self.times_sent > 1
    }

    /// Puts it into the queue of a connection, and writes it if that is open.
    pub(super) fn attach(&mut self, id: ConnectionId, cx: &mut Context) {
        let connection = cx.connections.enqueue(id, self.id);
        self.connection = Some(id);
        self.server = connection.server;

        if connection.is_open {
            self.times_sent += 1;
            cx.connections.write(id, self.id, self.message.clone());
        }
    }

    /// Takes it out of its connection's queue. Unlike `mark_not_run`, this still counts a written copy as sent. Unlike
    /// `forget_route`, it keeps the target of a redirection.
    pub(super) fn detach(&mut self, cx: &mut Context) {
        if let Some(connection) = self.connection.take() {
            cx.connections.dequeue(connection, self.id);
        }
    }

    /// Counts the last copy as not sent, because the server has replied that it did not run it.
    pub(super) fn mark_not_run(&mut self, cx: &mut Context) {
        self.times_sent -= 1;
        self.message.via = None;
        self.detach(cx);
    }

    /// Takes it off its connection, so that its server is looked up again.
    pub(super) fn forget_route(&mut self, cx: &mut Context) {
        self.target = None;
        self.message.needs_asking = false;
        self.detach(cx);
    }
}

/// When it times out.
impl Request {
    pub(super) fn deadline(&self) -> Moment {
        self.deadline
    }

    pub(super) fn set_deadline(&mut self, deadline: Moment, cx: &mut Context) {
        self.deadline = deadline;
        cx.wake_by(deadline);
    }

    pub(super) fn set_deadline_in(&mut self, time: Duration, cx: &mut Context) {
        self.set_deadline(cx.now.after(time), cx);
    }

    /// Returns whether it is still pending, although its sender has been told that it has failed.
    pub(super) fn is_in_background(&self) -> bool {
        self.has_result
    }

    /// Returns the failure for a timeout. It names the whole time that the sender has allowed.
    pub(super) fn timeout_failure(&self) -> Failure {
        Failure::silent(self.timeout.max(self.give_up_at.since(self.created_at)))
    }

    /// Returns whether this failure is transient, and there is time left to retry.
    pub(super) fn may_retry(&self, failure: &Failure, now: Moment) -> bool {
        now < self.give_up_at && matches!(failure, Failure::Unreachable(_))
    }

    /// Takes it off its connection. It is routed again after a random delay.
    pub(super) fn back_off(&mut self, cx: &mut Context) {
        self.forget_route(cx);
        self.redirects = 0;
        self.is_backing_off = true;

        let delay = MIN_BACKOFF + cx.jitter(MAX_BACKOFF - MIN_BACKOFF);
        self.set_deadline(cx.now.after(delay).min(self.give_up_at), cx);
    }
}
