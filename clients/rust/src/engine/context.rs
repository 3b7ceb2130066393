//! What the machines of locks know of the world, and where they leave what is to be done.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use redis::Value;

use super::report::Report;
use crate::clock::Moment;
use crate::error::Error;
use crate::terms::{Ask, Commands, Terms};
use crate::votes::{Vote, Votes};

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
    /// The answer comes within this time, unless the request waits in line.
    pub(crate) limit: Duration,
    /// A caller's own commands, for [`Ask::Other`].
    pub(crate) commands: Option<Arc<Commands>>,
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
    pub(crate) questions: Vec<Question>,
    pub(crate) outcomes: Vec<(Id, Outcome)>,
    pub(crate) reports: Vec<Report>,
    rng: SmallRng,
    last_id: Id,
}

impl Context {
    pub(crate) fn new(names: Arc<[String]>, node_timeout: Duration, origin: String, rng: SmallRng) -> Self {
        let (now, order) = (Moment::default(), (0..names.len()).collect());
        let (wall, questions, outcomes, reports, last_id) = Default::default();
        Self { now, wall, names, order, node_timeout, origin, questions, outcomes, reports, rng, last_id }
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

    pub(crate) fn question(&mut self, node: usize, terms: Arc<Terms>, ask: Ask) -> Question {
        // Requests that belong to no lock have no ttl.
        let limit =
            if ask.gives_back() || terms.ttl.is_zero() { self.node_timeout } else { self.limit(terms.ttl) };
        Question { node, serial: self.next_id(), terms, ask, asked: self.now, limit, commands: None }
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
