//! Waiting in the queue of one node.

use std::time::Duration;

use super::{Acquisition, At, Obstacle, Ping, Queued, StaleNodes, State, Step, Won};
use crate::context::{Answer, Context, Id};
use crate::error::Error;
use crate::lease::{SHORT_LEASE, validity};
use crate::terms::{Ask, Wait};
use crate::time::{Moment, millis};
use crate::votes::{ASK_AGAIN, Vote};

/// The longest lease that a waiter asks for. If it dies right after the grant, the lock is blocked for so long.
const LONGEST_LEASE: Duration = Duration::from_secs(30);

/// How long a waiter stays at a later node when it has released the nodes before it. This doubles each time, so that it
/// also gets through a long queue there.
const STAY_AT_LATER_NODE: Duration = Duration::from_secs(2);

/// How often in a row a waiter asks again at once, without getting into the queue.
const REPEATS: u32 = 3;

/// How many pings in a row the only node may leave unanswered. Leaving its queue costs the position, and there is no
/// other node to go to.
const UNANSWERED_PINGS_ALONE: u32 = 5;

impl Acquisition {
    /// Waits at `home`, and keeps what is held below it.
    pub(super) fn join_queue(&mut self, home: usize, cx: &mut Context) {
        let below = cx.below(home).to_vec();
        self.release_where(|node, at| !below.contains(&node) || at != At::Held, cx);
        self.send_wait(home, At::Asked, cx);

        self.state = State::Queued(Queued {
            home,
            since: cx.now,
            repeats: 0,
            check_at: cx.now.after(cx.limit(self.terms.ttl)),
            let_go_at: self.let_go_at(below.len(), cx),
            pings: vec![Ping::default(); self.nodes.len()],
            unanswered: 0,
        });
    }

    fn send_wait(&mut self, home: usize, at: At, cx: &mut Context) {
        // A little less than is left: the node's own answer leaves nothing to clean up.
        let left = millis(self.deadline().since(cx.now)).saturating_sub(2).max(1);
        let timeout = if self.terms.wait == Wait::Unlimited { 0 } else { left };

        // An earlier grant may have expired before a slow network let us confirm it.
        let slack = if self.lost_rounds > 1 { cx.node_timeout.saturating_mul(4) } else { Duration::ZERO };
        let short_ttl = self.terms.ttl.min(SHORT_LEASE.max(slack));
        let ttl = if self.one_grant_suffices() { self.terms.ttl.min(LONGEST_LEASE) } else { short_ttl };

        self.started = cx.now;
        self.nodes[home].at = at;
        self.nodes[home].has_queued = true;
        self.send(home, Ask::Queue { ttl, blocking_ttl: short_ttl, timeout }, cx);
    }

    /// Whether the grant that ends a wait needs no other node, no replica, no binding, and no earlier hold.
    fn one_grant_suffices(&self) -> bool {
        self.nodes.len() == 1
            && !self.terms.session
            && self.terms.replicas.is_none()
            && !self.terms.is_nested()
    }

    /// The node has put the request with this serial into its queue (`Refused`), or has gone out of reach.
    pub fn note_waiting(&mut self, serial: Id, vote: Vote) {
        let State::Queued(queued) = &mut self.state else { return };
        if self.nodes[queued.home].awaited != Some(serial) {
            return;
        }

        // The reads of the mailbox tell whether the node lives. Only a request that blocks needs pings for that.
        if self.nodes.len() == 1 {
            queued.check_at = Moment::NEVER;
        }

        queued.repeats = 0;
        self.met_others |= vote == Vote::Refused;
        self.votes.set(queued.home, vote);

        self.obstacle = Obstacle::Holder;
        if self.votes.are_blocked_by(Vote::is_out_of_reach) {
            self.obstacle = Obstacle::Outage;
            self.outage_to_report = Some(self.votes.clone());
        }
    }

    pub(super) fn wait_ended(&mut self, answer: Answer, cx: &mut Context) -> Step {
        let home = answer.node;
        self.note(&answer);
        // Only its duration tells whether a request that blocked had to wait.
        self.met_others |= answer.lease_start.is_none() && cx.now.since(self.started) > cx.node_timeout / 20;
        if let Some(won) = self.won_by(&answer, cx) {
            return Some(Ok(won));
        }

        match answer.vote {
            // The round renews the lease here, and asks the other nodes.
            _ if self.nodes[home].at == At::Held => self.begin_round(cx),
            Vote::Held(fence) if self.nodes[home].at == At::Nothing => {
                return Some(Err(Error::Held { fence }));
            }
            Vote::Refused if millis(self.deadline().since(cx.now)) <= 2 => {
                self.votes.set(home, Vote::Refused);
                self.obstacle = Obstacle::Holder;
                return Some(Err(self.out_of_time(cx)));
            }
            Vote::Rejected(why) if why.starts_with("DEADLOCK") => return Some(Err(Error::Deadlock(why))),
            vote if vote.says("RETIRED") && self.nodes.len() == 1 => {
                self.votes.set(home, vote);
                return Some(Err(Error::Rejected { votes: self.votes.clone() }));
            }
            // Nobody else has a generated owner: an earlier request of ours, held up in a broken connection, came late.
            Vote::Rejected(why) if why.starts_with("REPLACED") && !self.terms.own => {
                return Some(Err(Error::Replaced(why)));
            }
            Vote::Unreachable(why) if why.starts_with(ASK_AGAIN) || why.starts_with("TRYAGAIN") => {
                self.ask_again(cx)
            }
            vote => {
                if self.obstacle == Obstacle::Outage && vote.is_out_of_reach() {
                    self.votes.set(home, vote);
                }
                self.leave_queue(cx);
            }
        }
        None
    }

    /// The lock, if this answer is a grant of the full ttl, and recent enough to need no renewal yet.
    fn won_by(&self, answer: &Answer, cx: &Context) -> Option<Won> {
        let won = Won { fence: answer.vote.fence()?, started: answer.lease_start? };
        let (ttl, age) = (self.terms.ttl, cx.now.since(won.started));
        let is_fresh = age < ttl / 3 && validity(ttl, age).is_some();
        (self.one_grant_suffices() && ttl <= LONGEST_LEASE && is_fresh).then_some(won)
    }

    /// The mailbox has ended, or the slot has moved. The same owner takes over its position, if it still has one.
    fn ask_again(&mut self, cx: &mut Context) {
        let State::Queued(queued) = &mut self.state else { return };
        queued.repeats += 1;
        if queued.repeats > REPEATS {
            return self.pause(cx);
        }

        // Nobody has said that the lock is held, and a request that blocks would not tell.
        if self.obstacle == Obstacle::Outage {
            return self.begin_round(cx);
        }

        // This time the request may have to block.
        queued.check_at = queued.check_at.min(cx.now.after(cx.limit(self.terms.ttl)));

        let home = queued.home;
        let at = if self.nodes[home].at == At::Nothing { At::Asked } else { At::Unsure };
        self.send_wait(home, at, cx);
    }

    /// The queue is of no use any more. Asks all nodes again: at once, if the wait has lasted a while.
    fn leave_queue(&mut self, cx: &mut Context) {
        let State::Queued(Queued { home, since, .. }) = self.state else { return };
        if cx.now.since(since) < cx.limit(self.terms.ttl) {
            return self.pause(cx);
        }
        self.leave_for_round(home, cx);
    }

    pub(super) fn leave_for_round(&mut self, home: usize, cx: &mut Context) {
        self.lost_rounds = 0;
        self.release_where(|node, _| node == home, cx);
        self.begin_round(cx);
    }
}

/// What a wait needs only with several nodes, or without a mailbox.
impl Acquisition {
    pub(crate) fn is_queued(&self) -> bool {
        matches!(self.state, State::Queued(_))
    }

    /// Leaves the queue if its node is stale, and avoids those nodes after the next lost round.
    pub(crate) fn avoid(&mut self, stale: StaleNodes, cx: &mut Context) {
        self.stale = stale;

        if let State::Queued(Queued { home, .. }) = self.state
            && self.stale.has(home, cx.now)
        {
            self.leave_for_round(home, cx);
        }
    }

    /// Until when the grants of the `below` lowest nodes are kept.
    fn let_go_at(&self, below: usize, cx: &mut Context) -> Moment {
        if self.nodes.iter().all(|standing| standing.at != At::Held) {
            return Moment::NEVER;
        }

        let is_up = |node: &&usize| !self.votes.get(**node).is_some_and(Vote::is_out_of_reach);
        let rest_suffices = cx.order()[below..].iter().filter(is_up).count() >= self.votes.quorum();

        // A client that can't reach the nodes below needs only the rest, and should not have to wait for us. Otherwise
        // what is held is needed, unless others take the nodes in another order, and wait for it.
        let limit = cx.limit(self.terms.ttl);
        let patience = if rest_suffices { limit / 8 } else { limit * 20 + cx.up_to(limit * 20) };
        cx.now.after(patience)
    }

    pub(super) fn look_after_wait(&mut self, cx: &mut Context) {
        let State::Queued(queued) = &mut self.state else { return };
        if queued.let_go_at <= cx.now {
            queued.let_go_at = Moment::NEVER;
            return self.release_where(|_, at| at == At::Held, cx);
        }
        if cx.now < queued.check_at {
            return;
        }

        // The common queue is at an earlier node. If this one has a stale lease, others would pass the waiter for good.
        // Blind probes don't show that while the lock is busy.
        let Queued { home, since, .. } = *queued;
        let was_released = |node: &usize| {
            matches!(self.votes.get(*node), Some(Vote::Granted(_))) && self.nodes[*node].at != At::Held
        };
        let stay = STAY_AT_LATER_NODE * 2_u32.saturating_pow(self.returns);
        if cx.is_blind() && cx.now.since(since) >= stay && cx.below(home).iter().any(was_released) {
            self.returns += 1;
            return self.leave_for_round(home, cx);
        }

        // That a node is silent had better be known before the grant comes.
        let ttl = self.terms.ttl;
        queued.check_at = cx.now.after((cx.limit(ttl) * 2).min(ttl / 3));
        for (node, standing) in self.nodes.iter_mut().enumerate() {
            if standing.at == At::Held {
                standing.awaited = Some(cx.ask(node, &self.terms, Ask::renew(ttl)));
            } else {
                queued.pings[node].awaited = Some(cx.ask(node, &self.terms, Ask::Ping));
            }
        }
    }

    /// Leaves the queue if its node is silent, or if a majority is possible without it.
    pub(super) fn note_ping(&mut self, answer: &Answer, cx: &mut Context) {
        let State::Queued(queued) = &mut self.state else { return };
        if queued.pings[answer.node].awaited != Some(answer.serial) {
            return;
        }

        let was_answered = !matches!(answer.vote, Vote::Unreachable(_));
        queued.pings[answer.node] = Ping { awaited: None, was_answered };
        if answer.node == queued.home {
            let tolerated = if self.nodes.len() == 1 { UNANSWERED_PINGS_ALONE } else { 0 };
            queued.unanswered = if was_answered { 0 } else { queued.unanswered + 1 };

            if queued.unanswered > tolerated {
                self.leave_queue(cx);
            }
            return;
        }

        // It has had a majority all along, and another round would only cost it its position.
        if self.votes.are_won() {
            return;
        }

        // Nodes that were out of reach answer again, and may make a majority with those that granted. The queue may
        // be behind a holder who has no majority, and whose lease is long.
        let may_grant = |node: &usize| match self.votes.get(*node) {
            Some(Vote::Unreachable(_)) => queued.pings[*node].was_answered,
            vote => matches!(vote, Some(Vote::Granted(_))),
        };
        if (0..self.nodes.len()).filter(may_grant).count() >= self.votes.quorum() {
            self.pause(cx);
        }
    }
}
