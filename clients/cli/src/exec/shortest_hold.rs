//! Checks before the job that the servers allow `--hold-at-least`.
//!
//! The lease is extended only after the job. If `max-ttl` refused it then, the job would have run with the status 0, and
//! the next machine could run it again.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::args::Exec;
use crate::client::redis::{Value, cmd};
use crate::client::{Lock, Server, majority_of};
use crate::exit::{Failure, USAGE};
use crate::format::{self, millis};

/// The check may use up the lock's validity divided by this. The job must not start on a lease that is nearly over.
const VALIDITY_DIVISOR: u32 = 4;

/// Fails if so many nodes refuse the time that the others are no majority. A node that does not answer refuses nothing.
pub(crate) async fn check(lock: &Lock, exec: &Exec) -> Result<(), Failure> {
    // The grant shows that the TTL is allowed.
    let Some(time) = exec.hold_at_least.filter(|time| *time > exec.request.ttl) else { return Ok(()) };

    let keys = exec.request.exact_keys();
    let refusal = refusal_of_nodes(lock, &keys[0], time);
    let Ok(Some(refusal)) = tokio::time::timeout(lock.validity() / VALIDITY_DIVISOR, refusal).await else {
        return Ok(());
    };

    let time = format::duration(time);
    let message = format!("--hold-at-least ({time}) is too long, so the command was not run: {refusal}");
    Err(Failure::new(USAGE, message))
}

/// Returns as soon as the outcome is certain, so that a node that hangs does not delay the job.
async fn refusal_of_nodes(lock: &Lock, key: &[u8], time: Duration) -> Option<String> {
    let servers = lock.servers();
    let majority = majority_of(servers.len());

    let mut answers: FuturesUnordered<_> =
        servers.iter().map(|server| refusal_of(server, lock, key, time)).collect();
    let mut refusals = Vec::new();
    let mut others = 0;

    while others < majority {
        match answers.next().await? {
            Some(refusal) => refusals.push(refusal),
            None => others += 1,
        }

        if servers.len() - refusals.len() < majority {
            return Some(refusals.join("; "));
        }
    }

    None
}

async fn refusal_of(server: &Server, lock: &Lock, key: &[u8], time: Duration) -> Option<String> {
    // No lease has the token 0. So the server checks the TTL and changes nothing, and no further permission is needed.
    let owner = lock.exact_owner().into_encoded_bytes();
    let renewal = cmd("LOCK.RENEW").arg((key, owner, millis(time), "RECLAIM", 0)).take();

    let Value::ServerError(error) = server.ask(&[renewal]).await.ok()?.pop()? else { return None };
    let details = error.details().filter(|details| details.contains("max-ttl"))?;

    Some(format!("{}: {details}", server.name()))
}
