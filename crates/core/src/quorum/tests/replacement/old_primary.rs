//! The real [`Contact`] in a model of its server: what the surveys find of the replicas and the voters.

use super::history::{Deployment, Fault, History, STEP};
use crate::quorum::tests::group::TrueTime;
use crate::quorum::{Contact, Follower, Voter};
use crate::time::shorthand::{ms, secs};
use crate::time::{Moment, Span};
use std::vec;
use std::vec::Vec;

/// When a replica or Sentinel counts as silent.
const SILENT_AFTER: Span = Span::from_secs(4);

/// When the server closes a connection that a partition has silenced. For a replica, that is the default `repl-timeout`.
const CLOSED_AFTER: Span = Span::from_secs(60);

/// The server's clock at this time of the history.
pub(super) fn clock(time: TrueTime) -> Moment {
    Moment::from_millis(1_000_000).plus(time)
}

/// The connection of a replica or a voter.
#[derive(Clone, Copy, Default)]
struct Connection {
    opened: TrueTime,
    heard: TrueTime,
    /// What a replica has acknowledged.
    offset: u64,
    /// Whether a Sentinel has opened it after it has learned of the promotion.
    knows_successor: bool,
}

pub(super) struct OldPrimary<'a> {
    history: &'a History,
    contact: Contact,
    next_survey: TrueTime,
    /// The end of the replication stream.
    offset: u64,
    replicas: Vec<Option<Connection>>,
    /// The first one is on this primary's machine.
    voters: [Option<Connection>; 3],
    /// When it becomes a replica, once that is certain.
    demotion: Option<TrueTime>,
}

impl<'a> OldPrimary<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        let contact = match history.circumstances.is_newly_promoted {
            true => Contact::promoted(clock(TrueTime::ZERO)),
            false => Contact::default(),
        };

        Self {
            history,
            contact,
            next_survey: TrueTime::ZERO,
            offset: 0,
            replicas: vec![None; history.replicas],
            voters: [None; 3],
            demotion: None,
        }
    }

    pub(super) fn is_demoted(&self, time: TrueTime) -> bool {
        self.demotion.is_some_and(|demotion| demotion <= time)
    }

    /// Whether it answers its clients. A node of a cluster waits for two seconds after its start.
    pub(super) fn is_serving(&self, time: TrueTime) -> bool {
        let history = self.history;
        let is_joining = history.deployment == Deployment::Cluster
            && history.fault == Fault::Crash
            && (history.end()..history.end() + secs(2)).contains(&time);

        history.is_running(time) && !is_joining && !self.is_demoted(time)
    }

    /// See [`Contact::renewal_limit`].
    pub(super) fn renewal_limit(&self, time: TrueTime) -> Option<Span> {
        self.contact.renewal_limit(self.history.quarantine_time, clock(time))
    }

    /// Runs one turn of the event loop. In the worst case, a server that wakes surveys before it reads its sockets.
    pub(super) fn step(&mut self, time: TrueTime) {
        if self.history.fault == Fault::Crash && time == self.history.begin {
            self.crash();
        }
        if self.is_demoted(time) {
            return;
        }
        if !self.history.is_running(time) {
            // A Sentinel demotes only a server that has not seemed down for 8 seconds, and checks that every 10.
            let earliest = time + if self.history.may_seem_down() { secs(19) } else { STEP.times(2) };

            self.demotion = self.demotion.map(|demotion| demotion.max(earliest));
            return;
        }

        if self.history.circumstances.resumption == Some(time) {
            assert!(self.contact.resume(clock(time)), "the primary does not refuse: {:?}", self.history);
        }
        if self.next_survey <= time {
            self.survey(time);
        }

        if self.history.is_partitioned(time) {
            self.close_silent_connections(time);
        } else {
            self.read_replicas(time);
        }
        if !self.history.do_sentinels_hang(time) {
            self.read_voters(time);
        }
    }

    fn close_silent_connections(&mut self, time: TrueTime) {
        for connection in self.replicas.iter_mut().chain(&mut self.voters) {
            connection.take_if(|link| time - link.heard >= CLOSED_AFTER);
        }
    }

    fn crash(&mut self) {
        let is_watched = self.contact.is_watched();

        self.contact = Contact::restarted(self.contact.replicas(), is_watched);
        self.replicas.fill(None);
        self.voters.fill(None);
    }

    fn survey(&mut self, time: TrueTime) {
        let now = clock(time);
        let follower = |link: &Connection| Follower {
            is_silent: time - link.heard >= SILENT_AFTER,
            offset: (!self.history.are_replicas_syncing(time)).then_some(link.offset),
        };
        let followers: Vec<Follower> = self.replicas.iter().flatten().map(follower).collect();

        self.contact.survey(&followers, self.offset, now);

        let voters = self.seen_voters(time);
        if self.history.deployment == Deployment::Sentinel
            && !voters.is_empty()
            && self.contact.watch.needs_check(now)
        {
            self.contact.watch.note_check(true, now);
        }
        if self.contact.needs_voters(now) {
            self.contact.note_voters(&voters, now);
        }

        self.offset += u64::from(followers.iter().any(|follower| self.contact.must_ask(follower)));
        self.next_survey = time + if self.contact.is_refusing(now) { STEP } else { STEP.times(5) };
    }

    fn seen_voters(&self, time: TrueTime) -> Vec<Voter> {
        let sentinel = |link: &Connection| Voter {
            is_sentinel: true,
            is_silent: time - link.heard >= SILENT_AFTER,
            age: secs(time.as_millis() / 1_000 - link.opened.as_millis() / 1_000),
        };
        let primary = |link: &Option<Connection>| {
            let age = link.map_or(Span::MAX, |link| time - link.heard);

            // That is three quarters of the shortest node timeout that fits the histories.
            Voter { is_sentinel: false, is_silent: age >= ms(3_750), age }
        };

        match self.history.deployment {
            Deployment::Sentinel => self.voters.iter().flatten().map(sentinel).collect(),
            Deployment::Cluster => self.voters.iter().map(primary).collect(),
            Deployment::ByHand => Vec::new(),
        }
    }

    fn read_replicas(&mut self, time: TrueTime) {
        let history = self.history;

        for (index, replica) in self.replicas.iter_mut().enumerate() {
            let delay = if index == 0 { Span::ZERO } else { history.reconfiguration };
            let is_off = index == 0 && history.is_first_replica_hanging(time);
            let has_left = index == 0 && history.has_first_replica_left(time);

            if has_left || history.is_promoted_for(delay, time) || history.are_links_closed(time) {
                *replica = None;
            } else if !is_off {
                let link = replica.get_or_insert_default();

                // It acknowledges once a second, and when it is asked.
                if link.offset < self.offset || time - link.heard >= secs(1) {
                    *link = Connection { heard: time, offset: self.offset, ..*link };
                }
            }
        }
    }

    fn read_voters(&mut self, time: TrueTime) {
        let history = self.history;
        let is_partitioned = history.is_partitioned(time);

        for (index, voter) in
            self.voters.iter_mut().enumerate().filter(|(index, _)| *index == 0 || !is_partitioned)
        {
            let knows_successor = !is_partitioned && history.is_promoted_for(history.switches[index], time);

            if history.is_sentinel_reset(index, time) {
                *voter = None;
            }

            match voter {
                None if history.deployment == Deployment::Sentinel
                    && !history.can_sentinels_connect(time) => {}
                Some(link) if link.knows_successor == knows_successor => {
                    link.heard = if time - link.heard >= secs(1) { time } else { link.heard };
                }
                _ => *voter = Some(Connection { opened: time, heard: time, offset: 0, knows_successor }),
            }
        }

        let delay = match history.deployment {
            Deployment::Sentinel => {
                self.voters.iter().flatten().any(|link| link.knows_successor).then_some(ms(10_500))
            }
            Deployment::Cluster => {
                (!is_partitioned && history.is_promoted_for(Span::ZERO, time)).then_some(STEP.times(2))
            }
            Deployment::ByHand => history.is_promoted_for(Span::ZERO, time).then_some(secs(10)),
        };
        self.demotion = self.demotion.or(delay.map(|delay| time + delay));
    }
}
