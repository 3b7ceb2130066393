//! Users of a group who keep a lock for seconds, and reclaim it in a quarantine by the rule of docs/clients.md.

use std::time::Duration;

use redislock_testkit::Reply;

use super::{LONG_KEYS, QUARANTINE_TIME, User};
use crate::history::{At, Event, Mode, Outcome, Request, Verb};
use crate::receipts;

/// No lease on these keys is longer than a quarantine, so mutual exclusion must hold without exception.
const KEYS: [&str; 5] = ["e", "f", "g", "{q}x", "{q}y"];
const PAIR: [&str; 2] = ["{q}x", "{q}y"];

/// How many of its expired leases a faulty keeper reclaims.
const REMEMBERED: usize = 3;

/// How much must be left of a lease that moves to another machine: see [`User::has_left_machine`].
const LEFT_TO_MOVE: Duration = Duration::from_secs(1);

/// A lease, as its holder knows it.
struct Lease {
    take: Request,
    token: i64,
    deadline: At,
    /// The member that has granted it, or renewed it last.
    member: usize,
}

impl Lease {
    fn renewal(&self) -> Request {
        Request { verb: Verb::Renew, ..self.take.clone() }
    }

    fn reclaim(&self) -> Request {
        Request { reclaim: Some(self.token), ..self.renewal() }
    }
}

pub(crate) struct Keeper<'s> {
    user: User<'s>,
    /// A seeded bug: the user also reclaims leases that have expired by its clock.
    reclaims_too_late: bool,
    expired: Vec<Lease>,
}

impl<'s> Keeper<'s> {
    pub(crate) fn new(user: User<'s>, reclaims_too_late: bool) -> Self {
        Self { user, reclaims_too_late, expired: Vec::new() }
    }

    /// Uses locks until the run ends, and returns the recorded events.
    pub(crate) fn live(mut self) -> Vec<Event> {
        while !self.user.stage.is_over() {
            if let Some(lease) = self.take() {
                self.keep(lease);
            }
            self.user.pause(10, 80);
        }

        self.user.events
    }

    fn take(&mut self) -> Option<Lease> {
        let take = self.next_request();

        // After an error the user moves on to another server, whose receipts may differ.
        if has_receipts(&take)
            && self.user.ask(Request { verb: Verb::Receipts, ..take.clone() })? != Outcome::No
        {
            return None;
        }

        let member = self.user.member;
        let first = self.user.events.len();
        let outcome = self.user.ask(take.clone())?;

        let Outcome::Held(token) = outcome else {
            if self.reclaims_too_late && self.has_met_quarantine() {
                self.reclaim_expired(member);
            }
            return None;
        };

        // A disconnect may have been recorded before the request.
        let sent = self.user.events[first..].iter().find(|event| event.request.takes())?.sent;
        self.leave_receipt(&take, sent);

        Some(Lease { deadline: sent + Duration::from_millis(take.ttl), take, token, member })
    }

    fn next_request(&mut self) -> Request {
        let user = &mut self.user;
        user.life += 1;

        let keys = match user.rng.u8(..8) {
            0 => PAIR.to_vec(),
            1..=3 => vec![user.rng.choice(LONG_KEYS).expect("there are keys")],
            _ => vec![user.rng.choice(KEYS).expect("there are keys")],
        };
        let mut take = user.request(Verb::Acquire, &keys);

        let longest = if has_receipts(&take) { user.stage.max_ttl } else { QUARANTINE_TIME };
        take.ttl = user.rng.u64(QUARANTINE_TIME / 2..=longest);

        if keys.len() == 1 && user.rng.u8(..8) == 0 {
            take.mode = Mode::Shared(None);
        }

        take
    }

    /// Holds the lock for a while. Then it releases, or shortens the lease and lets it expire.
    fn keep(&mut self, mut lease: Lease) {
        let stage = self.user.stage;
        let longest = if self.user.rng.u8(..4) == 0 { 3 * QUARANTINE_TIME } else { 1_000 };
        let end = stage.now() + Duration::from_millis(self.user.rng.u64(..longest));
        let is_fixed = has_receipts(&lease.take) && self.user.rng.bool();

        while stage.now() < end && !stage.is_over() {
            self.user.pause(50, 300);

            // Every second keeper asks a Sentinel before each renewal. The others keep their server until it fails.
            if self.user.index.is_multiple_of(2) {
                self.user.follow_sentinel(lease.member);
            }

            let holds = if is_fixed { stage.now() < lease.deadline } else { self.renew(&mut lease) };
            if !holds {
                return self.expired.push(lease);
            }
        }

        if has_receipts(&lease.take) || self.user.rng.bool() {
            self.user.ask(Request { verb: Verb::Release, ..lease.take });
        } else {
            self.user.ask(Request { ttl: 20, ..lease.renewal() });
            self.expired.push(lease);
        }
    }

    /// Renews until a server answers, or the lease is over. Returns whether it still holds.
    fn renew(&mut self, lease: &mut Lease) -> bool {
        while self.user.stage.now() < lease.deadline && !self.user.stage.is_over() {
            if self.user.has_left_machine(lease.member)
                && lease.deadline < self.user.stage.now() + LEFT_TO_MOVE
            {
                return false;
            }

            let member = self.user.member;
            let mut outcome = self.ask_in_time(lease.renewal(), lease.deadline);

            if outcome.is_some() && self.has_met_quarantine() && self.user.stage.now() < lease.deadline {
                self.user.member = member;
                outcome = self.ask_in_time(lease.reclaim(), lease.deadline);
            }

            match outcome {
                Some(Outcome::Held(_)) => {
                    let sent = self.last_event().sent;
                    lease.deadline = sent + Duration::from_millis(lease.take.ttl);
                    lease.member = member;
                    self.leave_receipt(&lease.take, sent);
                    return true;
                }
                Some(Outcome::No) => return false,
                _ => self.user.follow_sentinel(lease.member),
            }
        }

        false
    }

    /// Sends a renewal. A reply after the deadline counts as lost, and losing any key loses the whole lock.
    fn ask_in_time(&mut self, renewal: Request, deadline: At) -> Option<Outcome> {
        let last_key = renewal.keys.len() - 1;
        let outcome = self.user.ask(renewal)?;
        if !matches!(outcome, Outcome::Held(_)) {
            return Some(outcome);
        }

        let event = self.last_event();
        if event.ended >= deadline {
            event.reply = None;
        }
        event.outcome(last_key)
    }

    fn reclaim_expired(&mut self, member: usize) {
        for lease in std::mem::take(&mut self.expired).iter().rev().take(REMEMBERED) {
            self.user.member = member;
            self.user.ask(lease.reclaim());
        }
    }

    /// Writes the receipt on the connection that has just acquired or renewed the lease.
    fn leave_receipt(&mut self, take: &Request, sent: At) {
        let Some((_, client)) = self.user.connection.as_mut().filter(|_| has_receipts(take)) else { return };

        if client.try_cmd(&receipts::write(take, sent)).is_err() {
            self.user.hang_up(&take.keys);
        }
    }

    fn has_met_quarantine(&mut self) -> bool {
        matches!(&self.last_event().reply, Some(Reply::Error(error)) if error.starts_with("QUARANTINE"))
    }

    fn last_event(&mut self) -> &mut Event {
        self.user.events.last_mut().expect("a request was sent")
    }
}

fn has_receipts(request: &Request) -> bool {
    LONG_KEYS.contains(&request.keys[0].as_str())
}
