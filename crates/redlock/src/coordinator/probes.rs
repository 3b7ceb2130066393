//! Notices waiters in front of a free lock.
//!
//! A waiter stands in the queue of one node. That node may have a lease that no majority has, for example because it was
//! down during the release. So while anybody waits for a key, the coordinator *probes* all nodes: it takes the lock under
//! a throwaway owner, and releases it in the same pipeline. That needs no further ACL right, and changes nothing at a
//! node where the lock is held. One probe serves all waiters for the key.
//!
//! A majority is also free for a moment in each hand-off. Waiters that left their queue then would lose their order, and
//! split their votes. So a node is *stale* only if it still does not grant after a majority has stayed free for a second.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;

use crate::acquisition::StaleNodes;
use crate::context::{Context, Id, Question};
use crate::events::LockId;
use crate::terms::{Ask, Terms};
use crate::time::Moment;
use crate::votes::Vote;

/// The time until the first probe. Most waits are shorter, and need none.
const FIRST_PROBE: Duration = Duration::from_secs(1);

/// The time between two probes while the lock is held.
const INTERVAL: Duration = Duration::from_millis(750);

/// The longest time between two probes while it is free. With so many probes, a series of hand-offs rarely looks free.
const INTERVAL_WHILE_FREE: Duration = Duration::from_millis(100);

/// For how long a majority must stay free.
const FREE_FOR: Duration = Duration::from_secs(1);

/// For how long requests avoid a stale node. Then they return to it, where other clients may still wait.
const AVOID_FOR: Duration = Duration::from_secs(5);

type Keys = Arc<[Vec<u8>]>;

#[derive(Default)]
pub(super) struct Probes {
    watches: FxHashMap<Keys, Watch>,
    timers: BTreeSet<(Moment, Keys)>,
}

/// The waiters for one key, and what the probes have shown.
#[derive(Default)]
struct Watch {
    waiters: BTreeSet<LockId>,
    nodes: Vec<Observation>,
    /// Its entry in the timers.
    wake_at: Moment,
    probe_at: Moment,
    free_since: Option<Moment>,
    stale: StaleNodes,
}

#[derive(Clone, Default)]
struct Observation {
    awaited: Option<Id>,
    last_vote: Option<Vote>,
}

/// What has to be done for a key.
pub(super) enum Action {
    Probe(Vec<Question>),
    Avoid { stale: StaleNodes, waiters: Vec<LockId> },
}

impl Probes {
    pub(super) fn add_waiter(&mut self, keys: &Keys, waiter: LockId, cx: &Context) {
        let watch = self.watches.entry(keys.clone()).or_insert_with(|| {
            let wake_at = cx.now.after(FIRST_PROBE);
            self.timers.insert((wake_at, keys.clone()));
            Watch { nodes: vec![Observation::default(); cx.names.len()], wake_at, ..Watch::default() }
        });

        if watch.waiters.is_empty() {
            watch.start_over(cx.now);
        }
        watch.waiters.insert(waiter);
    }

    pub(super) fn remove_waiter(&mut self, keys: &Keys, waiter: LockId) {
        if let Some(watch) = self.watches.get_mut(keys) {
            watch.waiters.remove(&waiter);
        }
    }

    /// This client has been granted the key, so its queue moves.
    pub(super) fn note_grant(&mut self, keys: &Keys, now: Moment) {
        if let Some(watch) = self.watches.get_mut(keys) {
            watch.start_over(now);
        }
    }

    pub(super) fn stale_nodes(&self, keys: &Keys, now: Moment) -> Option<StaleNodes> {
        let stale = &self.watches.get(keys)?.stale;
        (now < stale.until).then(|| stale.clone())
    }

    pub(super) fn answered(&mut self, probe: &Question, vote: Vote, now: Moment) {
        let keys = &probe.terms.keys;
        let Some(watch) = self.watches.get_mut(keys) else { return };
        if watch.nodes[probe.node].awaited != Some(probe.serial) {
            return;
        }

        let may_complete_majority = vote.fence().is_some() && watch.free_since.is_none();
        watch.nodes[probe.node] = Observation { awaited: None, last_vote: Some(vote) };

        if may_complete_majority {
            self.timers.remove(&(watch.wake_at, keys.clone()));
            self.timers.insert((now, keys.clone()));
            watch.wake_at = now;
        }
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.timers.first().map_or(Moment::NEVER, |(at, _)| *at)
    }

    /// `holds_at` says whether a waiter keeps the grant of a node during its wait.
    pub(super) fn pop_due(
        &mut self,
        holds_at: impl Fn(LockId, usize) -> bool,
        cx: &mut Context,
    ) -> Option<Action> {
        while self.wake_at() <= cx.now {
            let (_, keys) = self.timers.pop_first()?;
            let watch = self.watches.get_mut(&keys)?;
            if watch.waiters.is_empty() && watch.stale.until <= cx.now {
                self.watches.remove(&keys);
                continue;
            }

            let action = watch.advance(&keys, &holds_at, cx);
            watch.wake_at = watch.probe_at;
            self.timers.insert((watch.wake_at, keys));

            if action.is_some() {
                return action;
            }
        }
        None
    }
}

impl Watch {
    fn start_over(&mut self, now: Moment) {
        self.nodes.fill(Observation::default());
        self.free_since = None;
        self.probe_at = now.after(FIRST_PROBE);
    }

    fn advance(
        &mut self,
        keys: &Keys,
        holds_at: impl Fn(LockId, usize) -> bool,
        cx: &mut Context,
    ) -> Option<Action> {
        if self.waiters.is_empty() {
            self.start_over(cx.now);
            return None;
        }

        let is_free = |node: &usize| {
            matches!(self.nodes[*node].last_vote, Some(Vote::Granted(_)))
                || self.waiters.iter().any(|waiter| holds_at(*waiter, *node))
        };
        let (free, others): (Vec<usize>, Vec<usize>) = (0..self.nodes.len()).partition(is_free);

        if free.len() <= others.len() {
            self.free_since = None;
            return (self.probe_at <= cx.now).then(|| self.probe(keys, INTERVAL, cx));
        }

        if cx.now.since(*self.free_since.get_or_insert(cx.now)) < FREE_FOR {
            // A fixed interval could fall into step with the hand-offs.
            let interval = INTERVAL_WHILE_FREE - cx.up_to(INTERVAL_WHILE_FREE / 2);
            return Some(self.probe(keys, interval, cx));
        }

        self.stale = StaleNodes { nodes: others, until: cx.now.after(AVOID_FOR) };
        self.start_over(cx.now);
        Some(Action::Avoid { stale: self.stale.clone(), waiters: self.waiters.iter().copied().collect() })
    }

    fn probe(&mut self, keys: &Keys, next_in: Duration, cx: &mut Context) -> Action {
        self.probe_at = cx.now.after(next_in);
        let terms = Arc::new(Terms { keys: keys.clone(), owner: cx.new_owner("probe"), ..Terms::default() });

        let mut questions = Vec::new();
        for (node, observation) in self.nodes.iter_mut().enumerate() {
            if observation.awaited.is_none() {
                let question = cx.question(node, terms.clone(), Ask::Other);
                observation.awaited = Some(question.serial);
                questions.push(question);
            }
        }
        Action::Probe(questions)
    }
}
