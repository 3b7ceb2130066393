//! Sends commands to the nodes, and records how far each one has come if it fails.
//!
//! That decides what may follow: a command without a reply may have run, and one with an error reply has not.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redislock_engine::Cause as ErrorCause;
use tokio::time::sleep;

use crate::client::redis::{Cmd, cmd};
use crate::client::{Server, Vote, node_failure};
use crate::exit::{Failure, UNAVAILABLE};
use crate::obstacle::Obstacle;
use crate::query::holders::Holders;
use crate::query::{self, Answer};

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
        let vote = Vote::from_error(error);

        let cause = match Obstacle::of(&vote) {
            Some(Obstacle::Quarantine { left }) => Cause::Quarantine { left },
            _ => Cause::Refused,
        };

        Self::new(server, cause, &vote)
    }

    /// The server has replied, but that does not show the outcome, for this reason.
    pub(super) fn ambiguous(server: &Server, why: &str) -> Self {
        let failure = Failure::new(UNAVAILABLE, format!("{}: {why}", server.name()));

        Self { failure, cause: Cause::Ambiguous }
    }

    pub(super) fn code(&self) -> u8 {
        self.failure.code
    }

    pub(super) fn may_be_wrong_node(&self) -> bool {
        self.failure.may_be_wrong_node
    }

    pub(super) fn is_transient(&self) -> bool {
        self.failure.code == UNAVAILABLE && self.cause != Cause::Ambiguous
    }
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
    match Holders::read(server, key).await {
        Ok(Err(error)) if is_wrong_type(&error) => Ok(Ok(Holders::default())),
        Ok(answer) => Ok(answer),
        Err(why) => Err(NodeFailure::new(server, Cause::NotSent, &why)),
    }
}

/// Sends LOCK.RENEW or LOCK.RELEASE, at most once. Returns whether the owner has held the lock.
///
/// The library's error does not say whether it has written a command. So call this only right after [`ping`] or
/// [`read_holders`] has succeeded.
pub(super) async fn change_lease(server: &Server, command: Cmd) -> Result<bool, NodeFailure> {
    // The reply is a number, or Null if the owner does not hold the lock.
    match query::send::<Option<u64>>(server, command).await {
        Ok(Ok(number)) => Ok(number.is_some()),
        Ok(Err(error)) if is_wrong_type(&error) => Ok(false),
        Ok(Err(error)) => Err(NodeFailure::refused(server, error)),
        Err(why) => Err(NodeFailure::new(server, Cause::Unanswered, &why)),
    }
}

/// Whether the key holds other data, as after a SET over the lock. Then nobody holds the lock.
fn is_wrong_type(error: &str) -> bool {
    Vote::from_error(error.to_owned()).cause() == Some(ErrorCause::WrongType)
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
