//! The state machine of one owner's lock, from its request to its release.
//!
//! A holder must never rely on a lease that has ended, however late an answer arrives. So every input goes through
//! [`Lock::step`], which checks the lease before it does anything else. These files handle the inputs:
//!
//! | file | job |
//! |---|---|
//! | [`acquiring`] | requests the first hold, and nested ones |
//! | [`releasing`] | releases, downgrades and cancels |
//! | [`renewals`] | decides when to renew |
//! | [`rounds`] | sends renewals, downgrades and releases to all nodes, and applies their results |
//! | [`reacquiring`] | takes the lock again at a node that has lost the lease |
//! | [`loss`] | notices that the lock is lost |

mod acquiring;
pub(crate) mod context;
mod loss;
mod metrics;
mod node;
mod reacquiring;
mod releasing;
mod renewals;
mod rounds;
mod state;

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use self::context::LockContext;
use self::metrics::Metrics;
use self::node::NodeLease;
use self::state::{Holds, Renewal, Renewals, Round};
use crate::acquisition::Acquisition;
use crate::acquisition::state::StaleNodes;
use crate::error::LossReason;
use crate::events::{Call, State};
use crate::lease::Lease;
use crate::question::{Answer, Ask, Id};
use crate::terms::Terms;
use crate::time::Moment;
use crate::votes::Vote;

/// What can happen to a lock. Those up to `EndWaits` are the application's calls of the coordinator's methods.
pub(crate) enum Input {
    Acquire {
        call: Call,
        terms: Arc<Terms>,
        permits: u32,
        /// If this is not empty, the request skips the first round, and waits at the first of these nodes.
        queues: Vec<usize>,
    },
    Accept(Call),
    Cancel(Call),
    Renew(Call, Option<Duration>),
    Downgrade(Call),
    Release(Call),
    Watch(Call),
    Lose(LossReason),
    HandOver,
    EndWaits,

    /// A node has answered a question about this operation.
    Answer(Ask, Answer),
    /// The only node has answered a background renewal whose round is over.
    LateRenewal(Answer),
    /// The request with this serial is queued (`Refused`), or its node has become unavailable.
    Waiting(Id, Vote),
    /// The queues of these nodes are stuck behind a leftover lease.
    Avoid(StaleNodes),
    /// A node has a new primary.
    Failover,
    /// This node has a new connection.
    Connected(usize),
    /// The connection to this node has ended.
    Disconnected(usize),
    /// Time has passed.
    Time,
}

#[derive(Default)]
pub(crate) struct Lock {
    pub(crate) terms: Arc<Terms>,
    /// How many of a semaphore's permits it takes. Any other lock has 1.
    pub(crate) permits: u32,
    /// The fencing token.
    pub(crate) fence: u64,

    lease: Lease,
    nodes: Vec<NodeLease>,
    /// For a lock that is bound to its connections: until when a majority of the servers is sure to keep them open.
    session_ends: Option<Moment>,
    /// Set once a step has noticed the loss. The lease may have expired earlier, which `loss_reason` also checks.
    lost: Option<LossReason>,
    /// The calls that end when the lock is lost.
    watchers: Vec<Call>,

    holds: Holds,
    renewals: Renewals,
    /// The rounds that some node has not answered yet, the oldest first.
    rounds: Vec<Round>,
    /// Questions with a higher serial were asked after the latest round began.
    serial_before_latest_round: Id,
    metrics: Metrics,
}

impl Lock {
    /// Applies an input, and starts the work that has become due. It leaves its questions and events in `cx`.
    pub(crate) fn step(&mut self, input: Input, cx: &mut LockContext) {
        // This comes first, so that no late answer revives a lease that the application may have seen expire.
        if let Some(reason) = self.loss_reason(cx.now) {
            self.lose(reason, cx);
        }

        self.apply(input, cx);

        // Checking the session can lose the lock, so `is_held` is tested again afterwards.
        if self.terms.session && self.is_held() {
            self.check_session(cx);
        }
        if self.is_held() {
            self.renew_if_due(cx);
        } else {
            self.fail_holder_calls(cx);
        }
        self.resolve_deferred_requests(cx);
    }

    /// Returns when the lock needs [`Input::Time`].
    pub(crate) fn wake_at(&self) -> Moment {
        let mut next = self.next_background_renewal();

        if let Some(request) = &self.holds.request {
            next = next.min(request.acquisition.wake_at());
        }
        for deferred in &self.holds.deferred {
            next = next.min(deferred.deadline);
        }
        if self.is_held() {
            next = next.min(self.lease.valid_until).min(self.session_ends.unwrap_or(Moment::NEVER));
        }
        next
    }

    /// Returns the state at the time `now`. An expired lease counts as lost even before its timer has run.
    pub(crate) fn state(&self, now: Moment) -> State {
        if self.holds.count == 0 {
            return if self.holds.request.is_some() { State::Acquiring } else { State::Ended };
        }

        match self.loss_reason(now) {
            Some(reason) => State::Lost(reason),
            None => State::Held { fence: self.fence, valid_until: self.lease.valid_until },
        }
    }

    /// Returns whether the lock was held at the last step. Unlike [`Self::state`], it does not check the time.
    pub(crate) fn is_held(&self) -> bool {
        self.holds.count > 0 && self.lost.is_none()
    }

    /// Returns whether the lock is held or being acquired.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_held() || self.holds.request.is_some()
    }

    pub(crate) fn has_one_hold(&self) -> bool {
        self.holds.count == 1 && self.holds.request.is_none()
    }

    /// Returns whether no hold and no call needs it any more, so that the coordinator can forget it.
    pub(crate) fn is_finished(&self) -> bool {
        self.holds.count == 0
            && self.holds.request.is_none()
            && self.rounds.iter().all(|round| round.voting.is_decided())
    }

    /// Returns the acquisition of the first hold, while it waits in a queue.
    pub(crate) fn queued_acquisition(&self) -> Option<&Acquisition> {
        let acquisition = &self.holds.request.as_ref()?.acquisition;
        (self.holds.count == 0 && acquisition.is_queued()).then_some(acquisition)
    }

    /// Returns whether the last step has found the lock contended, and resets that flag.
    pub(crate) fn take_contention(&mut self) -> bool {
        take(&mut self.holds.saw_contention)
    }

    /// Treats the generated owner as a custom one from now on, because the application uses it for other requests.
    pub(crate) fn share_owner(&mut self) {
        Arc::make_mut(&mut self.terms).own = false;
    }

    fn apply(&mut self, input: Input, cx: &mut LockContext) {
        match input {
            Input::Acquire { call, terms, permits, queues } => {
                if self.is_in_use() {
                    self.request_nested_hold(call, &terms, permits, cx);
                } else {
                    self.request_first_hold(call, terms, permits, &queues, cx);
                }
            }
            Input::Accept(call) => self.accept(call, cx),
            Input::Cancel(call) => self.cancel(call, cx),
            Input::Renew(call, ttl) => self.renewals.queue.push_back(Renewal { call: Some(call), ttl }),
            Input::Downgrade(call) => self.downgrade(call, cx),
            Input::Release(call) => self.release(Some(call), cx),
            Input::Watch(call) => self.watchers.push(call),
            Input::Lose(reason) => self.lose(reason, cx),
            Input::HandOver => self.hand_over(cx),
            Input::EndWaits => self.end_waits(cx),

            Input::Answer(ask, answer) => self.handle_answer(ask, answer, cx),
            Input::LateRenewal(answer) => self.apply_late_renewal(&answer),
            // Neither of the next two inputs can end the acquisition, so their result is `None`.
            Input::Waiting(serial, vote) => self.step_acquisition(cx, |acquisition, _| {
                acquisition.note_waiting(serial, vote);
                None
            }),
            Input::Avoid(stale) => self.step_acquisition(cx, |acquisition, cx| {
                acquisition.avoid_stale_nodes(stale, cx);
                None
            }),
            Input::Failover => self.renew_after_failover(cx.now),
            Input::Connected(node) => self.renew_after_reconnect(node, cx),
            Input::Disconnected(node) => self.nodes[node].unbind(),
            Input::Time => self.step_acquisition(cx, Acquisition::woken),
        }
    }
}
