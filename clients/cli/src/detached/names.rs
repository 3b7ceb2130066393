//! Reads the holders of a lock, to find the key and the owner that the user means. Unlike `query/lock.rs`, it waits out an
//! outage.
//!
//! A node that is down knows no names. Without retries, the command would choose the wrong spelling, and report a lock as
//! lost that is still held.

use super::requests::{NodeFailure, gather, read_holders};
use super::retries::Nodes;
use crate::args::EXEC_NODE_TIMEOUT;
use crate::client::{Server, majority_of};
use crate::exit::Failure;
use crate::query::holders::Holders;

/// Returns the holders at each node. A node that refuses the command for good is left out.
pub(super) async fn holders_at_nodes(nodes: &mut Nodes, key: &[u8]) -> Result<Vec<Holders>, Failure> {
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
