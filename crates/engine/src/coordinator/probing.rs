//! Frees waiters that are stuck behind a *stale* lease, which no majority has.
//!
//! A waiter is queued at one node. That node may have kept an old lease, for example because it was down during the
//! release. Its queue then stands still although the lock is free. So while anybody waits for a key, the coordinator
//! *probes* all nodes for their holders.
//!
//! [`probe_schedule`](super::probe_schedule) sends the probes, and [`stale_leases`](super::stale_leases) compares their
//! results. This file reads the replies, and tells the waiters which nodes to avoid.

use redis::Value;

use super::Coordinator;
use crate::acquisition::standing::At;
use crate::events::Report;
use crate::lock::Input;
use crate::question::Question;
use crate::replies::{self, Holders};
use crate::transmit::ProbeMethod;

impl Coordinator {
    /// Handles one node's reply to a probe. `None` means that it has not replied.
    pub(super) fn handle_probe_reply(
        &mut self,
        probe: &Question,
        method: ProbeMethod,
        reply: Option<&Value>,
    ) {
        let keys = &probe.terms.keys;

        // If the ACL denies LOCK.INFO, probe again at once. After this note, probes are trials: they acquire the lock
        // under a throwaway owner, and release it.
        if method == ProbeMethod::Info && reply.is_some_and(replies::is_denied) {
            self.cx.note_denied_info();
            self.probes.schedule(keys, self.cx.now);
        }

        let holders = match method {
            ProbeMethod::Info => reply.and_then(replies::holders),
            ProbeMethod::TrialAcquire => Some(self.holders_from_trial(probe, reply)),
        };

        // `record_result` replaces this list, and returns the same nodes again to remind the waiters. Read it first, so
        // that only newly stale nodes are logged.
        let reported = self.probes.stale_nodes(keys, self.cx.now).unwrap_or_default();
        let Some(stale) = self.probes.record_result(probe, holders, &mut self.cx) else { return };

        for node in stale.nodes.iter().filter(|node| !reported.nodes.contains(node)) {
            let node = self.cx.names[*node].clone();
            self.cx.report(Report::StaleQueue { terms: probe.terms.clone(), node });
        }
        for waiter in self.probes.waiters(keys).collect::<Vec<_>>() {
            self.step(waiter, Input::Avoid(stale.clone()));
        }
    }

    /// A trial acquisition shows only whether the node is free. It also counts as free if one of our own waiters keeps a
    /// grant there, because that grant is not in the waiter's way.
    fn holders_from_trial(&self, probe: &Question, reply: Option<&Value>) -> Holders {
        let was_granted = matches!(reply, Some(Value::Int(_)));
        // A waiter keeps its grants from the nodes before its queue's node, and those nodes then refuse the trial.
        let keeps_grant = |waiter| {
            let acquisition = self.locks[&waiter].lock.queued_acquisition();
            acquisition.is_some_and(|acquisition| acquisition.nodes[probe.node].at == At::Held)
        };

        if was_granted || self.probes.waiters(&probe.terms.keys).any(keeps_grant) {
            Holders::default()
        } else {
            replies::unknown_holder()
        }
    }
}
