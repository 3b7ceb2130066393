//! Repairs the `nodes.conf` of a node that was stopped before the cluster agreed on shard ids.
//!
//! Such a file gives a replica another shard id than its primary, and Valkey 8.0 then refuses to start
//! (<https://github.com/valkey-io/valkey/issues/2171>). Later versions take the primary's id, as this module does.

use std::collections::HashMap;
use std::path::Path;

/// Gives each replica in this file the shard id of its primary. A server outside a cluster has no such file.
pub(crate) fn repair(file: &Path) {
    let Ok(nodes) = std::fs::read_to_string(file) else { return };

    let repaired = with_ids_of_primaries(&nodes);
    if repaired != nodes {
        std::fs::write(file, repaired).expect("nodes.conf can be written");
    }
}

fn with_ids_of_primaries(nodes: &str) -> String {
    let shard_of_node: HashMap<&str, &str> =
        nodes.lines().filter_map(|line| line.split(' ').next().zip(shard_id(line))).collect();

    let repair_line = |line: &str| {
        let primary = line.split(' ').nth(3);
        let right = primary.and_then(|primary| shard_of_node.get(primary));

        match (shard_id(line), right) {
            (Some(own), Some(right)) => {
                line.replace(&format!("shard-id={own}"), &format!("shard-id={right}"))
            }
            _ => line.to_owned(),
        }
    };

    nodes.split_inclusive('\n').map(repair_line).collect()
}

fn shard_id(line: &str) -> Option<&str> {
    line.split([' ', ',']).find_map(|field| field.strip_prefix("shard-id="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shard_id_of_a_replica_changes() {
        let nodes = |shard_of_replica: &str| {
            format!(
                "b 127.0.0.1:2@12,,shard-id={shard_of_replica} slave a 0 0 1 connected\n\
                 a 127.0.0.1:1@11,,shard-id=first myself,master - 0 0 1 connected 0-9\n\
                 c 127.0.0.1:3@13,,shard-id=second master - 0 0 2 connected 10-16383\n\
                 vars currentEpoch 2 lastVoteEpoch 0\n"
            )
        };

        assert_eq!(with_ids_of_primaries(&nodes("stale")), nodes("first"));
    }
}
