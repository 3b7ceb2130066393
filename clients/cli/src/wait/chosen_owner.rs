//! Keeps a second run with the same `--owner` away from the lock of the first one.
//!
//! The server refuses such a request with `HELD`. But if that reply does not come in time, or the run is cancelled, the
//! library releases the lock under that owner, in case it was granted. That would end the first run's lease. So no request
//! is sent until the nodes have shown that the owner does not hold the lock.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::{join, try_join_all};
use futures_util::stream::FuturesUnordered;
use redislock_engine::Votes;
use tokio::time::{sleep, timeout};

use crate::args::Wait;
use crate::client::redis::cmd;
use crate::client::{Client, Error, Server, Vote};
use crate::exit::{Failure, UNAVAILABLE};
use crate::query::holders::Holders;
use crate::wrong_nodes::is_replica;

/// `--nonblock` outlasts an outage of this length, as the library's request does.
const NONBLOCKING_LIMIT: Duration = Duration::from_secs(5);

/// This much of the check does not count towards `--wait`. Otherwise a short wait could end before the request has a reply.
const FREE_TIME: Duration = Duration::from_millis(500);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Waits until the nodes have shown that this owner holds none of the keys. Returns what is left of the wait.
///
/// # Errors
/// If the owner holds one of them, or if too few nodes have answered by the end of the wait.
pub(super) async fn check(
    client: &Client,
    keys: &[Vec<u8>],
    owner: &[u8],
    wait: Wait,
) -> Result<Wait, Failure> {
    let limit = match wait {
        Wait::Forever => Duration::MAX,
        Wait::UpTo(Duration::ZERO) => NONBLOCKING_LIMIT,
        Wait::UpTo(limit) => limit,
    };

    let began = Instant::now();
    let checks = keys.iter().map(|key| check_key(client, key, owner, limit));
    try_join_all(checks).await?;

    Ok(rest_of(wait, began.elapsed()))
}

/// What is left of the wait after a check that has taken this long.
fn rest_of(wait: Wait, check_time: Duration) -> Wait {
    match wait {
        Wait::Forever => Wait::Forever,
        Wait::UpTo(limit) => Wait::UpTo(limit.saturating_sub(check_time.saturating_sub(FREE_TIME))),
    }
}

async fn check_key(client: &Client, key: &[u8], owner: &[u8], limit: Duration) -> Result<(), Failure> {
    let servers = client.servers_of(key);
    let mut votes = Votes::new(servers.iter().map(|server| server.name().to_owned()).collect());

    // This is what the error says of a node that never answers.
    for node in 0..servers.len() {
        votes.set(node, Vote::silent(limit));
    }

    match timeout(limit, ask_until_decided(&servers, key, owner, &mut votes)).await {
        Ok(decision) => Ok(decision?),
        Err(_) => Err(undecided(votes)),
    }
}

/// Asks each node again and again, at its own pace, so that one that hangs delays no other.
async fn ask_until_decided(
    servers: &[Server],
    key: &[u8],
    owner: &[u8],
    votes: &mut Votes,
) -> Result<(), Error> {
    let ask = async |node: usize, is_retry: bool| {
        if is_retry {
            sleep(RETRY_PAUSE).await;
        }
        (node, vote_of(&servers[node], key, owner).await)
    };

    let mut answers: FuturesUnordered<_> = (0..servers.len()).map(|node| ask(node, false)).collect();

    while let Some((node, vote)) = answers.next().await {
        votes.set(node, vote.clone());

        if let Vote::Held(fence) = vote
            && votes.count(is_lease) >= votes.quorum()
        {
            return Err(Error::Held { fence });
        }

        if may_request(votes) {
            break;
        }

        answers.push(ask(node, true));
    }

    Ok(())
}

/// Returns [`Vote::Held`] if the owner has a lease at this node, [`Vote::Refused`] if it has none, or the node's failure.
async fn vote_of(server: &Server, key: &[u8], owner: &[u8]) -> Vote {
    let (answer, is_replica) = join(Holders::read(server, key), is_replica(server)).await;

    let vote = match answer {
        Ok(Ok(holders)) => holders.lease_of(owner).map_or(Vote::Refused, |lease| Vote::Held(lease.fence)),
        Ok(Err(error)) => Vote::from_error(error),
        Err(why) => return why,
    };

    if !is_replica || matches!(vote, Vote::Rejected(_)) {
        return vote;
    }

    // A replica answers LOCK.INFO, but its locks may be outdated. The address may lead to the new primary by now, so the
    // next question needs a new connection. No lock depends on this one yet.
    let _ = server.ask(&[cmd("QUIT")]).await;

    Vote::Unreachable("READONLY this server is a replica".to_owned())
}

/// Whether a majority has answered, and the owner can't have a majority, whatever the other nodes would say. So a stale
/// lease at a minority is no obstacle.
///
/// A node that rejects the question counts as free. The request then works for a user without the permission for
/// LOCK.INFO, and reports any other mistake itself, such as a wrong password.
fn may_request(votes: &Votes) -> bool {
    let is_rejection = |vote: &Vote| matches!(vote, Vote::Rejected(_));
    let is_free = |vote: &Vote| *vote == Vote::Refused || is_rejection(vote);

    votes.are_blocked_by(is_rejection) || (!is_outage(votes) && votes.are_blocked_by(is_free))
}

fn is_lease(vote: &Vote) -> bool {
    matches!(vote, Vote::Held(_))
}

fn is_outage(votes: &Votes) -> bool {
    votes.are_blocked_by(|vote| matches!(vote, Vote::Unreachable(_)))
}

/// The error at the end of the wait.
fn undecided(votes: Votes) -> Failure {
    if is_outage(&votes) {
        return Error::NoQuorum { votes }.into();
    }

    let message = format!("too few nodes answer to tell whether this owner holds the lock already ({votes})");
    Failure::new(UNAVAILABLE, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_check_shortens_the_wait() {
        let ms = Duration::from_millis;
        let cases = [
            (100, 99, 100),
            (10_000, 500, 10_000),
            (10_000, 4000, 6500),
            (10_000, 10_000, 500),
            (0, 4000, 0),
        ];

        for (limit, check_time, expected) in cases {
            let rest = rest_of(Wait::UpTo(ms(limit)), ms(check_time));

            assert!(
                matches!(rest, Wait::UpTo(rest) if rest == ms(expected)),
                "{limit}, {check_time}: {rest:?}"
            );
        }
    }
}
