//! Finds the key and the owner that the user means, as `query/lock.rs` does, but waits out an outage.
//!
//! A node that is down knows no names. Without retries, the command would choose the wrong spelling, and report a lock as
//! lost that is still held.

use super::requests::{NodeFailure, gather, read_holders};
use super::retries::Nodes;
use crate::args::EXEC_NODE_TIMEOUT;
use crate::args::name::Name;
use crate::client::{Server, majority_of};
use crate::exit::Failure;
use crate::query::holders::Holders;
use crate::query::owner_name;

/// Returns the key that a typed name means. The nodes are asked only if the name has escapes.
pub(super) async fn resolve_key(nodes: &mut Nodes, name: &Name) -> Result<Vec<u8>, Failure> {
    let has_lock = async |key: &[u8]| {
        let answers = holders_at_nodes(nodes, key).await?;
        Ok(answers.iter().any(|holders| holders.is_in_use))
    };

    name.resolve(has_lock).await
}

/// Returns the owner that a typed name means. The name may have escapes, and may lack the label.
pub(super) async fn resolve_owner(nodes: &mut Nodes, key: &[u8], name: &Name) -> Result<Vec<u8>, Failure> {
    let answers = holders_at_nodes(nodes, key).await?;
    let owners: Vec<&[u8]> = answers.iter().flat_map(Holders::owners).collect();

    owner_name::resolve(name, &owners)
}

/// Returns the holders at each node. A node that refuses the command for good is left out.
async fn holders_at_nodes(nodes: &mut Nodes, key: &[u8]) -> Result<Vec<Holders>, Failure> {
    loop {
        let servers = nodes.servers_of(key);
        let requests = servers.iter().map(|server| holders_at(server, key));

        let has_majority = |answers: &[Result<Holders, NodeFailure>]| {
            answers.len() - transient_failures(answers).len() >= majority_of(servers.len())
        };
        let answers = gather(requests, has_majority, EXEC_NODE_TIMEOUT).await;

        if has_majority(&answers) {
            return Ok(answers.into_iter().flatten().collect());
        }
        nodes.prepare_retry(&transient_failures(&answers)).await?;
    }
}

async fn holders_at(server: &Server, key: &[u8]) -> Result<Holders, NodeFailure> {
    read_holders(server, key).await?.map_err(|error| NodeFailure::refused(server, error))
}

fn transient_failures<T>(answers: &[Result<T, NodeFailure>]) -> Vec<&NodeFailure> {
    let failures = answers.iter().filter_map(|answer| answer.as_ref().err());

    failures.filter(|failure| failure.is_transient()).collect()
}
