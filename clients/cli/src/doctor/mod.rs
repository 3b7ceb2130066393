//! `redislock doctor`: what endangers the locks of a deployment, and what fixes it.
//!
//! `survey` asks the servers, and the rules of `server`, `access`, `replay` and `deployment` judge what they said. A new
//! rule is a function there.

mod access;
mod deployment;
mod facts;
mod failover;
mod finding;
mod places;
mod replay;
mod report;
mod server;
mod survey;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::args::{Args, EXEC_NODE_TIMEOUT};
use crate::client::Client;
use crate::exit::{End, FOUND, Failure, UNAVAILABLE};
use facts::Facts;
use finding::Finding;

/// How programs use the locks.
struct Use {
    ttl: Duration,
    node_timeout: Duration,
}

pub(crate) async fn run(args: &Args, ttl: Duration) -> Result<End, Failure> {
    let nodes = Client::new(args)?.endpoints();
    let node_count = nodes.len();

    let mut survey = survey::look(nodes, args.node_timeout()).await;
    for server in &mut survey.servers {
        server.options.extend(args.login.tls_options());
    }

    let usage = Use { ttl, node_timeout: args.node_timeout.unwrap_or(EXEC_NODE_TIMEOUT) };
    let findings = examine(&survey.servers, node_count, &usage);
    report::show(args.json, &survey, &findings)?;
    Ok(End::Code(match (survey.silent.is_empty(), findings.is_empty()) {
        (false, _) => UNAVAILABLE,
        (true, false) => FOUND,
        (true, true) => 0,
    }))
}

fn examine(servers: &[Facts], nodes: usize, usage: &Use) -> Vec<Finding> {
    let missing = servers.iter().filter_map(server::module);
    // A server without the module may be there for something else, and be set up well for that.
    let with_module = servers.iter().filter(|server| server::module(server).is_none());
    let of_each = with_module.flat_map(|server| {
        [server::examine(server, usage), access::examine(server), replay::examine(server)]
    });
    missing.chain(deployment::examine(servers, nodes)).chain(of_each.flatten()).collect()
}
