//! Finds the key and the owner that the user means, as `query/lock.rs` does, but waits out an outage.
//!
//! A node that is down knows no names. Without retries, the command would choose the wrong spelling, and report a lock as
//! lost that is still held.

use futures_util::future::join_all;

use super::retries::{NodeFailure, Nodes, majority_of, send};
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
        let answers: Vec<Result<Option<LockInfo>, NodeFailure>> = join_all(requests).await;

        let failures = answers.iter().filter_map(|answer| answer.as_ref().err());
        let transient: Vec<_> = failures.filter(|failure| failure.is_transient()).collect();

        if servers.len() - transient.len() >= majority_of(&servers) {
            return Ok(answers.into_iter().flatten().flatten().collect());
        }
        nodes.prepare_retry(&transient).await?;
    }
}
