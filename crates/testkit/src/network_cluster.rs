//! A cluster on the machines of a [`Network`].

use std::time::Duration;

use crate::builder::Builder;
use crate::cmd;
use crate::gossip::wait_until_members_agree;
use crate::network::Network;
use crate::replication::wait_in_sync;
use crate::server::Server;
use crate::wait::eventually;

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a cluster with so many primaries, in which node `n` is on machine `n`. `settings` needs [`Builder::cluster`].
///
/// Node 0 has nearly all slots, and node 1 is its replica. Each further node has one of the first slots, so that it can vote.
///
/// # Panics
/// If a node fails to start, or the nodes don't agree within a minute.
#[track_caller]
pub fn start_cluster_on(network: &Network, settings: &Builder, primaries: usize) -> Vec<Server> {
    let nodes: Vec<Server> =
        (0..=primaries).map(|machine| network.start(machine, settings.clone())).collect();
    let [primary, replica, voters @ ..] = &nodes[..] else { panic!("a cluster needs a primary") };

    let shares = voters.iter().zip(0..).map(|(voter, slot)| (voter, slot..slot + 1));
    for (index, (node, slots)) in shares.chain([(primary, voters.len()..16_384)]).enumerate() {
        let mut add_slots = vec!["CLUSTER".to_owned(), "ADDSLOTS".to_owned()];
        add_slots.extend(slots.map(|slot| slot.to_string()));

        cmd!(node.connect(), "CLUSTER", "SET-CONFIG-EPOCH", index + 1).assert_ok();
        node.connect().cmd(&add_slots).assert_ok();
    }

    // Gossip would introduce them, too, but with a long node timeout that takes many seconds.
    for (machine, node) in nodes.iter().enumerate() {
        for later in &nodes[machine + 1..] {
            meet(later, machine, node);
        }
    }

    let id = primary.connect().run("CLUSTER MYID");
    eventually(PATIENCE, || !cmd!(replica.connect(), "CLUSTER", "REPLICATE", id.text()).is_error());
    wait_in_sync(primary, replica);
    wait_until_members_agree(primary);

    nodes
}

/// A node gives up a handshake after the node timeout, which a stalled machine can exceed. So MEET is repeated.
#[track_caller]
fn meet(node: &Server, machine: usize, other: &Server) {
    let address = Network::address(machine, other);
    let id = other.connect().run("CLUSTER MYID");
    let mut client = node.connect();

    eventually(PATIENCE, || {
        let is_known = client.run("CLUSTER NODES").text().contains(id.text());
        if !is_known {
            cmd!(client, "CLUSTER", "MEET", address.ip().to_string(), address.port()).assert_ok();
        }
        is_known
    });
}
