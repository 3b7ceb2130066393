//! Finds leftover leases, by comparing the holders that the nodes report for one key.
//!
//! A lease is *suspect* if a majority of the nodes lacks its owner. But that is also true for a moment in each hand-off,
//! when only one node has granted to the next holder. So a lease counts as *stale* only if later probes show the same.
//!
//! If probes can't see owners, all leases look alike. A stale one then shows only while the lock is free at a majority.

use std::time::Duration;

use rustc_hash::FxHashMap;

use crate::question::{Id, Question};
use crate::replies::Holders;
use crate::time::Moment;

/// The latest results of the probes for one key.
#[derive(Default)]
pub(super) struct Observations {
    nodes: Vec<Observation>,
}

#[derive(Clone, Default)]
struct Observation {
    /// The serial of the pending probe.
    awaited: Option<Id>,
    /// The result of the last probe, unless that has failed.
    holders: Option<Holders>,
    /// When that probe was sent.
    probed_at: Moment,
    /// Since when each lease has been suspect, by its token.
    suspect_since: FxHashMap<u64, Moment>,
}

impl Observations {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes: vec![Observation::default(); nodes] }
    }

    pub(super) fn clear(&mut self) {
        self.nodes.fill(Observation::default());
    }

    pub(super) fn has_pending_probe(&self, node: usize) -> bool {
        self.nodes[node].awaited.is_some()
    }

    pub(super) fn note_sent(&mut self, probe: &Question) {
        self.nodes[probe.node].awaited = Some(probe.serial);
    }

    pub(super) fn awaits(&self, probe: &Question) -> bool {
        self.nodes[probe.node].awaited == Some(probe.serial)
    }

    /// Stores one node's result. That can change which leases are suspect at any node.
    pub(super) fn record(&mut self, probe: &Question, holders: Option<Holders>) {
        let node = &mut self.nodes[probe.node];
        node.awaited = None;
        node.holders = holders;
        node.probed_at = probe.asked;

        for index in 0..self.nodes.len() {
            self.nodes[index].suspect_since = self.find_suspects(&self.nodes[index]);
        }
    }

    /// Returns the nodes at which a lease has been suspect for at least `confirmation_time`.
    pub(super) fn stale_nodes(&self, confirmation_time: Duration) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|index| self.has_stale_lease(&self.nodes[*index], confirmation_time))
            .collect()
    }

    pub(super) fn count_suspect_nodes(&self) -> usize {
        self.nodes.iter().filter(|node| !node.suspect_since.is_empty()).count()
    }

    /// Returns whether a majority has answered, apart from these stale nodes.
    pub(super) fn has_majority_without(&self, stale: &[usize]) -> bool {
        let answers = self.nodes.iter().filter(|node| node.holders.is_some()).count();
        answers - stale.len() > self.nodes.len() / 2
    }

    /// Returns the highest number of holders at any node.
    pub(super) fn max_holders(&self) -> usize {
        self.nodes.iter().flat_map(|node| &node.holders).map(Holders::len).max().unwrap_or(0)
    }

    /// Returns the suspect leases of a node. One that was suspect before keeps its time.
    fn find_suspects(&self, node: &Observation) -> FxHashMap<u64, Moment> {
        let latest_probe = self.nodes.iter().map(|node| node.probed_at).max().unwrap_or_default();
        let any_time = Moment::default();

        let mut suspects = FxHashMap::default();
        for (owner, token) in node.holders.iter().flatten() {
            if self.majority_lacks(owner, any_time) {
                let since = node.suspect_since.get(token).copied().unwrap_or(latest_probe);
                suspects.insert(*token, since);
            }
        }
        suspects
    }

    fn has_stale_lease(&self, node: &Observation, confirmation_time: Duration) -> bool {
        node.holders.iter().flatten().any(|(owner, token)| {
            let Some(since) = node.suspect_since.get(token) else { return false };

            // Both facts need fresh evidence: that this node has the lease, and that a majority lacks it.
            let fresh_from = since.after(confirmation_time);
            node.probed_at >= fresh_from && self.majority_lacks(owner, fresh_from)
        })
    }

    /// Returns whether a majority lacks this owner. Only probes that were sent at `since` or later count.
    fn majority_lacks(&self, owner: &[u8], since: Moment) -> bool {
        let answers = self.nodes.iter().filter(|node| node.probed_at >= since).flat_map(|node| &node.holders);
        answers.filter(|holders| !holders.contains_key(owner)).count() > self.nodes.len() / 2
    }
}
