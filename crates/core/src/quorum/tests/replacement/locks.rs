//! One lock on both primaries, with a holder that renews it, and rivals that ask both servers all the time.

use crate::quorum::tests::group::TrueTime;
use crate::time::Span;
use crate::time::shorthand::secs;

/// Where a holder sends its renewals after a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// To the old primary, until that is demoted.
    Stays,
    /// To the server that the voters name. In a partition, it is on their side.
    FollowsVoters,
    /// To the old primary, until that refuses one.
    MovesWhenRefused,
}

/// What the clients meet in one step.
pub(super) struct Servers {
    /// `None` if the old primary does not answer.
    pub(super) old: Option<Promises>,
    /// `None` before the promotion.
    pub(super) successor: Option<Promises>,
    pub(super) is_replicating: bool,
    pub(super) is_partitioned: bool,
    pub(super) is_demoted: bool,
    pub(super) do_voters_name_successor: bool,
}

/// What a primary does now.
#[derive(Clone, Copy)]
pub(super) struct Promises {
    pub(super) grants: bool,
    pub(super) longest_renewal: Span,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    /// Whether it belongs to the holder that renews, and not to a rival.
    is_holders: bool,
    deadline: TrueTime,
}

#[derive(Clone, Copy)]
enum Server {
    Old,
    Successor,
}

#[derive(Debug)]
pub(super) struct Lock {
    habit: Habit,
    ttl: Span,
    has_moved: bool,
    /// Until when the holder relies on its lease.
    held_until: TrueTime,
    /// Until when a rival does.
    taken_until: TrueTime,
    /// The lease that each [`Server`] has on record.
    records: [Lease; 2],
}

impl Lock {
    /// The holder's first lease ends at `deadline`. With zero, the lock has only rivals.
    pub(super) fn new(habit: Habit, ttl: Span, deadline: TrueTime) -> Self {
        let records = [Lease { is_holders: true, deadline }; 2];

        Self { habit, ttl, has_moved: false, held_until: deadline, taken_until: TrueTime::ZERO, records }
    }

    /// Returns whether the lock has two holders now.
    pub(super) fn step(&mut self, servers: &Servers, time: TrueTime) -> bool {
        if time < self.held_until && self.held_until - time <= self.ttl.times(2) / 3 {
            self.renew(servers, time);
        }

        let mut holders = usize::from(time < self.held_until) + usize::from(time < self.taken_until);

        for (server, promises) in [(Server::Old, servers.old), (Server::Successor, servers.successor)] {
            let record = &mut self.records[server as usize];

            if promises.is_some_and(|promises| promises.grants) && record.deadline <= time {
                *record = Lease { is_holders: false, deadline: time + self.ttl };
                self.taken_until = record.deadline;
                holders += 1;
            }
        }

        if servers.is_replicating {
            self.records[Server::Successor as usize] = self.records[Server::Old as usize];
        }
        holders > 1
    }

    fn renew(&mut self, servers: &Servers, time: TrueTime) {
        let is_refused = servers.old.is_some_and(|old| old.longest_renewal < self.ttl);

        let wants_to_move = servers.is_demoted
            || match self.habit {
                Habit::Stays => false,
                Habit::FollowsVoters => true,
                Habit::MovesWhenRefused => is_refused,
            };

        // The rule protects only a holder that moves with a second left.
        self.has_moved |=
            wants_to_move && servers.do_voters_name_successor && self.held_until - time >= secs(1);

        let (server, promises) = match self.habit {
            _ if self.has_moved => (Server::Successor, servers.successor),
            Habit::FollowsVoters if servers.is_partitioned => return,
            _ => (Server::Old, servers.old),
        };

        let record = &mut self.records[server as usize];
        let is_on_record = record.is_holders && time < record.deadline;

        if is_on_record && promises.is_some_and(|promises| self.ttl <= promises.longest_renewal) {
            record.deadline = time + self.ttl;
            self.held_until = record.deadline;
        }
    }
}
