//! The whole life of one owner's lock: request, grant, nested holds, renewals, nodes won back, and release.
//!
//! [`Lock::step`] is the only function that changes a lock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use redislock_redlock::{
    Acquisition, Answer, Ask, At, Error, HolderRound, Id, Lease, LossReason, Mode, Moment, Standing, Step,
    Terms, Vote, Wait, Won, validity,
};

use super::context::{Context, Outcome};
use super::report::Report;

/// What can happen to a lock. Each `Id` names a call, which gets one [`Outcome`].
pub(crate) enum Input {
    /// Asks for a hold, the first or a nested one. [`Acquisition::start`] explains the list of nodes.
    Acquire(Id, Arc<Terms>, Vec<usize>),
    /// The caller has taken the hold that it was granted. Only then is it renewed: nobody may ever come for it.
    Claim(Id),
    /// The caller is gone. A hold that it has not claimed is released.
    Withdraw(Id),
    Renew(Id, Option<Duration>),
    Downgrade(Id),
    /// Gives one hold back.
    Release(Id),
    /// The call ends when the lock is lost.
    Watch(Id),
    Lose(LossReason),
    /// Stops renewing, without a release.
    HandOver,
    /// The locker closes, and a request that waits ends.
    Close,
    Answer(Ask, Answer),
    /// The request with this serial is in its queue (`Refused`), or its node has gone out of reach.
    Waiting(Id, Vote),
    /// A node has another primary, which may not know the lease.
    Failover,
    /// The shared connection to this node has ended.
    Disconnected(usize),
    Time,
}

/// A renewal, a downgrade or a release that is under way.
struct Round {
    ask: Ask,
    /// Who waits for the result; `None` once there is one.
    call: Option<Id>,
    /// The fence of the lock when the round began.
    fence: u64,
    voting: HolderRound,
}

/// What is known of the lock at one node.
#[derive(Clone, Copy, Default)]
struct Place {
    may_hold: bool,
    /// When the request was made that the node last granted over the present connection.
    bound: Option<Moment>,
    /// A writer's owner may be a reader there: the node has missed an upgrade, or the release of an earlier lock. A
    /// renewal does not tell the mode, so the node has no vote until it grants the request with this serial.
    doubt: Option<Id>,
    /// Whether the node has had the fence of the lock on record. If it renews with a lower token, it has lost an upgrade.
    had_fence: bool,
}

#[derive(Default)]
pub(crate) struct Lock {
    pub(crate) terms: Arc<Terms>,
    pub(crate) fence: u64,
    /// Whether an acquisition found that others want the lock, too.
    pub(crate) met_others: bool,
    /// Whether a release of this owner's last hold was sent for another request or guard.
    pub(crate) may_be_released: bool,
    /// The shortest ttl of a renewal whose connection has ended before the reply. The network may still deliver it.
    pub(crate) unanswered_ttl: Option<Duration>,
    holds: u32,
    since: Moment,
    lease: Lease,
    lost: Option<LossReason>,
    /// When so many nodes may have closed a silent connection that the session has no majority.
    session_ends: Option<Moment>,
    /// Whether the figures count it as held.
    is_counted: bool,
    /// Whether the log has said that renewals fail.
    is_failing: bool,
    /// Whether a node has another primary, and no renewal has succeeded since.
    is_unconfirmed: bool,
    places: Vec<Place>,
    /// Holds have numbers, so only one is asked for at a time.
    asking: Option<(Id, Acquisition)>,
    /// Nested requests that wait for their turn: since when, and until when.
    next: Vec<(Id, Moment, Moment)>,
    unclaimed: Vec<Id>,
    /// Renewals run one at a time, since each may have another ttl.
    renewals: VecDeque<(Id, Option<Duration>)>,
    rounds: Vec<Round>,
    watchers: Vec<Id>,
}

impl Lock {
    pub(crate) fn step(&mut self, input: Input, cx: &mut Context) {
        // First of all, so that no late answer revives a lease that a guard may have seen end.
        if let Some(reason) = self.loss(cx.now) {
            self.lose(reason, cx);
        }
        match input {
            Input::Acquire(call, terms, _) if self.is_in_use() => self.nest(call, &terms, cx),
            Input::Acquire(call, terms, queues) => {
                (self.terms, self.places) = (terms.clone(), vec![Place::default(); cx.names.len()]);
                self.asking = Some((call, Acquisition::start(terms, &queues, cx)));
            }
            Input::Claim(call) => self.claim(call, cx),
            Input::Withdraw(call) => self.withdraw(call, cx),
            Input::Renew(call, ttl) => self.renewals.push_back((call, ttl)),
            Input::Downgrade(call) => self.downgrade(call, cx),
            Input::Release(call) => self.release(call, cx),
            Input::Watch(call) => self.watchers.push(call),
            Input::Lose(reason) => self.lose(reason, cx),
            Input::HandOver => self.drop_hold(cx),
            Input::Answer(ask, answer) => self.answered(ask, answer, cx),
            Input::Close => self.close(cx),
            Input::Waiting(serial, vote) => {
                let note = |acquisition: &mut Acquisition, _: &mut Context| {
                    acquisition.note_waiting(serial, vote);
                    None
                };
                self.advance(note, cx);
            }
            Input::Failover => {
                self.is_unconfirmed = true;
                self.lease.renew_at = self.lease.renew_at.min(cx.now);
            }
            Input::Disconnected(node) => self.places[node].bound = None,
            Input::Time => self.advance(|acquisition, cx| acquisition.woken(cx), cx),
        }
        if self.terms.session && self.is_held() {
            self.check_session(cx);
        }
        self.renew_if_due(cx);
        self.tell_those_who_wait(cx);
    }

    /// When the lock needs [`Input::Time`].
    pub(crate) fn wake_at(&self) -> Moment {
        let asking = self.asking.iter().map(|(_, acquisition)| acquisition.wake_at());
        let end = self.lease.valid_until.min(self.session_ends.unwrap_or(Moment::NEVER));
        let expiry = self.is_held().then_some(end);
        asking.chain(expiry).chain(self.next.iter().map(|next| next.2)).fold(self.renew_at(), Moment::min)
    }

    /// Why the lock is lost, if it is. The clock decides, whether or not a step has noticed it.
    pub(crate) fn loss(&self, now: Moment) -> Option<LossReason> {
        let silence = || self.session_ends.filter(|end| *end <= now).map(|_| LossReason::SessionEnded);
        self.lost.clone().or_else(|| self.lease.expiry(now)).or_else(silence)
    }

    pub(crate) fn validity(&self, now: Moment) -> Duration {
        if self.holds > 0 && self.loss(now).is_none() {
            self.lease.valid_until.since(now)
        } else {
            Duration::ZERO
        }
    }

    /// Whether the lock is held, or its first hold is being asked for.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_held() || self.asking.is_some()
    }

    pub(crate) fn has_one_hold(&self) -> bool {
        self.holds == 1 && self.asking.is_none()
    }

    /// Whether no guard and no call needs it any more.
    pub(crate) fn is_over(&self) -> bool {
        self.holds == 0 && self.asking.is_none() && self.rounds.iter().all(|round| round.call.is_none())
    }

    /// As of the last step.
    pub(crate) fn is_held(&self) -> bool {
        self.holds > 0 && self.lost.is_none()
    }

    /// The program uses this lock's generated owner for another request, so it counts as a given one.
    pub(crate) fn disown(&mut self) {
        Arc::make_mut(&mut self.terms).own = false;
    }

    /// Whether the lease at this node is bound to the present connection. A node that has missed the last renewal does
    /// not count: it would end the lease too early.
    fn is_bound(&self, node: usize) -> bool {
        let place = &self.places[node];
        place.bound >= Some(self.lease.began) && place.doubt.is_none()
    }

    /// A session lasts while it is bound at a majority, and their servers surely keep the connections.
    fn check_session(&mut self, cx: &mut Context) {
        let bound = (0..self.places.len()).filter(|node| self.is_bound(*node));
        let mut ends: Vec<Moment> = bound.map(|node| cx.connected_until[node]).collect();
        ends.sort_unstable();

        self.session_ends = ends.into_iter().nth_back(self.places.len() / 2);
        if self.session_ends.is_none_or(|end| end <= cx.now) {
            self.lose(LossReason::SessionEnded, cx);
        }
    }

    fn claim(&mut self, call: Id, cx: &mut Context) {
        self.unclaimed.retain(|other| *other != call);
        if self.is_held() && !self.is_counted {
            self.is_counted = true;
            cx.reports.push(Report::Granted);
        }
    }

    fn stop_counting(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.is_counted) {
            cx.reports.push(Report::Ended(self.terms.clone(), cx.now.since(self.since)));
        }
    }

    fn close(&mut self, cx: &mut Context) {
        for (call, ..) in self.next.drain(..) {
            cx.done(call, Err(Error::Closed));
        }
        if self.asking.as_ref().is_some_and(|(_, acquisition)| acquisition.may_wait()) {
            self.stop_asking(Outcome::Done(Err(Error::Closed)), cx);
        }
    }

    /// The ttl of the renewal that has no verdict yet.
    fn renewing(&self) -> Option<Duration> {
        let mut open = self.rounds.iter().filter(|round| round.call.is_some());
        open.find_map(|round| if let Ask::Renew { ttl, .. } = round.ask { Some(ttl) } else { None })
    }

    /// When the watchdog renews.
    fn renew_at(&self) -> Moment {
        let is_watched = self.terms.renews && self.is_held() && self.holds as usize > self.unclaimed.len();
        if is_watched && self.renewing().is_none() { self.lease.renew_at } else { Moment::NEVER }
    }

    /// A nested request sends the ttl, too. So it must not run beside a renewal that changes the ttl.
    fn can_nest(&self) -> bool {
        self.asking.is_none() && self.renewing().is_none_or(|ttl| ttl == self.terms.ttl)
    }

    fn nest(&mut self, call: Id, inner: &Terms, cx: &mut Context) {
        let outer = &self.terms;
        if self.holds > 0 && (inner.nth.is_none() || inner.keys != outer.keys) {
            // No node is asked. If its answer were lost, the request would release what the owner holds.
            return cx.done(call, Err(Error::Held { fence: self.fence }));
        }
        if !self.can_nest() {
            let limit = match inner.wait {
                Wait::Try => cx.node_timeout,
                Wait::UpTo(limit) => limit,
                Wait::Unlimited => Duration::MAX,
            };
            return self.next.push((call, cx.now, cx.now.after(limit)));
        }
        if (inner.renews, inner.max_hold, inner.session) != (outer.renews, outer.max_hold, outer.session) {
            let why =
                "nested holds share one lease: its watchdog, maximum hold and session are those of the first";
            return cx.done(call, Err(Error::Configuration(why.into())));
        }
        let upgrades = outer.mode != Mode::Exclusive && inner.mode == Mode::Exclusive;
        let fence = (!upgrades).then_some(self.fence);
        // Its grants prolong a writer's lease, so they must be a writer's.
        let mode = if outer.mode == Mode::Exclusive { outer.mode } else { inner.mode };
        let terms =
            Terms { nth: Some(self.holds + 1), ttl: outer.ttl, mode, upgrades, fence, ..inner.clone() };
        self.asking = Some((call, Acquisition::start(Arc::new(terms), &[], cx)));
    }

    /// Lets the acquisition take a step.
    fn advance(&mut self, step: impl FnOnce(&mut Acquisition, &mut Context) -> Step, cx: &mut Context) {
        let Some((_, acquisition)) = &mut self.asking else { return };
        let step = step(acquisition, cx);
        if let Some(votes) = acquisition.outage_to_report.take() {
            cx.report_outage(&acquisition.terms, votes);
        }
        self.met_others = step.is_some() && acquisition.met_others;
        if self.holds == 0 {
            // It may have a new owner.
            self.terms = acquisition.terms.clone();
        }
        match step {
            Some(Ok(won)) => self.granted(&won, cx),
            Some(Err(error)) => self.stop_asking(Outcome::Done(Err(error)), cx),
            None => {}
        }
    }

    fn stop_asking(&mut self, outcome: Outcome, cx: &mut Context) {
        let Some((call, mut acquisition)) = self.asking.take() else { return };
        acquisition.cancel(cx);
        cx.outcomes.push((call, outcome));
    }

    fn granted(&mut self, won: &Won, cx: &mut Context) {
        if self.places.len() == 1 && self.holds > 0 && won.fence < self.fence {
            // The node has lost the upgrade of this lease.
            let mut votes = cx.no_votes();
            votes.set(0, Vote::Refused);
            return self.lose(LossReason::Taken { votes }, cx);
        }

        let Some((call, acquisition)) = self.asking.take() else { return };
        let Acquisition { terms, nodes, .. } = &acquisition;
        let is_alone = nodes.len() == 1;
        let may_read = !terms.own && terms.mode == Mode::Exclusive && (self.holds == 0 || terms.upgrades);
        for (node, place) in self.places.iter_mut().enumerate() {
            let Standing { at, awaited, .. } = nodes[node];
            place.may_hold |= at != At::Nothing;
            place.had_fence = is_alone || acquisition.token_at(node) >= Some(won.fence.max(self.fence));
            if at == At::Held {
                place.doubt = None;
            } else if may_read {
                place.doubt = Some(awaited.unwrap_or(0));
            }
        }
        if self.holds == 0 {
            (self.fence, self.since) = (won.fence, cx.now);
            self.lease.at_most = won.started.after(terms.max_hold);
        } else if terms.upgrades {
            (self.fence, Arc::make_mut(&mut self.terms).mode) = (won.fence, Mode::Exclusive);
            // A renewal that ran beside the upgrade may have counted a node that missed it.
            self.lease.cut(terms.ttl, won.started);
            for round in &mut self.rounds {
                round.voting.started = round.voting.started.min(won.started);
            }
            // The next one wins such a node back.
            self.renewals.extend(nodes.iter().any(|node| node.at != At::Held).then_some((0, None)));
        }
        self.holds += 1;
        self.lease.prolong(terms.ttl, won.started);
        self.unclaimed.push(call);
        cx.done(call, Ok(()));
    }

    fn withdraw(&mut self, call: Id, cx: &mut Context) {
        self.watchers.retain(|other| *other != call);
        self.next.retain(|next| next.0 != call);
        if self.asking.as_ref().is_some_and(|(asker, _)| *asker == call) {
            self.stop_asking(Outcome::Again, cx);
        } else if self.unclaimed.extract_if(.., |other| *other == call).count() > 0 {
            // A lock that was not taken over after all stays with its owner.
            if self.terms.takes_over && self.holds == 1 { self.drop_hold(cx) } else { self.release(0, cx) }
        }
    }

    fn renew_if_due(&mut self, cx: &mut Context) {
        if !self.is_held() || self.renewing().is_some() {
            return;
        }
        let watchdog = (self.renew_at() <= cx.now).then_some((0, None));
        let Some((call, ttl)) = self.renewals.pop_front().or(watchdog) else { return };
        let ttl = ttl.unwrap_or(self.terms.ttl);
        if ttl != self.terms.ttl {
            self.stop_asking(Outcome::Again, cx);
        }
        self.lease.cut(ttl, cx.now);
        self.begin_round(call, self.terms.clone(), Ask::renew(ttl), cx);
    }

    fn tell_those_who_wait(&mut self, cx: &mut Context) {
        if let Some(reason) = &self.lost {
            let calls = self.watchers.drain(..).chain(self.renewals.drain(..).map(|(call, _)| call));
            calls.for_each(|call| cx.done(call, Err(Error::Lost(reason.clone()))));
        }
        let (can_nest, now) = (self.can_nest(), cx.now);
        for (call, since, until) in self.next.extract_if(.., |next| can_nest || next.2 <= now) {
            let late = Error::TimedOut { waited: until.since(since), votes: cx.no_votes() };
            cx.outcomes.push((call, if can_nest { Outcome::Again } else { Outcome::Done(Err(late)) }));
        }
    }

    fn downgrade(&mut self, call: Id, cx: &mut Context) {
        if let Some(reason) = &self.lost {
            return cx.done(call, Err(Error::Lost(reason.clone())));
        }
        if self.terms.keys.len() > 1 {
            let why = "several keys at once are held exclusively";
            return cx.done(call, Err(Error::Configuration(why.into())));
        }
        // A nested request that is under way counts on the old mode.
        self.stop_asking(Outcome::Again, cx);
        Arc::make_mut(&mut self.terms).mode = Mode::Shared;
        self.begin_round(call, self.terms.clone(), Ask::Downgrade, cx);
    }

    fn release(&mut self, call: Id, cx: &mut Context) {
        self.stop_asking(Outcome::Again, cx);
        let terms = self.hold(self.holds);
        self.drop_hold(cx);
        if self.lost.is_some() && !terms.own {
            // A given owner may hold the lock again by now, and a release would end that.
            return self.decide(call, Ask::Release, cx.now, Ok(()), cx);
        }
        self.begin_round(call, terms, Ask::Release, cx);
    }

    /// The terms of the hold with this number.
    fn hold(&self, nth: u32) -> Arc<Terms> {
        if nth > 1 { Arc::new(Terms { nth: Some(nth), ..(*self.terms).clone() }) } else { self.terms.clone() }
    }

    fn drop_hold(&mut self, cx: &mut Context) {
        self.holds -= 1;
        if self.holds == 0 {
            self.stop_counting(cx);
        }
    }

    fn lose(&mut self, reason: LossReason, cx: &mut Context) {
        if !self.is_held() {
            return;
        }
        cx.reports.push(Report::Lost(self.terms.clone(), self.fence, reason.clone()));
        self.stop_counting(cx);
        // The keys that are left would stay locked for nothing.
        let has_other_keys = self.terms.keys.len() > 1 && matches!(reason, LossReason::Taken { .. });
        self.lost = Some(reason);
        if has_other_keys || self.asking.is_some() || (!self.unclaimed.is_empty() && !self.terms.takes_over) {
            self.stop_asking(Outcome::Again, cx);
            // The rest of the lease would stand in the way of the request that is made again.
            (0..self.places.len()).for_each(|node| _ = cx.ask(node, &self.terms, Ask::Release));
        }
    }

    fn begin_round(&mut self, call: Id, terms: Arc<Terms>, ask: Ask, cx: &mut Context) {
        let ask_at = |node: usize| match ask {
            // SESSION goes only where it is needed: in a late renewal it would bind the lease to a broken connection.
            Ask::Renew { ttl, .. } => Some(Ask::Renew { ttl, binds: !self.is_bound(node), reclaim: None }),
            ask => self.places[node].may_hold.then_some(ask),
        };

        let voting = HolderRound::start(terms, ask_at, cx);
        self.rounds.push(Round { ask, call: Some(call), fence: self.fence, voting });
    }

    fn answered(&mut self, ask: Ask, mut answer: Answer, cx: &mut Context) {
        let place = &mut self.places[answer.node];
        if let (Ask::Take { .. } | Ask::Confirm { .. } | Ask::Renew { .. }, Vote::Granted(_)) =
            (ask, &answer.vote)
        {
            place.may_hold |= self.holds > 0;
            // A renewal without SESSION keeps a binding, but makes none.
            if self.terms.binds(ask) || self.holds > 0 && place.bound.is_some() {
                place.bound = Some(answer.asked);
            }
            place.doubt.take_if(|serial| *serial == answer.serial);
        }

        let Some(index) = self.rounds.iter().position(|round| round.voting.awaits(answer.serial)) else {
            return self.advance(|acquisition, cx| acquisition.answer(answer, cx), cx);
        };
        let mut round = self.rounds.swap_remove(index);

        if let (Ask::Renew { .. }, Vote::Granted(token)) = (ask, &answer.vote) {
            if *token < round.fence && place.had_fence {
                place.doubt = Some(0);
            }
            if place.doubt.is_some() {
                answer.vote = Vote::Refused;
            }
        }

        let token = self.may_reclaim(cx.now).then_some(self.fence);
        if let Some(result) = round.voting.answer(ask, answer, token, cx)
            && let Some(call) = round.call.take()
        {
            self.decide(call, ask, round.voting.started, result, cx);
        }

        if !round.voting.is_complete() {
            self.rounds.push(round);
        } else if !ask.gives_back() && self.is_held() && self.can_nest() {
            self.win_back(round.voting.nodes_without_the_lease(), cx);
        }
    }

    /// Whether this client can be sure that its lease has not ended, which a node in quarantine can't know.
    ///
    /// The lease is valid by our clock, since every step checks that first. But a session can end unnoticed, and the
    /// previous holder of a lock that was taken over may have released it. And an unanswered renewal may have run after
    /// the last confirmed one.
    fn may_reclaim(&self, now: Moment) -> bool {
        let since_last_renewal = now.since(self.lease.began);
        let may_have_expired =
            self.unanswered_ttl.is_some_and(|ttl| validity(ttl, since_last_renewal).is_none());
        let may_have_ended = self.terms.session || self.terms.takes_over || self.may_be_released;

        self.is_held() && !may_have_expired && !may_have_ended
    }

    fn decide(&mut self, call: Id, ask: Ask, started: Moment, verdict: Result<(), Error>, cx: &mut Context) {
        let verdict = self.lost.clone().map_or(verdict, |reason| Err(Error::Lost(reason)));
        match (ask, &verdict) {
            (_, Err(Error::Lost(reason))) => self.lose(reason.clone(), cx),
            (Ask::Renew { ttl, .. }, Ok(())) => {
                self.is_failing = false;
                self.is_unconfirmed = false;
                Arc::make_mut(&mut self.terms).ttl = ttl;
                self.lease.prolong(ttl, started);
            }
            (Ask::Renew { .. }, Err(error)) => {
                if !std::mem::replace(&mut self.is_failing, true) {
                    cx.reports.push(Report::NotRenewed(self.terms.clone(), error.clone()));
                }

                let pause = cx.up_to(self.longest_pause_after_a_failed_renewal());
                self.lease.renew_at = self.lease.renew_at.min(cx.now.after(pause));
            }
            _ => {}
        }
        cx.reports.push(Report::Verdict(ask, verdict.clone()));
        cx.done(call, verdict);
    }

    /// A new primary may lack the lock, and the holder of a long lease must not learn that only minutes later.
    fn longest_pause_after_a_failed_renewal(&self) -> Duration {
        let usual = self.terms.ttl / 20;
        if self.is_unconfirmed { usual.min(Duration::from_secs(2)) } else { usual }
    }

    /// Asks these nodes for the lock again, and tells them its fence.
    fn win_back(&mut self, nodes: Vec<usize>, cx: &mut Context) {
        for node in nodes {
            (self.places[node].may_hold, self.places[node].bound) = (true, None);
            self.places[node].had_fence = false;
            if self.places[node].doubt.is_some() {
                cx.ask(node, &self.terms, Ask::Release);
            }
            for nth in 1..=self.holds {
                // No vote is counted here, so it need not wait for replicas.
                let terms = Arc::new(Terms { replicas: None, ..(*self.hold(nth)).clone() });
                let serial = cx.ask(node, &terms, Ask::Take { propose: Some(self.fence) });
                self.places[node].doubt = self.places[node].doubt.and(Some(serial));
            }
        }
    }
}
