//! What the machines of locks know of the world, and where they leave what is to be done.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use redis::{Cmd, Value};

use super::report::Report;
use crate::clock::Moment;
use crate::error::Error;
use crate::terms::{Ask, Terms, Via};
use crate::votes::{Vote, Votes};

/// How often the log says that requests wait for a server.
const OUTAGE_REPORTS: Duration = Duration::from_secs(10);

/// The number of a lock, a call, a request or a connection. Zero is the number of nothing.
pub(crate) type Id = u64;

/// How a call ends.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Done(Result<(), Error>),
    /// The owner's holds have changed while a nested request waited. It has to be made again.
    Again,
    Replies(Result<Vec<Value>, Vote>),
}

/// What a lock asks of one node.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) node: usize,
    pub(crate) serial: Id,
    pub(crate) terms: Arc<Terms>,
    pub(crate) ask: Ask,
    pub(crate) asked: Moment,
    /// The answer comes within this time, unless the request waits in a queue.
    pub(crate) limit: Duration,
    /// A caller's own commands, for [`Ask::Other`].
    pub(crate) commands: Option<Arc<[Cmd]>>,
    /// The slot that a caller's own commands are for, in a cluster.
    pub(crate) slot: Option<u16>,
    /// The mailbox of a wait or of a read.
    pub(crate) via: Option<Via>,
    /// Whether a cluster has redirected it with `ASK`.
    pub(crate) follows_ask: bool,
    /// For a release: whether the owner may still be in the queue.
    pub(crate) ends_wait: bool,
    /// For a release: the only request that can have left something to release.
    pub(crate) undoes: Option<Id>,
}

impl Question {
    /// What is written to the connection.
    pub(crate) fn into_commands(self) -> Vec<Cmd> {
        let commands = match self.commands {
            Some(commands) => commands.to_vec(),
            None if self.ends_wait => self.terms.withdrawal(),
            None => self.terms.commands(self.ask, self.via.as_ref()),
        };

        if self.follows_ask {
            return commands.into_iter().flat_map(|command| [redis::cmd("ASKING"), command]).collect();
        }
        commands
    }
}

/// The last ping that a node has answered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoundTrip {
    pub(crate) asked: Moment,
    pub(crate) took: Duration,
}

/// What came of a question.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) node: usize,
    pub(crate) serial: Id,
    pub(crate) asked: Moment,
    pub(crate) vote: Vote,
    /// How often the request was written to a connection. Each copy may have reached the node, or may yet.
    pub(crate) sent: u32,
    /// For a wait: a moment from which a granted lease lasts for its ttl, if the server has told.
    pub(crate) lease_start: Option<Moment>,
}

#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) now: Moment,
    /// Microseconds since 1970. Only proposals of fencing tokens use it.
    pub(crate) wall: u64,
    pub(crate) names: Arc<[String]>,
    /// The nodes in the order in which all clients take them.
    pub(crate) order: Vec<usize>,
    pub(crate) node_timeout: Duration,
    /// How generated owners begin.
    pub(crate) origin: String,
    pub(crate) round_trips: Vec<RoundTrip>,
    /// For each node: the earliest moment at which it may close the shared connection for being idle.
    pub(crate) connected_until: Vec<Moment>,
    pub(crate) questions: Vec<Question>,
    pub(crate) outcomes: Vec<(Id, Outcome)>,
    pub(crate) reports: Vec<Report>,
    rng: SmallRng,
    last_id: Id,
    reports_outage_at: Moment,
}

impl Context {
    pub(crate) fn new(names: Arc<[String]>, node_timeout: Duration, origin: String, rng: SmallRng) -> Self {
        Self {
            now: Moment::default(),
            wall: 0,
            order: (0..names.len()).collect(),
            node_timeout,
            origin,
            round_trips: vec![RoundTrip::default(); names.len()],
            connected_until: vec![Moment::NEVER; names.len()],
            names,
            questions: Vec::new(),
            outcomes: Vec::new(),
            reports: Vec::new(),
            rng,
            last_id: 0,
            reports_outage_at: Moment::default(),
        }
    }

    pub(crate) fn next_id(&mut self) -> Id {
        self.last_id += 1;
        self.last_id
    }

    /// The longest that a node is waited for on behalf of a lease. It must be small beside the ttl.
    pub(crate) fn limit(&self, ttl: Duration) -> Duration {
        self.node_timeout.min(ttl / 4)
    }

    /// A random pause, so that clients that met do not meet again.
    pub(crate) fn up_to(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(self.rng.random())
    }

    /// The nodes that come before this one.
    pub(crate) fn below(&self, node: usize) -> &[usize] {
        self.order.split(|other| *other == node).next().unwrap_or_default()
    }

    pub(crate) fn no_votes(&self) -> Votes {
        Votes::new(self.names.clone())
    }

    /// How long the fastest majority took to answer pings that were sent after `since`, if a majority has.
    pub(crate) fn majority_round_trip(&self, since: Moment) -> Option<Duration> {
        let recent = self.round_trips.iter().filter(|trip| trip.asked > since);
        let mut times: Vec<Duration> = recent.map(|trip| trip.took).collect();
        times.sort_unstable();
        times.get(self.names.len() / 2).copied()
    }

    /// Logs that a request waits for a server. A thousand waiters make one line.
    pub(crate) fn report_outage(&mut self, terms: &Arc<Terms>, votes: &Votes) {
        if self.reports_outage_at <= self.now {
            self.reports_outage_at = self.now.after(OUTAGE_REPORTS);
            self.reports.push(Report::Outage(terms.clone(), votes.clone()));
        }
    }

    pub(crate) fn question(&mut self, node: usize, terms: Arc<Terms>, ask: Ask) -> Question {
        // Requests that belong to no lock have no ttl, and the lease of a wait begins later.
        let uses_up_lease = !ask.gives_back() && !terms.ttl.is_zero() && !matches!(ask, Ask::Queue { .. });
        let limit = if uses_up_lease { self.limit(terms.ttl) } else { self.node_timeout };

        Question {
            node,
            serial: self.next_id(),
            terms,
            ask,
            asked: self.now,
            limit,
            commands: None,
            slot: None,
            via: None,
            follows_ask: false,
            ends_wait: false,
            undoes: None,
        }
    }

    /// Returns the serial that the answer will have.
    pub(crate) fn ask(&mut self, node: usize, terms: &Arc<Terms>, ask: Ask) -> Id {
        let question = self.question(node, terms.clone(), ask);
        self.questions.push(question);
        self.last_id
    }

    pub(crate) fn done(&mut self, call: Id, result: Result<(), Error>) {
        self.outcomes.push((call, Outcome::Done(result)));
    }
}
