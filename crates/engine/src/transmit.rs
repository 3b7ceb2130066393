//! The unit of work between the coordinator and its driver: a [`Transmit`] goes out, and a [`Delivery`] comes back.
//!
//! The driver returns each transmit together with its result. So the transmit itself remembers what it is for, and the
//! driver needs to know nothing about locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redis::{Cmd, Value};

use crate::commands::{self, Options, Via};
use crate::events::LockId;
use crate::lease::DRIFT_DIVISOR;
use crate::question::{Ask, Id, Question};
use crate::replies;
use crate::time::Moment;
use crate::votes::Vote;

/// Commands that the driver has to send to one node. Afterwards, pass it to
/// [`handle_replies`](crate::Coordinator::handle_replies) or [`handle_failure`](crate::Coordinator::handle_failure).
#[derive(Clone, Debug)]
pub struct Transmit {
    pub(crate) question: Question,
    pub(crate) purpose: Purpose,
    pub(crate) options: Options,
}

#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// The answer is a vote for this lock.
    Vote {
        lock: LockId,
        /// Whether others may use the lock's owner, so that an extra release could end their lease.
        owner_sharing: OwnerSharing,
        /// Whether it releases the lock's last hold. If the server can't run it, it is retried even for a shared owner.
        is_last_release: bool,
        /// See [`Transmit::counts_if_late`].
        counts_if_late: bool,
    },
    /// A release that no lock waits for. If the server can't run it, it is repeated until this moment.
    Cleanup { retry_until: Moment },
    /// Finds out who holds the key, to notice a queue that is stuck.
    Probe(ProbeMethod),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ProbeMethod {
    /// Reads the holders with `LOCK.INFO`.
    ///
    /// This has a side effect. A node usually undoes a grant to a waiter that has disconnected, but not once
    /// `LOCK.INFO` has shown that grant to a client. The dead waiter's short lease then blocks the queue until it
    /// expires, or a probe finds it stale.
    #[default]
    Info,
    /// If the ACL denies that: acquires and releases the lock under a throwaway owner, which shows only whether it is free.
    TrialAcquire,
}

/// Whether a lock's generated owner has been passed on, to another request or another process.
///
/// The lock and its transmits share this flag, because a transmit can fail after its lock is gone.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnerSharing {
    is_shared: Arc<AtomicBool>,
}

impl OwnerSharing {
    pub(crate) fn mark_shared(&self) {
        self.is_shared.store(true, Ordering::Relaxed);
    }
}

/// The result of a transmit, from a driver that resends releases and uses mailboxes.
#[doc(hidden)]
#[derive(Debug)]
pub struct Delivery {
    /// One reply for each command, or why there are none.
    pub replies: Result<Vec<Value>, Vote>,
    /// How often the commands were written to a connection.
    pub sent: u32,
    /// For a wait through a mailbox: a moment from which a granted lease lasts for its TTL.
    pub lease_start: Option<Moment>,
}

impl Transmit {
    pub(crate) fn new(question: Question, purpose: Purpose) -> Self {
        Self { question, purpose, options: Options::default() }
    }

    /// Returns the index of the node in [`Config::nodes`](crate::Config::nodes).
    pub fn node(&self) -> usize {
        self.question.node
    }

    /// Returns the commands. Send them as one pipeline, and at most once.
    pub fn commands(&self) -> Vec<Cmd> {
        self.commands_via(None)
    }

    /// Returns how long to wait for the replies.
    ///
    /// `None` means that the command waits in the server's queue. It blocks its connection, so give it one of its own.
    pub fn timeout(&self) -> Option<Duration> {
        let Question { terms, ask, limit, .. } = &self.question;
        if matches!(ask, Ask::Queue { .. }) {
            return None;
        }

        let for_replicas = terms.replicas_for(*ask).map_or(Duration::ZERO, |replicas| replicas.within);
        Some(limit.saturating_add(for_replicas))
    }

    pub(crate) fn vote(&self, replies: &[Value]) -> Vote {
        replies::vote(&self.question.terms, self.question.ask, replies)
    }
}

/// For `redislock-client`, which chooses among several connections to a node.
#[doc(hidden)]
impl Transmit {
    pub fn question(&self) -> &Question {
        &self.question
    }

    /// The commands, with a mailbox for the outcome of a request.
    pub fn commands_via(&self, via: Option<&Via>) -> Vec<Cmd> {
        let Question { terms, ask, ends_wait, .. } = &self.question;
        match self.purpose {
            Purpose::Probe(ProbeMethod::TrialAcquire) => commands::trial_acquire(terms),
            Purpose::Probe(ProbeMethod::Info) => commands::info(terms),
            _ if *ends_wait => commands::release_and_leave_queue(terms),
            _ => commands::commands(terms, *ask, self.options, via),
        }
    }

    /// Returns the id of its lock, by which the driver finds that lock's other requests. A cleanup or a probe has no
    /// lock, and gets its own serial. The id is never zero, which the driver uses for its other requests.
    pub fn group(&self) -> Id {
        match self.purpose {
            Purpose::Vote { lock: LockId(id), .. } => id,
            Purpose::Cleanup { .. } | Purpose::Probe(_) => self.question.serial,
        }
    }

    /// Whether its grant still extends the lease after its failure was reported. That is true of a background renewal
    /// without `SESSION` or `RECLAIM`, if there is only one node.
    pub fn counts_if_late(&self) -> bool {
        matches!(self.purpose, Purpose::Vote { counts_if_late: true, .. })
    }

    /// Whether only this lock ever uses its owner. Then a further release can do no harm.
    pub fn has_private_owner(&self) -> bool {
        let is_shared = match &self.purpose {
            Purpose::Vote { owner_sharing, .. } => owner_sharing.is_shared.load(Ordering::Relaxed),
            Purpose::Cleanup { .. } | Purpose::Probe(_) => false,
        };
        self.question.terms.has_generated_owner() && !is_shared
    }

    /// Returns when a waiter's lease began at the earliest. A read of its mailbox, sent at `read_sent`, has delivered
    /// the grant. The server says that the lease ends `lease` after that read arrived.
    ///
    /// Suppose that the TTL is 30 s. A `lease` of 28 s means that the grant was 2 s old when the read arrived. One of
    /// 31 s means that the read blocked for 1 s before the grant. The server's clock has measured that second, so it
    /// gets an allowance for drift.
    pub fn lease_start(&self, read_sent: Moment, lease: Duration) -> Option<Moment> {
        let Ask::Queue { ttl, .. } = self.question.ask else { return None };
        match lease.checked_sub(ttl) {
            Some(blocked) => Some(read_sent.after(blocked - blocked / DRIFT_DIVISOR)),
            None => read_sent.before(ttl - lease),
        }
    }
}
