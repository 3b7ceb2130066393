//! Decides when to *probe* the nodes for the holders of a key that has waiters.
//!
//! Probes find *stale* nodes, whose queues are stuck behind a leftover lease ([`probing`](super::probing)). They must do
//! that quickly, but cost little while a queue moves. So short waits get no probe, one probe serves all waiters for a
//! key, and probes are frequent only while a *suspect* lease has to be confirmed as stale.
//!
//! A lease is suspect if a majority lacks it. That also happens briefly in a *hand-off* from one holder to the next, so it is
//! stale only if it stays suspect for a while:
//!
//! | mode | used | interval while a lease is suspect | stale after |
//! |---|---|---|---|
//! | `LOCK.INFO` | usually | [`INTERVAL`] | [`INTERVAL`] |
//! | quick check with `LOCK.INFO` | once, for a request that yields | [`SHORT_INTERVAL`] | [`SHORT_INTERVAL`] |
//! | trial acquisition and release | if the ACL denies `LOCK.INFO` | [`SHORT_INTERVAL`] | [`TRIAL_CONFIRMATION_TIME`] |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::stale_leases::Observations;
use crate::acquisition::state::StaleNodes;
use crate::acquisition::yielding::QUICK_CHECK_TIME;
use crate::context::Context;
use crate::events::LockId;
use crate::question::{Ask, Question};
use crate::replies::Holders;
use crate::terms::Terms;
use crate::time::Moment;
use crate::transmit::{ProbeMethod, Purpose, Transmit};

/// The time until the first probe. Most waits are shorter, and need none.
const FIRST_PROBE_DELAY: Duration = Duration::from_secs(1);

/// The usual time between two probes. It is far longer than a hand-off, which must not pass for a stale lease.
const INTERVAL: Duration = Duration::from_millis(750);

/// A reply lists all holders, so a lock with hundreds of readers is probed less often.
const INTERVAL_PER_HOLDER: Duration = Duration::from_millis(5);

/// The time between probes that confirm a suspect lease, in a quick check or with trial acquisitions.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);

/// Trial acquisitions can't tell leases apart. They watch a suspect one for so long that a series of hand-offs rarely
/// passes for one lease.
const TRIAL_CONFIRMATION_TIME: Duration = Duration::from_secs(1);

/// How long requests avoid a stale node. Without an end, they would never return to the common queue.
const AVOID_FOR: Duration = Duration::from_secs(5);

/// How often the waiters are told that the same nodes are still stale, so that [`AVOID_FOR`] does not run out.
const REMINDER_INTERVAL: Duration = Duration::from_secs(2);

type Keys = Arc<[Vec<u8>]>;

#[derive(Default)]
pub(super) struct ProbeSchedule {
    watches: FxHashMap<Keys, Watch>,
    /// Exactly one entry for each watch.
    timers: BTreeSet<(Moment, Keys)>,
}

/// The waiters for one key, and what the probes have shown.
#[derive(Default)]
struct Watch {
    waiters: BTreeSet<LockId>,
    observations: Observations,
    /// How the `observations` were made. It starts as `Info`, and is chosen again for each probe.
    method: ProbeMethod,
    /// Its key in [`ProbeSchedule::timers`].
    probe_at: Moment,
    /// The end of the quick check, once a request has asked for it.
    quick_check_until: Option<Moment>,
    /// What the waiters were last told.
    stale: StaleNodes,
    /// From when the waiters are told again, even if the stale nodes are the same.
    remind_at: Moment,
}

impl ProbeSchedule {
    pub(super) fn add_waiter(&mut self, keys: &Keys, waiter: LockId, cx: &Context) {
        // All earlier waiters have left, so the queue has moved.
        if self.waiters(keys).next().is_none() {
            self.postpone_trials(keys, cx);
        }

        let watch = self.watches.entry(keys.clone()).or_insert_with(|| {
            let probe_at = cx.now.after(FIRST_PROBE_DELAY);
            self.timers.insert((probe_at, keys.clone()));
            Watch { observations: Observations::new(cx.node_count()), probe_at, ..Watch::default() }
        });
        watch.waiters.insert(waiter);
    }

    /// The watch stays until its timer finds it unused, so that the next waiter can use what it has learned.
    pub(super) fn remove_waiter(&mut self, keys: &Keys, waiter: LockId) {
        if let Some(watch) = self.watches.get_mut(keys) {
            watch.waiters.remove(&waiter);
        }
    }

    /// Returns the waiters for a key, the oldest first.
    pub(super) fn waiters(&self, keys: &Keys) -> impl Iterator<Item = LockId> {
        self.watches.get(keys).into_iter().flat_map(|watch| &watch.waiters).copied()
    }

    /// Probes at once, and confirms suspect leases sooner. This is for a request that has given up its majority because
    /// somebody may be waiting. If that is only a stale lease, the request should not lose much time.
    ///
    /// A watch gets only one quick check. Repeated ones would sooner or later take a slow hand-off for a stale lease.
    pub(super) fn start_quick_check(&mut self, keys: &Keys, now: Moment) {
        if let Some(watch) = self.watches.get_mut(keys)
            && watch.quick_check_until.is_none()
        {
            watch.quick_check_until = Some(now.after(QUICK_CHECK_TIME));
            self.schedule(keys, now);
        }
    }

    /// Postpones trial acquisitions, because the queue moves, and they would only disturb it.
    pub(super) fn postpone_trials(&mut self, keys: &Keys, cx: &Context) {
        if cx.is_info_denied()
            && let Some(watch) = self.watches.get_mut(keys)
        {
            watch.observations.clear();
            self.schedule(keys, cx.now.after(FIRST_PROBE_DELAY));
        }
    }

    /// Returns what the waiters were last told, unless it has expired, so that a new request avoids the same nodes.
    pub(super) fn stale_nodes(&self, keys: &Keys, now: Moment) -> Option<StaleNodes> {
        let stale = &self.watches.get(keys)?.stale;
        (now < stale.until).then(|| stale.clone())
    }

    /// Records the holders that one node has reported. Returns the stale nodes, if the waiters have to be told.
    pub(super) fn record_result(
        &mut self,
        probe: &Question,
        holders: Option<Holders>,
        cx: &mut Context,
    ) -> Option<StaleNodes> {
        let keys = &probe.terms.keys;
        let watch = self.watches.get_mut(keys)?;
        if !watch.observations.awaits(probe) {
            return None;
        }

        watch.observations.record(probe, holders);
        let stale = watch.observations.stale_nodes(watch.confirmation_time(cx.now));
        let has_unconfirmed_suspects = watch.observations.count_suspect_nodes() > stale.len();
        let announcement = watch.announce(stale, cx.now);

        let confirms_quickly = watch.method == ProbeMethod::TrialAcquire || watch.is_in_quick_check(cx.now);
        if has_unconfirmed_suspects && confirms_quickly {
            // With a fixed interval, each probe could meet a hand-off.
            let jitter = cx.up_to(SHORT_INTERVAL / 2);
            let soon = watch.probe_at.min(cx.now.after(SHORT_INTERVAL - jitter));
            self.schedule(keys, soon);
        }
        announcement
    }

    /// Sets the time of the next probe.
    pub(super) fn schedule(&mut self, keys: &Keys, at: Moment) {
        if let Some(watch) = self.watches.get_mut(keys) {
            self.timers.remove(&(watch.probe_at, keys.clone()));
            self.timers.insert((at, keys.clone()));
            watch.probe_at = at;
        }
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.timers.first().map_or(Moment::NEVER, |(at, _)| *at)
    }

    /// Returns the probes that are due, and forgets the keys that nobody waits for any more.
    pub(super) fn take_due(&mut self, cx: &mut Context) -> Vec<Transmit> {
        let mut probes = Vec::new();

        while self.wake_at() <= cx.now
            && let Some((_, keys)) = self.timers.pop_first()
            && let Some(watch) = self.watches.get_mut(&keys)
        {
            if !watch.waiters.is_empty() {
                probes.extend(watch.probe(&keys, cx));
                let next = cx.now.after(watch.interval());
                self.schedule(&keys, next);
            } else if cx.now < watch.stale.until {
                // The waiters of a busy lock come and go. One of them should probe before the stale nodes are forgotten.
                self.schedule(&keys, cx.now.after(SHORT_INTERVAL));
            } else {
                self.watches.remove(&keys);
            }
        }
        probes
    }
}

impl Watch {
    /// Returns a probe for each node that has answered its previous one.
    fn probe(&mut self, keys: &Keys, cx: &mut Context) -> Vec<Transmit> {
        let method = if cx.is_info_denied() { ProbeMethod::TrialAcquire } else { ProbeMethod::Info };
        if self.method != method {
            // The results of the two methods can't be compared.
            self.method = method;
            self.observations.clear();
        }

        let terms = Arc::new(Terms { keys: keys.clone(), owner: cx.new_owner("probe"), ..Terms::default() });
        let mut probes = Vec::new();

        for node in 0..cx.node_count() {
            if !self.observations.has_pending_probe(node) {
                let question = cx.question(node, terms.clone(), Ask::Other);
                self.observations.note_sent(&question);
                probes.push(Transmit::new(question, Purpose::Probe(method)));
            }
        }
        probes
    }

    fn interval(&self) -> Duration {
        INTERVAL.max(INTERVAL_PER_HOLDER * self.observations.max_holders() as u32)
    }

    fn is_in_quick_check(&self, now: Moment) -> bool {
        self.quick_check_until.is_some_and(|until| now < until)
    }

    /// Returns how long a lease must stay suspect to count as stale.
    fn confirmation_time(&self, now: Moment) -> Duration {
        match self.method {
            ProbeMethod::TrialAcquire => TRIAL_CONFIRMATION_TIME,
            ProbeMethod::Info if self.is_in_quick_check(now) => SHORT_INTERVAL,
            ProbeMethod::Info => INTERVAL,
        }
    }

    /// Returns what to tell the waiters about these stale nodes, if anything.
    fn announce(&mut self, nodes: Vec<usize>, now: Moment) -> Option<StaleNodes> {
        // If the other nodes are no majority, waiters would give up their positions for nothing.
        let is_useful = !nodes.is_empty() && self.observations.has_majority_without(&nodes);
        let is_known = nodes == self.stale.nodes && now < self.remind_at;
        if !is_useful || is_known {
            return None;
        }

        self.stale = StaleNodes { nodes, until: now.after(AVOID_FOR) };
        self.remind_at = now.after(REMINDER_INTERVAL);
        Some(self.stale.clone())
    }
}
