//! The state of one request: what it is, where it is, and how often it was sent.
//!
//! After a failure, this decides what is safe. A request that was never written can be retried or dropped. One that was
//! written may still run, so it is resent only if it is idempotent.

use std::sync::LazyLock;

use redislock_engine::{Ask, Id, Moment, Terms, Transmit};

use super::connections::ConnectionId;
use super::context::Context;
use super::message::{Message, NO_LOCK, Payload, RequestId};
use super::redirects::Redirects;
use super::timer::Timer;

pub(super) struct Request {
    pub(super) id: RequestId,
    pub(super) node: usize,
    pub(super) message: Message,
    pub(super) timer: Timer,

    /// The server that it was last routed to.
    pub(super) server: usize,
    /// The server that it must go to, whatever its key.
    pub(super) target: Option<usize>,
    pub(super) redirects: Redirects,
    /// The connection in whose queue it is.
    connection: Option<ConnectionId>,
    /// How many written copies may have run, or may yet.
    times_sent: u32,

    /// Whether its sender has had the result. If it is still pending then, it *continues in the background*.
    pub(super) has_result: bool,
    /// For a grant through a mailbox: a moment from which the lease lasts for its TTL.
    pub(super) lease_start: Option<Moment>,
}

/// What it is.
impl Request {
    pub(super) fn new(node: usize, payload: Payload, cx: &mut Context) -> Self {
        let transmit = if let Payload::Lock(transmit) = &payload { Some(transmit) } else { None };

        Self {
            id: RequestId { group: transmit.map_or(NO_LOCK, Transmit::group), number: cx.next_id() },
            node,
            timer: Timer::start(transmit.map(Transmit::question), cx),
            message: Message::new(payload),
            server: node,
            target: None,
            redirects: Redirects::default(),
            connection: None,
            times_sent: 0,
            has_result: false,
            lease_start: None,
        }
    }

    /// Returns the coordinator's payload, if this is a lock's request.
    pub(super) fn transmit(&self) -> Option<&Transmit> {
        if let Payload::Lock(transmit) = &self.message.payload { Some(transmit) } else { None }
    }

    /// Returns the lock operation that it performs, or `Other`.
    pub(super) fn operation(&self) -> Ask {
        match &self.message.payload {
            Payload::Lock(transmit) => transmit.question().ask,
            Payload::Ping => Ask::Ping,
            _ => Ask::Other,
        }
    }

    /// Returns the keys, owner and TTL of its lock. They are empty if it belongs to no lock.
    pub(super) fn terms(&self) -> &Terms {
        static EMPTY: LazyLock<Terms> = LazyLock::new(Terms::default);

        self.transmit().map_or(&EMPTY, |transmit| &transmit.question().terms)
    }

    /// Returns the coordinator's number for it. Copies of a release on different connections have the same one.
    pub(super) fn serial(&self) -> Option<Id> {
        Some(self.transmit()?.question().serial)
    }

    /// Returns whether it waits in a lock's queue.
    pub(super) fn is_wait(&self) -> bool {
        matches!(self.operation(), Ask::Queue { .. })
    }

    pub(super) fn is_ping(&self) -> bool {
        self.operation() == Ask::Ping
    }

    pub(super) fn is_release(&self) -> bool {
        self.operation() == Ask::Release
    }

    /// Both are idempotent, and other clients wait for them. So they are resent until the server replies.
    pub(super) fn is_release_or_downgrade(&self) -> bool {
        self.operation().gives_back()
    }

    /// Returns whether it is of a kind that follows a timeout: a ping, or the release that undoes a failed attempt.
    ///
    /// Such a release differs from a holder's in that its sender does not wait out an outage. The same test also matches
    /// downgrades.
    pub(super) fn is_housekeeping(&self) -> bool {
        self.is_ping() || (self.is_release_or_downgrade() && self.timer.give_up_at.is_none())
    }

    /// Returns whether it takes, changes or ends a lease without waiting in a queue.
    pub(super) fn changes_lease(&self) -> bool {
        !matches!(self.operation(), Ask::Queue { .. } | Ask::Ping | Ask::Other)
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

    pub(super) fn times_sent(&self) -> u32 {
        self.times_sent
    }

    pub(super) fn was_sent(&self) -> bool {
        self.times_sent > 0
    }

    /// Returns its transmit if it is a renewal that was sent. A late one can shorten the lease.
    pub(super) fn sent_renewal(&self) -> Option<Transmit> {
        let is_renewal = matches!(self.operation(), Ask::Renew { .. } | Ask::Confirm { .. });

        self.transmit().filter(|_| is_renewal && self.was_sent()).cloned()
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
