//! Joins the coordinator, which decides on locks, to the router, which chooses connections.
//!
//! Neither does any input or output. The driver runs the engine on real sockets, and the simulation runs the same engine
//! in a simulated world.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use redislock_engine::{
    Call, Config, Coordinator, Ending, Error, Event, Identity, Moment, Report as LockReport, Terms, Votes,
};

use crate::late_releases::LateReleases;
use crate::report::Report;
use crate::router::connections::ConnectionId;
use crate::router::message::RequestId;
use crate::router::{self, Replies, Router};

/// How often the connections of sessions are used. A server's shortest `timeout` for idle connections is a second.
const KEEP_SESSIONS: Duration = Duration::from_millis(500);

/// A call ends with a majority. A flush gives the other nodes half the node timeout to follow, but no more than this.
const LONGEST_GRACE: Duration = Duration::from_secs(1);

/// Something that a caller can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Operation {
    Lock(Call),
    Commands(RequestId),
    /// Ends when no release is under way, and the nodes that answer in time have all leases.
    Flush(u64),
}

/// How an operation ends.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Done(Call, Result<(), Error>),
    /// The owner's holds have changed while a nested request waited. It has to be made again.
    Retry,
    Replies(Replies),
    Flushed,
}

pub(crate) struct Engine {
    pub(crate) coordinator: Coordinator,
    pub(crate) router: Router,
    pub(crate) outcomes: Vec<(Operation, Outcome)>,
    pub(crate) reports: Vec<Report>,
    names: Arc<[String]>,
    now: Moment,
    flushes: Vec<Operation>,
    last_flush: u64,
    grace: Duration,
    /// Until when a flush waits for the nodes that the last call has not needed.
    grace_ends: Moment,
    late_releases: LateReleases,
    keep_alive_at: Moment,
}

impl Engine {
    pub(crate) fn new(config: Config, router: Router) -> Self {
        Self {
            names: config.nodes.clone().into(),
            grace: LONGEST_GRACE.min(config.node_timeout / 2),
            grace_ends: Moment::default(),
            late_releases: LateReleases::default(),
            coordinator: Coordinator::new(config),
            router,
            outcomes: Vec::new(),
            reports: Vec::new(),
            now: Moment::default(),
            flushes: Vec::new(),
            last_flush: 0,
            keep_alive_at: Moment::NEVER,
        }
    }

    pub(crate) fn with_coordinator<T>(&mut self, input: impl FnOnce(&mut Coordinator, Moment) -> T) -> T {
        input(&mut self.coordinator, self.now)
    }

    /// It must be called before each input.
    pub(crate) fn set_time(&mut self, now: Moment) {
        self.now = now;
        self.router.set_time(now);
    }

    pub(crate) fn acquire(&mut self, terms: Terms, permits: u32) -> Call {
        if terms.session {
            self.keep_alive_at = self.keep_alive_at.min(self.now.after(KEEP_SESSIONS));
            self.router.set_has_sessions(true);
        }

        self.coordinator.acquire_with(
            terms,
            permits,
            |node, terms| self.router.can_queue(node, terms),
            self.now,
        )
    }

    /// The caller is gone.
    pub(crate) fn cancel(&mut self, operation: Operation) {
        match operation {
            Operation::Lock(call) => self.coordinator.cancel(call, self.now),
            Operation::Commands(request) => self.router.withdraw_commands(request),
            Operation::Flush(_) => self.flushes.retain(|other| *other != operation),
        }
    }

    pub(crate) fn flush(&mut self) -> Operation {
        self.last_flush += 1;
        self.flushes.push(Operation::Flush(self.last_flush));
        Operation::Flush(self.last_flush)
    }

    /// Ends all waits. The operation ends when they have left their queues, and no other release is under way.
    pub(crate) fn close(&mut self) -> Operation {
        self.coordinator.end_waits(self.now);
        self.settle();
        self.router.close_idle_mailboxes();
        self.flush()
    }

    /// The Sentinels of this node have named another primary.
    pub(crate) fn fail_over(&mut self, node: usize) {
        self.reports.push(Report::Failover { server: self.names[node].clone() });
        self.router.abandon(node);
        self.settle();
        self.coordinator.handle_failover(self.now);
    }

    /// Why no majority is reachable, if that keeps a request waiting.
    pub(crate) fn outage(&self) -> Option<Votes> {
        let terms = self.coordinator.any_request()?;

        let mut votes = Votes::new(self.names.clone());
        for node in 0..self.names.len() {
            if let Some(why) = self.router.failure(node, terms) {
                votes.set(node, why);
            }
        }
        votes.are_blocked_by(|_| true).then_some(votes)
    }

    /// A connection is open. `identity` names its server, if there are several nodes and the connection carries votes.
    pub(crate) fn handle_open(&mut self, connection: ConnectionId, node: usize, identity: Option<Identity>) {
        let admitted = if self.router.is_shared(connection) {
            self.coordinator.handle_connect(node, identity, self.now)
        } else {
            self.coordinator.identify(node, identity)
        };

        match admitted {
            Ok(()) => self.router.handle_open(connection),
            Err(why) => self.router.close(connection, &why),
        }
    }

    pub(crate) fn poll_timeout(&self) -> Moment {
        let is_in_grace = !self.flushes.is_empty() && self.now < self.grace_ends;
        let flush = if is_in_grace { self.grace_ends } else { Moment::NEVER };

        let own = flush.min(self.keep_alive_at).min(self.late_releases.next_expiry());
        self.coordinator.poll_timeout().min(self.router.poll_timeout()).min(own)
    }

    /// Stops waiting for the releases of leases that end by this moment.
    pub(crate) fn give_up_releases(&mut self, until: Moment) {
        self.reports.extend(self.late_releases.expire(until).map(ended));
    }

    pub(crate) fn handle_timeout(&mut self) {
        self.router.handle_timeout();
        self.coordinator.handle_timeout(self.now);
        self.give_up_releases(self.now);

        if self.keep_alive_at <= self.now {
            self.keep_alive_at = Moment::NEVER;
            self.router.set_has_sessions(self.coordinator.has_sessions());

            if self.coordinator.has_sessions() {
                self.keep_alive_at = self.now.after(KEEP_SESSIONS);
                self.router.keep_alive();
            }
        }
    }

    /// Works off all that follows from the inputs so far. It must be called after each of them.
    pub(crate) fn settle(&mut self) {
        loop {
            while let Some(transmit) = self.coordinator.poll_transmit() {
                self.router.submit(transmit);
            }
            while let Some(event) = self.coordinator.poll_event() {
                self.take_event(event);
            }
            let Some(event) = self.router.poll_event() else { break };
            self.pass_on(event);
        }

        self.reports.extend(self.router.take_reports());
        if !self.flushes.is_empty() && self.is_flushed() {
            self.outcomes.extend(take(&mut self.flushes).into_iter().map(|flush| (flush, Outcome::Flushed)));
        }
    }

    /// A lock that outlives its process should be at all nodes. On a bare majority it would not survive a restart.
    fn is_flushed(&self) -> bool {
        !self.router.has_releases() && (self.grace_ends <= self.now || !self.router.has_lease_requests())
    }

    fn take_event(&mut self, event: Event) {
        match event {
            Event::Done(call, result) => {
                if result.is_ok() && self.names.len() > 1 {
                    self.grace_ends = self.now.after(self.grace);
                }
                self.outcomes.push((Operation::Lock(call), Outcome::Done(call, result)));
            }
            Event::Retry(call) => self.outcomes.push((Operation::Lock(call), Outcome::Retry)),
            Event::Report(report) => {
                if let LockReport::NotReleased { terms, votes, lease_ends } = &report {
                    self.late_releases.add(terms.clone(), votes, *lease_ends);
                }
                self.reports.push(Report::Lock(report));
            }
            _ => {}
        }
    }

    fn pass_on(&mut self, event: router::Event) {
        use router::Event::{ConnectedUntil, Delivered, Disconnected, Pong, Replied, Stray, Waiting};

        match event {
            Replied(request, replies) => {
                self.outcomes.push((Operation::Commands(request), Outcome::Replies(replies)))
            }
            Delivered(transmit, delivery) => {
                self.reports
                    .extend(self.late_releases.handle_answer(transmit.question(), &delivery).map(ended));
                self.coordinator.handle_delivery(&transmit, delivery, self.now);
            }
            Waiting(transmit, vote) => self.coordinator.handle_waiting(&transmit, vote, self.now),
            Stray(transmit) => self.coordinator.handle_stray(&transmit, self.now),
            Disconnected { node } => self.coordinator.handle_disconnect(node, self.now),
            ConnectedUntil { node, until } => self.coordinator.set_connected_until(node, until),
            Pong { node, sent } => self.coordinator.handle_pong(node, sent, self.now),
        }
    }
}

fn ended(ending: Ending) -> Report {
    Report::Lock(LockReport::Ended(ending))
}
