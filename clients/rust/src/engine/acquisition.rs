//! The first part of a lock's life: from the first request to a majority.
//!
//! All clients take the nodes in one order. A client without a majority keeps its grants below the lowest node that
//! refused, releases the rest, and waits in that node's line. So clients never wait in a circle, and nobody polls.

use std::sync::Arc;
use std::time::Duration;

use super::context::{Answer, Context, Id};
use super::lease::validity;
use crate::clock::{Moment, millis};
use crate::error::Error;
use crate::owner::Owner;
use crate::terms::{Ask, Terms, Wait};
use crate::votes::{Vote, Votes};

/// How far ahead of this machine's clock a fence is proposed, in microseconds. It has to be above what each node makes
/// from its own clock when the request arrives; otherwise the highest is written back in a second round trip. It
/// should not be much more: a node that forgets its counter falls back on its clock.
const AHEAD: u64 = 50_000;

/// A waiter asks for a short lease, and renews it when it hears the grant. So a waiter that has vanished does not block
/// the lock for a whole ttl.
const SHORT_LEASE: Duration = Duration::from_secs(2);

/// A proxy may forget a connection that says nothing. After this time a waiter asks again, and keeps its place.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// How many pings in a row the only node may leave unanswered while a request waits there: leaving the line means
/// losing the place in it, and there is no other node to go to.
const UNANSWERED_PINGS_ALONE: u32 = 5;

/// A lock that was won.
#[derive(Clone, Debug)]
pub(crate) struct Won {
    pub(crate) fence: u64,
    /// Before the first request of the winning round.
    pub(crate) started: Moment,
}

/// What this owner may have at a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum At {
    Nothing,
    /// It was asked, and may have granted, or may yet.
    Asked,
    /// As `Asked`, but what came of it will never be known: if this owner holds there, it may be by this request.
    Unsure,
    Held,
    /// A release has not been answered. Until it is, nothing may be asked there for this owner: the release could
    /// arrive after the grant, and end it unnoticed.
    Leaving,
}

#[derive(Clone, Debug)]
enum State {
    Round,
    Line(Line),
    /// Everything is released. The next round starts at this moment.
    Pause(Moment),
}

/// Waiting in one node's line.
#[derive(Clone, Debug)]
struct Line {
    home: usize,
    since: Moment,
    /// When to look after the line, and after what is held meanwhile.
    care_at: Moment,
    /// When to let go of the nodes below.
    let_go_at: Moment,
    /// The ping that is out at each node, and whether the node answered the last one.
    pings: Vec<(Id, bool)>,
    /// How many pings in a row `home` left unanswered.
    unanswered: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct Acquisition {
    pub(crate) terms: Arc<Terms>,
    pub(crate) at: Vec<At>,
    /// Whether somebody else was found to want the lock, too.
    pub(crate) met_others: bool,
    begun: Moment,
    state: State,
    /// When the present round began, or when the line was last asked.
    started: Moment,
    votes: Votes,
    /// The request that is out at each node, whose answer counts.
    pub(crate) awaited: Vec<Option<Id>>,
    /// The fence that a node granted, and the one that it is now asked to raise it to.
    raising: Vec<Option<(u64, u64)>>,
    /// The lowest fence that each node refused: its clock is far behind, or another's far ahead.
    ceiling: Vec<u64>,
    /// How many rounds were lost since everything was released.
    lost: usize,
    /// How often that were too many.
    crowded: u32,
    pauses: u32,
    /// Whether too few nodes could be reached in the last round.
    short: bool,
}

/// `Some` when the acquisition is over. After an error its user must call [`Acquisition::cancel`].
pub(crate) type Step = Option<Result<Won, Error>>;

impl Acquisition {
    /// If others wanted the lock lately, `lines` has the nodes that are in reach, and the request waits at the first of
    /// them at once. A first round would cost a round trip, and disturb a hand-off that is under way.
    pub(crate) fn start(terms: Arc<Terms>, lines: &[usize], cx: &mut Context) -> Self {
        let nodes = cx.names.len();
        let mut this = Self {
            at: vec![if terms.takes_over { At::Held } else { At::Nothing }; nodes],
            terms,
            met_others: false,
            votes: cx.no_votes(),
            awaited: vec![None; nodes],
            raising: vec![None; nodes],
            ceiling: vec![u64::MAX; nodes],
            begun: cx.now,
            started: cx.now,
            state: State::Round,
            lost: 0,
            crowded: 0,
            pauses: 0,
            short: false,
        };
        if let Some(home) = lines.first() {
            for node in (0..nodes).filter(|node| !lines.contains(node)) {
                this.votes.set(node, Vote::Unreachable("did not answer lately".into()));
            }
            this.wait_in_line(*home, cx);
        } else {
            this.begin_round(cx);
        }
        this
    }

    pub(crate) fn answer(&mut self, answer: Answer, cx: &mut Context) -> Step {
        let Answer { node, serial, vote, sent, .. } = answer;
        if matches!(&self.state, State::Line(line) if line.pings[node].0 == serial) {
            self.pinged(node, !matches!(vote, Vote::Unreachable(_)), cx);
        }
        self.awaited[node].take_if(|awaited| *awaited == serial)?;
        match &self.state {
            // The first copy of the release may still arrive.
            _ if sent > 1 => {
                return self.released(node, &Vote::Unreachable("its connection broke".into()), cx);
            }
            _ if self.at[node] == At::Leaving => return self.released(node, &vote, cx),
            State::Round => return self.voted(node, vote, sent > 0, cx),
            State::Line(line) if line.home == node => return self.line_answered(node, vote, sent > 0, cx),
            // A renewal of what is held meanwhile.
            _ if vote == Vote::Refused => self.at[node] = At::Nothing,
            _ => {}
        }
        None
    }

    /// When [`Self::woken`] has something to do.
    pub(crate) fn wake_at(&self) -> Moment {
        self.deadline().min(match &self.state {
            State::Round => Moment::NEVER,
            State::Line(line) => line.let_go_at.min(line.care_at),
            State::Pause(until) => *until,
        })
    }

    pub(crate) fn woken(&mut self, cx: &mut Context) -> Step {
        if cx.now >= self.deadline() {
            return self.out_of_time(cx);
        }
        match &mut self.state {
            State::Pause(until) if *until <= cx.now => self.begin_round(cx),
            State::Line(line) if line.let_go_at <= cx.now => {
                line.let_go_at = Moment::NEVER;
                self.release_where(|_, at| at == At::Held, cx);
            }
            State::Line(line) if line.care_at <= cx.now => self.take_care(cx),
            _ => {}
        }
        None
    }

    /// Releases at every node that may hold something, whatever it answered: a reply may have been lost.
    pub(crate) fn cancel(&mut self, cx: &mut Context) {
        if !self.terms.takes_over {
            self.release_where(|_, _| true, cx);
        }
    }

    fn deadline(&self) -> Moment {
        if let Wait::UpTo(limit) = self.terms.wait { self.begun.after(limit) } else { Moment::NEVER }
    }

    fn send(&mut self, node: usize, ask: Ask, cx: &mut Context) {
        self.awaited[node] = Some(cx.ask(node, &self.terms, ask));
    }

    fn release_where(&mut self, wanted: impl Fn(usize, At) -> bool, cx: &mut Context) {
        for node in 0..self.at.len() {
            // A second release could be answered before the first one arrives.
            if !matches!(self.at[node], At::Nothing | At::Leaving) && wanted(node, self.at[node]) {
                self.at[node] = At::Leaving;
                self.send(node, Ask::Release, cx);
            }
        }
    }

    fn begin_round(&mut self, cx: &mut Context) {
        (self.state, self.started) = (State::Round, cx.now);
        self.raising.fill(None);
        for node in 0..self.at.len() {
            self.votes.reopen(node);
            if self.at[node] != At::Leaving {
                self.ask(node, cx);
            } else if self.awaited[node].is_none() {
                self.votes.set(node, Vote::Unreachable("has not answered a release".into()));
            }
        }
    }

    /// Asks a node for its vote in this round. If all nodes accept the proposed fence, none has to be written back.
    fn ask(&mut self, node: usize, cx: &mut Context) {
        let proposes = self.at.len() > 1 && !self.terms.takes_over;
        let propose = proposes.then(|| self.terms.fence.unwrap_or(cx.wall + AHEAD));
        let (at, ask) = match self.at[node] {
            At::Held => (At::Held, Ask::Confirm { propose }),
            At::Asked | At::Unsure => (At::Unsure, Ask::Take { propose }),
            At::Nothing | At::Leaving => (At::Asked, Ask::Take { propose }),
        };
        self.at[node] = at;
        self.send(node, ask, cx);
    }

    fn released(&mut self, node: usize, vote: &Vote, cx: &mut Context) -> Step {
        let in_round = matches!(self.state, State::Round) && self.votes.get(node).is_none();
        self.at[node] = match vote {
            Vote::Unreachable(_) if self.terms.own => At::Leaving,
            Vote::Unreachable(_) => At::Unsure,
            _ => At::Nothing,
        };
        if let (true, Vote::Unreachable(why)) = (in_round, vote) {
            self.votes.set(node, Vote::Unreachable(format!("has not answered a release: {why}")));
            return self.settle(cx);
        } else if in_round {
            self.ask(node, cx);
        }
        None
    }

    fn voted(&mut self, node: usize, vote: Vote, sent: bool, cx: &mut Context) -> Step {
        if let (Some((own, to)), Vote::Rejected(_)) = (self.raising[node].take(), &vote) {
            self.ceiling[node] = to;
            self.votes.set(node, Vote::Granted(own));
            return self.settle(cx);
        }
        self.met_others |= vote == Vote::Refused;
        self.note(node, &vote, sent);
        match (vote, self.at[node]) {
            // Nobody knows when the lease of a lost reply began.
            (Vote::Held(_), At::Held) => self.ask(node, cx),
            // This may be an earlier lock of a given owner, in another mode. After the release we ask again.
            (Vote::Held(_), At::Unsure) => self.release_where(|other, _| other == node, cx),
            (vote, _) => {
                self.votes.set(node, vote);
                return self.settle(cx);
            }
        }
        None
    }

    /// Notes what the owner may have at a node after this vote.
    fn note(&mut self, node: usize, vote: &Vote, sent: bool) {
        self.at[node] = match (vote, self.at[node]) {
            (Vote::Granted(_), _) | (Vote::Rejected(_), At::Held) => At::Held,
            (Vote::Held(_), _) if self.terms.own => At::Held,
            (Vote::Held(_), At::Unsure) => At::Unsure,
            (Vote::Unreachable(_), at) if sent || at != At::Asked => at,
            _ => At::Nothing,
        };
    }

    /// The fence of the lock, once a majority granted and a majority has it on record. Raises fences where that is
    /// missing.
    fn agree_on_fence(&mut self, cx: &mut Context) -> Option<u64> {
        let quorum = self.votes.quorum();
        let votes = (0..self.at.len()).filter_map(|node| Some((self.votes.get(node)?.fence()?, node)));
        let mut granted: Vec<_> = votes.collect();
        granted.sort_unstable();
        let on_record = |fence: u64| granted.iter().filter(|(own, _)| *own >= fence).count() >= quorum;
        if let Some((fence, _)) = granted.iter().skip(quorum - 1).find(|(fence, _)| on_record(*fence)) {
            return Some(*fence);
        }
        let accepts = |node: usize, fence: u64| fence < self.ceiling[node];
        let mut majorities = granted.windows(quorum).map(|majority| (majority, majority[quorum - 1].0));
        let (majority, to) = majorities.find(|(all, to)| all.iter().all(|(_, node)| accepts(*node, *to)))?;
        for (own, node) in majority.iter().filter(|(own, _)| *own < to) {
            self.votes.reopen(*node);
            self.raising[*node] = Some((*own, to));
            self.send(*node, Ask::Raise { to }, cx);
        }
        None
    }

    /// Goes on if the round is won or lost.
    fn settle(&mut self, cx: &mut Context) -> Step {
        if let Some(fence) = self.agree_on_fence(cx) {
            return self.won(fence, cx);
        }
        let is_open = |node: &usize| self.votes.get(*node).is_none();
        let is_complete = !cx.order.iter().any(is_open);
        if !self.votes.are_blocked_by(|vote| vote.fence().is_none()) {
            return if is_complete { self.overrule(cx) } else { None };
        }
        if let Some(error) = self.hopeless() {
            return Some(Err(error));
        }
        self.short = self.votes.are_blocked_by(Vote::is_out_of_reach);
        let refusal = cx.order.iter().copied().find(|node| self.votes.get(*node) == Some(&Vote::Refused));
        let refused = self.votes.are_blocked_by(|vote| *vote == Vote::Refused);
        match (self.terms.wait, refusal) {
            (Wait::Try, _) if self.short || refused || is_complete => return self.out_of_time(cx),
            (Wait::Try, _) => {}
            _ if self.short => self.pause(cx),
            (_, Some(home)) if cx.below(home).iter().any(is_open) => {}
            // In one order of the nodes every line brings us further. Where others take them in another order all
            // could go round for ever: then some of them have to stay away for a while.
            (_, Some(_)) if self.lost > self.at.len() => {
                self.crowded += 1;
                self.pause(cx);
            }
            (_, Some(home)) => {
                self.lost += 1;
                self.wait_in_line(home, cx);
            }
            // What this owner holds at a few nodes ends by its time.
            (_, None) if is_complete => self.pause(cx),
            (_, None) => {}
        }
        None
    }

    /// What no waiting can mend, where so many nodes say it that the others are no majority.
    fn hopeless(&self) -> Option<Error> {
        if self.votes.are_blocked_by(|vote| matches!(vote, Vote::Rejected(_))) {
            return Some(Error::Rejected { votes: self.votes.clone() });
        }
        let held = |vote: &Vote| if let Vote::Held(fence) = vote { Some(*fence) } else { None };
        let fence = self.votes.iter().filter_map(|(_, vote)| held(vote?)).max()?;
        self.votes.are_blocked_by(|vote| held(vote).is_some()).then_some(Error::Held { fence })
    }

    /// A majority granted, but can't agree on a fence: the highest one is out of line. It is a vote less.
    fn overrule(&mut self, cx: &mut Context) -> Step {
        let fence = |node: &usize| self.votes.get(*node).and_then(Vote::fence);
        let highest = (0..self.at.len()).max_by_key(fence)?;
        let message = format!("its fencing token {} is refused by other nodes", fence(&highest)?);
        self.votes.set(highest, Vote::Rejected(message));
        self.settle(cx)
    }

    fn won(&mut self, fence: u64, cx: &mut Context) -> Step {
        let spent = cx.now.since(self.started);
        if validity(self.terms.ttl, spent).is_some() {
            return Some(Ok(Won { fence, started: self.started }));
        }
        if self.terms.wait == Wait::Try || cx.now >= self.deadline() {
            return Some(Err(Error::TooSlow { ttl: self.terms.ttl, spent }));
        }
        self.pause(cx);
        None
    }

    fn out_of_time(&self, cx: &Context) -> Step {
        let mut votes = self.votes.clone();
        if let State::Line(line) = &self.state {
            votes.set(line.home, Vote::Refused);
        }
        Some(Err(match self.terms.wait {
            _ if self.short => Error::NoQuorum { votes },
            Wait::Try => Error::Refused { votes },
            // People read this time, so it has whole milliseconds.
            _ => Error::TimedOut { waited: Duration::from_millis(millis(cx.now.since(self.begun))), votes },
        }))
    }

    /// Releases everything, and begins again a little later: of two clients that meet, one is then likely to come back
    /// while the other still pauses.
    fn pause(&mut self, cx: &mut Context) {
        self.cancel(cx);
        if self.terms.own {
            // No late release fits a new owner.
            Arc::make_mut(&mut self.terms).owner = Owner::random_at(&cx.origin);
            self.at.fill(At::Nothing);
            self.awaited.fill(None);
        }
        self.ceiling.fill(u64::MAX);
        self.lost = 0;
        let longest = match self.crowded {
            0 => (cx.limit(self.terms.ttl) / 4).saturating_mul(1 << self.pauses.min(3)),
            crowded => cx.limit(self.terms.ttl).saturating_mul(2 << crowded.min(3)),
        };
        self.pauses += 1;
        self.state = State::Pause(cx.now.after(cx.up_to(longest)));
    }

    /// Waits in the line of `home`, keeping what is held below it.
    fn wait_in_line(&mut self, home: usize, cx: &mut Context) {
        let (below, limit) = (cx.below(home).to_vec(), cx.limit(self.terms.ttl));
        self.release_where(|node, at| !below.contains(&node) || at != At::Held, cx);
        self.queue(home, At::Asked, cx);
        let is_up = |node: &&usize| !self.votes.get(**node).is_some_and(Vote::is_out_of_reach);
        let suffices = cx.order[below.len()..].iter().filter(is_up).count() >= self.votes.quorum();
        // A client that can't reach the nodes below needs only those from here on, and should not have to wait for us.
        // Otherwise what is held is needed, unless others take the nodes in another order, and wait for it.
        let patience = if suffices { limit / 8 } else { limit * 20 + cx.up_to(limit * 20) };
        let let_go_at = if self.at.contains(&At::Held) { cx.now.after(patience) } else { Moment::NEVER };
        let (care_at, pings) = (cx.now.after(limit), vec![(0, false); self.at.len()]);
        self.state = State::Line(Line { home, since: cx.now, care_at, let_go_at, pings, unanswered: 0 });
    }

    fn queue(&mut self, home: usize, at: At, cx: &mut Context) {
        // A little less than is left: the node's own answer leaves nothing to clear up.
        let left = millis(self.deadline().since(cx.now)).saturating_sub(2).max(1);
        let millis = if self.terms.wait == Wait::Unlimited { 0 } else { left };
        // An earlier grant may have lapsed before a slow network let us renew it.
        let slack = if self.lost > 1 { cx.node_timeout * 4 } else { Duration::ZERO };
        let ttl = self.terms.ttl.min(SHORT_LEASE.max(slack));
        (self.at[home], self.started) = (at, cx.now);
        self.send(home, Ask::Queue { ttl, millis }, cx);
    }

    /// Asks all nodes for a sign of life, and renews what is held. That a node is silent had better be known before it is
    /// our turn.
    fn take_care(&mut self, cx: &mut Context) {
        let State::Line(line) = &mut self.state else { return };
        let (home, ttl) = (line.home, self.terms.ttl);
        line.care_at = cx.now.after((cx.limit(ttl) * 2).min(ttl / 3));
        for (node, at) in self.at.iter().enumerate() {
            match at {
                At::Held => self.awaited[node] = Some(cx.ask(node, &self.terms, Ask::Renew { ttl })),
                _ => line.pings[node].0 = cx.ask(node, &self.terms, Ask::Ping),
            }
        }
        if cx.now.since(self.started) >= ASK_AGAIN {
            self.queue(home, At::Unsure, cx);
        }
    }

    fn pinged(&mut self, node: usize, answers: bool, cx: &mut Context) {
        let State::Line(line) = &mut self.state else { return };
        line.pings[node] = (0, answers);
        if node == line.home {
            line.unanswered = if answers { 0 } else { line.unanswered + 1 };
            if line.unanswered > if self.at.len() == 1 { UNANSWERED_PINGS_ALONE } else { 0 } {
                self.leave_line(cx);
            }
            return;
        }
        // Nodes that were out of reach answer again, and may make a majority with those that granted. The line may
        // be that of a holder who has no majority, and whose lease is long.
        let may_grant = |node: &usize| match self.votes.get(*node) {
            Some(Vote::Unreachable(_)) => line.pings[*node].1,
            vote => matches!(vote, Some(Vote::Granted(_))),
        };
        if (0..self.at.len()).filter(may_grant).count() >= self.votes.quorum() {
            self.pause(cx);
        }
    }

    fn line_answered(&mut self, node: usize, vote: Vote, sent: bool, cx: &mut Context) -> Step {
        self.met_others |= cx.now.since(self.started) > cx.node_timeout / 20;
        self.note(node, &vote, sent);
        match vote {
            // The moment of the grant is not known, so a round starts the lease anew.
            _ if self.at[node] == At::Held => self.begin_round(cx),
            Vote::Held(fence) if self.at[node] == At::Nothing => return Some(Err(Error::Held { fence })),
            Vote::Refused if millis(self.deadline().since(cx.now)) <= 2 => return self.out_of_time(cx),
            Vote::Rejected(why) if why.starts_with("DEADLOCK") => return Some(Err(Error::Deadlock(why))),
            // Where nobody else has this owner, an earlier request of ours, held up in a broken connection, came late.
            Vote::Rejected(why) if why.starts_with("REPLACED") && !self.terms.own => {
                return Some(Err(Error::Replaced(why)));
            }
            _ => self.leave_line(cx),
        }
        None
    }

    /// The line is of no use any more: looks at all nodes again, at once when it served for a while.
    fn leave_line(&mut self, cx: &mut Context) {
        let State::Line(Line { home, since, .. }) = self.state else { return };
        if cx.now.since(since) < cx.limit(self.terms.ttl) {
            return self.pause(cx);
        }
        self.lost = 0;
        self.release_where(|node, _| node == home, cx);
        self.begin_round(cx);
    }
}
