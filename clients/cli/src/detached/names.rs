//! Finds the key and the owner that the user means, as `query/lock.rs` does, but waits out an outage.
//!
//! A node that is down knows no names. Without retries, the command would choose the wrong spelling, and report a lock as
//! lost that is still held.

use super::retries::{NodeFailure, Nodes, gather, majority_of, send};
use crate::args::EXEC_NODE_TIMEOUT;
use crate::args::name::Name;
use crate::client::LockInfo;
use crate::exit::Failure;
use crate::query::{self, owner_name};

/// Returns the key that a typed name means. The nodes are asked only if the name has escapes.
pub(super) async fn resolve_key(nodes: &mut Nodes, name: &Name) -> Result<Vec<u8>, Failure> {
    match name.unescaped() {
        Some(unescaped) if lock_infos(nodes, name.typed()).await?.is_empty() => Ok(unescaped),
        _ => Ok(name.typed().to_vec()),
    }
}

/// Returns the owner that a typed name means. The name may have escapes, and may lack the label.
pub(super) async fn resolve_owner(nodes: &mut Nodes, key: &[u8], name: &Name) -> Result<Vec<u8>, Failure> {
    let infos = lock_infos(nodes, key).await?;
    let holders = infos.iter().flat_map(|info| &info.holders);
    let owners: Vec<&[u8]> = holders.map(|holder| holder.owner.as_slice()).collect();

    owner_name::resolve(name, &owners)
}

/// Returns the LOCK.INFO of each node that has the lock. A node that refuses the command for good is left out.
async fn lock_infos(nodes: &mut Nodes, key: &[u8]) -> Result<Vec<LockInfo>, Failure> {
    loop {
        let servers = nodes.servers_of(key);
        let requests = servers.iter().map(|server| send(server, query::lock_info(key)));

        let has_majority = |answers: &[Result<Option<LockInfo>, NodeFailure>]| {
            answers.len() - transient_failures(answers).len() >= majority_of(&servers)
        };
        let answers = gather(requests, has_majority, EXEC_NODE_TIMEOUT).await;

        if has_majority(&answers) {
            return Ok(answers.into_iter().flatten().flatten().collect());
        }
        nodes.prepare_retry(&transient_failures(&answers)).await?;
    }
}

fn transient_failures<T>(answers: &[Result<T, NodeFailure>]) -> Vec<&NodeFailure> {
    let failures = answers.iter().filter_map(|answer| answer.as_ref().err());

    failures.filter(|failure| failure.is_transient()).collect()
}
