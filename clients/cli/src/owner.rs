//! All that one owner holds or waits for, and how it is taken away.

use std::io::{IsTerminal, Write};

use crate::ask::{self, ALL, Answer, read, refusal};
use crate::client::redis::{Cmd, cmd};
use crate::client::{Client, LockInfo, Owner, PerNode, Server, Vote, WaiterInfo};
use crate::exit::{Failure, USAGE};
use crate::list::keys_at;
use crate::name::Name;
use crate::output::note;
use crate::words::text;

/// What an owner has of one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Claim {
    key: Vec<u8>,
    /// Of its grant, where it holds the lock.
    fence: Option<u64>,
    waits: bool,
}

/// The owner that the user means.
pub(crate) async fn named(client: &Client, name: &Name, as_json: bool) -> Result<Owner, Failure> {
    let is_known = async |owner: &[u8]| match Owner::new(owner) {
        Ok(owner) => has_any(&claims(client, "*", &owner, as_json).await),
        Err(_) => false,
    };
    Ok(Owner::new(name.bytes(is_known).await)?)
}

fn has_any(found: &[PerNode<Vec<Claim>>]) -> bool {
    found.iter().any(|(_, claims)| claims.as_ref().is_ok_and(|claims| !claims.is_empty()))
}

/// The keys of all that an owner holds or waits for.
pub(crate) async fn keys(
    client: &Client,
    pattern: &str,
    owner: &Owner,
    as_json: bool,
) -> Vec<PerNode<Vec<Vec<u8>>>> {
    let keys = |claims: Vec<Claim>| claims.into_iter().map(|claim| claim.key).collect();
    let found = claims(client, pattern, owner, as_json).await;
    found.into_iter().map(|(node, claims)| (node, claims.map(keys))).collect()
}

async fn claims(client: &Client, pattern: &str, owner: &Owner, as_json: bool) -> Vec<PerNode<Vec<Claim>>> {
    let mut answers = Vec::new();
    for (node, servers) in client.servers().await {
        let claims = async {
            let mut claims = Vec::new();
            for server in servers? {
                claims.extend(claims_at(&server, pattern, owner.as_bytes(), as_json).await?);
            }
            claims.sort_by(|one: &Claim, other| one.key.cmp(&other.key));
            Ok(claims)
        };
        answers.push((node, claims.await));
    }
    answers
}

async fn claims_at(server: &Server, pattern: &str, owner: &[u8], as_json: bool) -> Result<Vec<Claim>, Vote> {
    let mut claims = Vec::new();
    for keys in keys_at(server, pattern, as_json).await?.chunks(1000) {
        let questions: Vec<_> = keys.iter().map(|key| ask::info(key)).collect();
        for (key, reply) in keys.iter().zip(server.ask(&questions).await?) {
            let Some(lock) = read::<Option<LockInfo>>(&reply).map_err(refusal)? else { continue };
            let held = lock.holders.iter().find(|holder| holder.owner == owner);
            let waits = lock.waiters > 0 && waits(server, key, owner).await?;
            if held.is_some() || waits {
                claims.push(Claim { key: key.clone(), fence: held.map(|holder| holder.fence), waits });
            }
        }
    }
    Ok(claims)
}

async fn waits(server: &Server, key: &[u8], owner: &[u8]) -> Result<bool, Vote> {
    let queue: Answer<Vec<WaiterInfo>> = ask::one(server, ask::waiters(key, ALL)).await?;
    Ok(queue.map_err(refusal)?.iter().any(|waiter| waiter.owner == owner))
}

/// What became of an owner's claims at one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Taken {
    /// Locks that it held, and holds no longer.
    pub(crate) revoked: u64,
    /// The queues that it has left.
    pub(crate) withdrawn: u64,
}

/// Takes everything away from an owner: its locks are broken, and its requests leave their queues. Asks first, unless
/// the answer is known to be yes.
pub(crate) async fn take_all(
    client: &Client,
    owner: &Owner,
    yes: bool,
    as_json: bool,
) -> Result<Vec<PerNode<Taken>>, Failure> {
    let found = claims(client, "*", owner, as_json).await;
    if has_any(&found) && !yes && !confirm(&found, owner)? {
        let nothing = |(node, claims): PerNode<_>| (node, claims.map(|_| Taken::default()));
        return Ok(found.into_iter().map(nothing).collect());
    }
    let mut answers = Vec::new();
    for (index, (node, claims)) in found.into_iter().enumerate() {
        let taken = async {
            let mut taken = Taken::default();
            for claim in claims? {
                let server = &client.servers_of(&claim.key)[index];
                take(server, owner, &claim, &mut taken).await?;
            }
            Ok(taken)
        };
        answers.push((node, taken.await));
    }
    Ok(answers)
}

async fn take(server: &Server, owner: &Owner, claim: &Claim, taken: &mut Taken) -> Result<(), Vote> {
    if let Some(fence) = claim.fence {
        taken.revoked +=
            number(server, cmd("LOCK.BREAK").arg(&claim.key).arg(owner.as_bytes()).arg(fence).take()).await?;
    }
    if claim.waits {
        // Gives the lock back as well, if it was granted in the meantime.
        number(server, cmd("LOCK.RELEASE").arg(&claim.key).arg(owner.as_bytes()).arg("ALL").take()).await?;
        taken.withdrawn += 1;
    }
    Ok(())
}

async fn number(server: &Server, command: Cmd) -> Result<u64, Vote> {
    let answer: Answer<Option<u64>> = ask::one(server, command).await?;
    answer.map(Option::unwrap_or_default).map_err(refusal)
}

/// Shows what would be taken away, and asks the person at the terminal.
fn confirm(found: &[PerNode<Vec<Claim>>], owner: &Owner) -> Result<bool, Failure> {
    for (node, claims) in found {
        for claim in claims.iter().flatten() {
            let held = claim.fence.map(|fence| format!("held with fence {fence}"));
            let waits = claim.waits.then(|| "waited for".to_owned());
            let how: Vec<_> = held.into_iter().chain(waits).collect();
            note(&format!("{}, {} ({node})", text(&claim.key), how.join(", ")));
        }
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(
            USAGE,
            "nothing was taken away: without a terminal to ask at, --yes is needed",
        ));
    }
    // Where it cannot be shown, the answer is what counts.
    let _ = write!(std::io::stderr(), "Take all of this away from {}? [y/N] ", text(owner.as_bytes()));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
