//! Acquires a lock's first hold and any nested ones, and keeps the client's hold count equal to the servers'.
//!
//! Each hold goes through an [`Acquisition`]. Its command names the expected hold count, which makes it idempotent. So
//! only one hold is requested at a time. Further requests are *deferred*: when their turn comes, [`Event::Retry`] tells
//! their callers to make them again.
//!
//! An exclusive hold inside a shared one is an *upgrade*. It may have to wait for other readers, and gets a new token.

use std::sync::Arc;
use std::time::Duration;

use super::Lock;
use super::context::LockContext;
use super::node::NodeLease;
use super::state::{DeferredRequest, HoldRequest, Renewal};
use crate::acquisition::standing::At;
use crate::acquisition::{Acquisition, Step, Won};
use crate::context::Context;
use crate::error::{Error, LossReason};
use crate::events::{Call, Event};
use crate::terms::{Mode, Terms, Wait};
use crate::votes::Vote;

/// Starting a request.
impl Lock {
    pub(super) fn request_first_hold(
        &mut self,
        call: Call,
        terms: Arc<Terms>,
        permits: u32,
        queues: &[usize],
        cx: &mut LockContext,
    ) {
        self.terms = terms.clone();
        self.permits = permits;
        self.nodes = vec![NodeLease::default(); cx.node_count()];
        self.holds.request = Some(HoldRequest { call, acquisition: Acquisition::start(terms, queues, cx) });
    }

    /// Handles a further request of an owner that already holds this lock, or is acquiring it.
    pub(super) fn request_nested_hold(
        &mut self,
        call: Call,
        inner: &Terms,
        permits: u32,
        cx: &mut LockContext,
    ) {
        let outer = &self.terms;

        // Fail without asking a node. If its reply were lost, the request's cleanup would release the existing hold.
        let can_nest = inner.is_reentrant() && inner.keys == outer.keys;
        if self.holds.count > 0 && !can_nest {
            return cx.finish_call(call, Err(Error::Held { fence: self.fence }));
        }

        let upgrades = outer.mode != Mode::Exclusive && inner.mode == Mode::Exclusive;
        if !self.can_request_hold() {
            return self.defer(call, inner.wait, upgrades, cx);
        }
        if let Err(error) = self.check_nested_options(inner, permits) {
            return cx.finish_call(call, Err(error));
        }

        let terms = Terms {
            // The hold count that we expect afterwards.
            nth: Some(self.holds.count + 1),
            ttl: outer.ttl,
            // The grant extends the whole lease. For an exclusive lease, only an exclusive grant may do that.
            mode: if outer.mode == Mode::Exclusive { Mode::Exclusive } else { inner.mode },
            upgrades,
            // Only an upgrade gets a new token.
            fence: if upgrades { None } else { Some(self.fence) },
            ..inner.clone()
        };
        let acquisition = Acquisition::start(Arc::new(terms), &[], cx);
        self.holds.request = Some(HoldRequest { call, acquisition });
    }

    /// Returns whether a request may start now. It sends the current TTL, so it would undo a pending change of the TTL.
    pub(super) fn can_request_hold(&self) -> bool {
        self.holds.request.is_none() && self.pending_renewal_ttl().is_none_or(|ttl| ttl == self.terms.ttl)
    }

    fn check_nested_options(&self, inner: &Terms, permits: u32) -> Result<(), Error> {
        let outer = &self.terms;

        if inner.renews != outer.renews || inner.max_hold != outer.max_hold || inner.session != outer.session
        {
            let why = "nested holds share one lease, so they need the same watchdog, max_hold and session as the first";
            return Err(Error::Configuration(why.into()));
        }
        if permits > 1 && permits != self.permits {
            let why = format!("a nested hold can't change the permits from {} to {permits}", self.permits);
            return Err(Error::Configuration(why));
        }
        Ok(())
    }

    /// Sets a request aside until `resolve_deferred_requests` tells its caller to retry, or fails it at its timeout.
    fn defer(&mut self, call: Call, wait: Wait, upgrades: bool, cx: &LockContext) {
        let timeout = match wait {
            // It waits only for its own owner's pending command, which is no reason to report the lock as taken.
            Wait::Try => cx.node_timeout,
            Wait::UpTo(timeout) => timeout,
            Wait::Unlimited => Duration::MAX,
        };

        self.holds.deferred.push(DeferredRequest {
            call,
            since: cx.now,
            deadline: cx.now.after(timeout),
            waits_for_others: self.holds.count == 0 || upgrades,
        });
    }

    /// Tells the deferred requests to retry if their turn has come. Otherwise it fails those that have timed out.
    pub(super) fn resolve_deferred_requests(&mut self, cx: &mut LockContext) {
        if self.holds.deferred.is_empty() {
            return;
        }
        if self.can_request_hold() {
            return cx
                .events
                .extend(self.holds.deferred.drain(..).map(|deferred| Event::Retry(deferred.call)));
        }

        let now = cx.now;
        for deferred in self.holds.deferred.extract_if(.., |deferred| deferred.deadline <= now) {
            let waited = deferred.deadline.since(deferred.since);
            cx.finish_call(deferred.call, Err(Error::TimedOut { waited, votes: cx.no_votes() }));
        }
    }
}

/// Completing it.
impl Lock {
    /// Passes an input to the pending acquisition, if there is one, and applies its result.
    pub(super) fn step_acquisition(
        &mut self,
        cx: &mut LockContext,
        input: impl FnOnce(&mut Acquisition, &mut Context) -> Step,
    ) {
        let Some(HoldRequest { acquisition, .. }) = &mut self.holds.request else { return };
        let result = input(acquisition, cx);

        if let Some(votes) = acquisition.outage_to_report.take() {
            cx.report_outage(&acquisition.terms, votes);
        }
        // Contention is reported once, when the acquisition ends.
        self.holds.saw_contention = result.is_some() && acquisition.met_others;
        if self.holds.count == 0 {
            // A backoff may have generated a new owner, whose lease the old owner's renewals can't shorten.
            if self.terms.owner != acquisition.terms.owner {
                self.nodes.iter_mut().for_each(NodeLease::forget_unanswered_renewals);
            }
            self.terms = acquisition.terms.clone();
        }

        match result {
            Some(Ok(won)) => self.add_hold(&won, cx),
            Some(Err(error)) => self.fail_request(error, cx),
            // The acquisition continues.
            None => {}
        }
    }

    fn add_hold(&mut self, won: &Won, cx: &mut LockContext) {
        // A lower token than before means that the server has gone back to an older lease, as from before an upgrade.
        // That counts as its refusal, and `lose` tells the caller to retry. Several nodes have different tokens anyway.
        if self.nodes.len() == 1 && self.holds.count > 0 && won.fence < self.fence {
            let mut votes = cx.no_votes();
            votes.set(0, Vote::Refused);
            return self.lose(LossReason::Taken { votes }, cx);
        }

        let Some(HoldRequest { call, acquisition }) = self.holds.request.take() else { return };
        self.update_node_leases(won, &acquisition);

        // A single node may have granted from its queue, which leaves no vote.
        let has_granted = |node| self.nodes.len() == 1 || acquisition.token_at(node).is_some();
        let terms = &acquisition.terms;
        let reliable_ttl = self.reliable_ttl(terms.ttl, has_granted);

        if self.holds.count == 0 {
            self.fence = won.fence;
            self.lease.granted_at = cx.now;
            self.lease.at_most = won.started.after(terms.max_hold);
        } else if terms.upgrades {
            self.apply_upgrade(won, &acquisition, reliable_ttl);
        }

        self.holds.count += 1;
        self.lease.prolong(reliable_ttl, won.started);
        self.holds.unaccepted.push(call);
        cx.finish_call(call, Ok(()));
    }

    /// Records what the acquisition has learned about each node.
    fn update_node_leases(&mut self, won: &Won, acquisition: &Acquisition) {
        let terms = &acquisition.terms;
        let is_single_node = self.nodes.len() == 1;
        // The token that the lock has after this hold. A single node has issued it, but one of several may lack it.
        let lock_token = won.fence.max(self.fence);

        // A custom owner may still have an older, shared lease at a node that has not granted the exclusive one.
        let becomes_exclusive = terms.mode == Mode::Exclusive && (self.holds.count == 0 || terms.upgrades);
        let may_be_shared = becomes_exclusive && terms.has_custom_owner();

        for (index, node) in self.nodes.iter_mut().enumerate() {
            let has_token =
                is_single_node || acquisition.token_at(index).is_some_and(|token| token >= lock_token);
            node.record_acquisition(&acquisition.nodes[index], has_token, may_be_shared);
        }
    }

    fn apply_upgrade(&mut self, won: &Won, acquisition: &Acquisition, reliable_ttl: Duration) {
        self.fence = won.fence;
        self.permits = 1;
        Arc::make_mut(&mut self.terms).mode = Mode::Exclusive;

        // Suppose that nodes A and B have granted the upgrade, and B and C a concurrent renewal. C's lease is still shared,
        // so the exclusive majority ends with A's lease. So no renewal so far may count from later than the upgrade.
        self.lease.cut(reliable_ttl, won.started);
        for round in &mut self.rounds {
            round.voting.started = round.voting.started.min(won.started);
        }

        // A renewal finds the nodes that have missed the upgrade, and reacquires the lock there.
        if acquisition.nodes.iter().any(|node| node.at != At::Held) {
            self.renewals.queue.push_back(Renewal::BACKGROUND);
        }
    }

    /// Records that the application has received this call's hold. Only then is it renewed, and counted in the metrics.
    pub(super) fn accept(&mut self, call: Call, cx: &mut LockContext) {
        self.holds.unaccepted.retain(|other| *other != call);
        if self.is_held() {
            self.metrics.start_counting(cx);
        }
    }
}
