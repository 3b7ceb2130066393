//! Sends commands to the nodes, and records how far each one has come if it fails.
//!
//! That decides what may follow: a command without a reply may have run, and one with an error reply has not.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::client::redis::{Cmd, FromRedisValue, cmd};
use crate::client::{Server, Vote, node_failure};
use crate::exit::{Failure, UNAVAILABLE};
use crate::query::holders::Holders;
use crate::query::{self, Answer, classify_refusal};

/// The library reports these mistakes in the configuration as an unreachable node. But waiting does not fix them.
const SYMPTOMS_OF_MISTAKES: [&str; 4] =
    ["invalid peer certificate", "received fatal alert", "knows no such service", "DB index is out of range"];

/// Why a command has given no result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The server could not be reached, so the command was not sent.
    NotSent,
    /// It was sent, and got no reply.
    Unanswered,
    /// The server has replied with an error.
    Refused,
    /// The server has refused it because of a quarantine, of which this much is `left`.
    Quarantine { left: Duration },
    /// The reply has two possible meanings, and no retry can tell them apart.
    Ambiguous,
}

/// Why one node has given no result.
pub(super) struct NodeFailure {
    failure: Failure,
    pub(super) cause: Cause,
}

impl NodeFailure {
    fn new(server: &Server, cause: Cause, why: &Vote) -> Self {
        Self { failure: node_failure(server.name(), why), cause }
    }

    /// The server has replied with this error.
    pub(super) fn refused(server: &Server, error: String) -> Self {
        let Some(millis) = quarantine_millis(&error) else {
            return Self::new(server, Cause::Refused, &classify_refusal(error));
        };

        // The server's own text advises RECLAIM, which this program does not send.
        let why = format!(
            "QUARANTINE {millis} milliseconds remaining: this server may have lost locks, so it renews none until then"
        );
        let left = Duration::from_millis(millis);

        Self::new(server, Cause::Quarantine { left }, &Vote::Unreachable(why))
    }

    /// The server has replied, but that does not show the outcome, for this reason.
    pub(super) fn ambiguous(server: &Server, why: &str) -> Self {
        let failure = Failure::new(UNAVAILABLE, format!("{}: {why}", server.name()));

        Self { failure, cause: Cause::Ambiguous }
    }

    pub(super) fn code(&self) -> u8 {
        self.failure.code
    }

    pub(super) fn is_transient(&self) -> bool {
        let is_mistake = SYMPTOMS_OF_MISTAKES.iter().any(|symptom| self.failure.message.contains(symptom));

        self.failure.code == UNAVAILABLE && self.cause != Cause::Ambiguous && !is_mistake
    }
}

/// The number in the error `QUARANTINE <ms> ...`.
fn quarantine_millis(error: &str) -> Option<u64> {
    error.strip_prefix("QUARANTINE ")?.split(' ').next()?.parse().ok()
}

/// Names each node that has failed, with its reason.
pub(super) fn describe(failures: &[&NodeFailure]) -> String {
    let messages: Vec<&str> = failures.iter().map(|node| node.failure.message.as_str()).collect();

    messages.join("; ")
}

/// Checks that the server is reachable. Any reply will do, even NOPERM.
pub(super) async fn ping(server: &Server) -> Result<(), NodeFailure> {
    match server.ask(&[cmd("PING")]).await {
        Ok(_) => Ok(()),
        Err(why) => Err(NodeFailure::new(server, Cause::NotSent, &why)),
    }
}

/// Asks who holds the lock. Like [`ping`], this also shows that the server is reachable.
pub(super) async fn read_holders(server: &Server, key: &[u8]) -> Result<Answer<Holders>, NodeFailure> {
    Holders::read(server, key).await.map_err(|why| NodeFailure::new(server, Cause::NotSent, &why))
}

/// Sends one command, at most once, and decodes its reply.
///
/// The library's error does not say whether it has written a command. So call this only right after [`ping`] or
/// [`read_holders`] has succeeded.
pub(super) async fn send<T: FromRedisValue>(server: &Server, command: Cmd) -> Result<T, NodeFailure> {
    match query::send(server, command).await {
        Ok(answer) => answer.map_err(|error| NodeFailure::refused(server, error)),
        Err(why) => Err(NodeFailure::new(server, Cause::Unanswered, &why)),
    }
}

/// Runs requests concurrently until their results are `enough`, and gives the other ones `extra_time`. So a node that hangs
/// does not use up the lease. Returns the results in the order of their arrival.
pub(super) async fn gather<T>(
    requests: impl IntoIterator<Item: Future<Output = T>>,
    enough: impl Fn(&[T]) -> bool,
    extra_time: Duration,
) -> Vec<T> {
    let mut pending: FuturesUnordered<_> = requests.into_iter().collect();
    let mut results = Vec::new();

    while !enough(&results)
        && let Some(result) = pending.next().await
    {
        results.push(result);
    }

    results.extend(pending.take_until(sleep(extra_time)).collect::<Vec<_>>().await);
    results
}
