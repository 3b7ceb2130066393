//! Derives holds from a history: how long each owner could rely on its lock, and how long the server may have kept it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::history::{At, Event, History, Mode, Outcome, Verb};
use crate::interval::Interval;
use crate::promises::Promises;
use crate::violation::Violation;

/// How long after a client's timeout its request may still be executed, because a frozen proxy or a paused server has
/// buffered it. This is longer than any fault.
pub(crate) const LINGER: Duration = Duration::from_secs(4);

/// The tolerance for a lease that ends late, or a wait that ends early: the server counts whole milliseconds, and this
/// process may be late to read the clock.
pub(crate) const ROUNDING: Duration = Duration::from_millis(20);

/// One grant to one owner.
///
/// The server starts a lease at some time between the request and its reply. So the owner may rely on the lock only
/// for the TTL from its request, but the server may keep it for the TTL from the reply.
#[derive(Clone, Debug)]
pub(crate) struct Hold {
    pub(crate) key: String,
    pub(crate) owner: String,
    pub(crate) mode: Mode,
    pub(crate) permits: u32,
    pub(crate) fence: i64,
    /// When the request was sent.
    pub(crate) requested_at: At,
    /// The owner may rely on the lock during `valid_from..valid_until`. That is empty if the reply came too late.
    pub(crate) valid_from: At,
    pub(crate) valid_until: At,
    /// The longest TTL of the grant and its renewals.
    pub(crate) longest_ttl: Duration,
    /// The latest time at which the server may still have the lease.
    pub(crate) latest_end: At,
    /// Whether the lease is bound to its connection, which was last known to be open at `last_connected`.
    is_session: bool,
    last_connected: At,
    /// An upper bound for `valid_until`, which later replies can't raise.
    max_valid_until: At,
}

impl Hold {
    /// The longest interval in which the server may have had the lease.
    pub(crate) fn possibly_on_server(&self) -> Interval {
        Interval { start: self.requested_at, end: self.latest_end }
    }

    /// Like `valid_until`, but a session may have ended as soon as its connection was last known to be open.
    fn valid_until_disconnect(&self) -> At {
        if self.is_session { self.valid_until.min(self.last_connected) } else { self.valid_until }
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hold { owner, mode, permits, fence, .. } = self;
        let [from, until, end] =
            [self.valid_from, self.valid_until, self.latest_end].map(|at| at.as_secs_f64() * 1e3);

        write!(
            f,
            "{owner} ({mode:?} x{permits}, token {fence}, valid from {from:.2} to {until:.2} ms, over by {end:.2} ms)"
        )
    }
}

/// An interval in which a key may have been held through a request whose reply was lost.
#[derive(Debug)]
pub(crate) struct PossibleHold {
    pub(crate) key: String,
    pub(crate) interval: Interval,
}

/// What the replies of a history say about who held which lock.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    pub(crate) known: Vec<Hold>,
    pub(crate) possible: Vec<PossibleHold>,
    /// Replies that are invalid, or that contradict the earlier replies to the same owner.
    pub(crate) contradictions: Vec<Violation>,
}

impl Holds {
    pub(crate) fn of(history: &History, promises: Promises) -> Self {
        let mut holds = Self::default();
        let mut states: BTreeMap<(&str, &str), OwnerState> = BTreeMap::new();

        for event in &history.events {
            for (nth, key) in event.request.keys.iter().enumerate() {
                let Some(outcome) = event.outcome(nth) else {
                    let what = format!("an invalid reply for this command: {event}");
                    holds.contradictions.push(Violation::new(key, event.ended, what));
                    continue;
                };

                let state = states.entry((&event.request.owner, key)).or_default();
                if promises.one_primary {
                    state.allow_for_crash(event, history);
                }

                Update { holds: &mut holds, state, key, event, promises }.apply(outcome);
            }
        }

        for ((_owner, key), mut state) in states {
            holds.finish(&mut state, key);
        }

        holds
    }

    /// Records the owner's known and possible hold as complete. Afterwards it holds nothing.
    fn finish(&mut self, state: &mut OwnerState, key: &str) {
        if let Some(interval) = state.possible_hold.take() {
            self.possible.push(PossibleHold { key: key.to_owned(), interval });
        }

        if let Some(mut hold) = state.hold.take() {
            hold.valid_until = hold.valid_until_disconnect().min(hold.max_valid_until);
            self.known.push(hold);
        }
    }
}

/// What one owner knows about one key.
#[derive(Debug, Default)]
struct OwnerState {
    hold: Option<Hold>,
    /// When the owner may hold the lock through a request whose reply was lost.
    possible_hold: Option<Interval>,
}

impl OwnerState {
    /// A promoted replica or an old dump may lack the end of a lease, and a quarantine lets its holder renew and release.
    /// So after a crash, a success does not prove that the owner has held the lock in the meantime.
    fn allow_for_crash(&mut self, event: &Event, history: &History) {
        if let Some(hold) = &mut self.hold
            && hold.valid_until < event.ended
            && history.kills_primary_between(hold.valid_until, event.ended)
        {
            hold.max_valid_until = hold.max_valid_until.min(hold.valid_until);
        }
    }
}

/// Applies one event to the state of its owner for one of its keys.
struct Update<'a> {
    holds: &'a mut Holds,
    state: &'a mut OwnerState,
    key: &'a str,
    event: &'a Event,
    promises: Promises,
}

impl Update<'_> {
    fn apply(&mut self, outcome: Outcome) {
        match (self.event.request.verb, outcome) {
            (Verb::Info | Verb::Waiters | Verb::Receipts | Verb::Echo, _) => {}
            (_, Outcome::Error) | (Verb::Acquire, Outcome::No) => {}

            (_, Outcome::Held(fence)) => self.on_token(fence),
            (_, Outcome::Ran) => self.on_guarded_command(),
            (_, Outcome::No) => self.on_not_held(),
            (_, Outcome::GivenBack) if self.promises.one_primary => self.on_release(),
            (_, Outcome::GivenBack) => self.on_release_at_any_primary(),

            (Verb::Acquire | Verb::Reenter(_), Outcome::Lost) => self.on_lost_acquisition(),
            (_, Outcome::Lost) => self.on_lost_reply(),
        }
    }

    /// Handles a successful acquisition, reentry or renewal.
    fn on_token(&mut self, fence: i64) {
        let granted = self.hold_from_reply(fence);

        // The same token proves that the lock was held without interruption.
        if self.state.hold.as_ref().is_some_and(|hold| hold.fence == fence) {
            self.continue_hold(&granted);
        } else {
            self.begin_hold(granted);
        }
    }

    fn hold_from_reply(&self, fence: i64) -> Hold {
        let Event { request, sent, ended, .. } = self.event;
        let ttl = self.ttl();

        Hold {
            key: self.key.to_owned(),
            owner: request.owner.clone(),
            mode: request.mode,
            permits: request.permits,
            fence,
            // The grant may be the result of an earlier request whose reply was lost.
            requested_at: self.state.possible_hold.map_or(*sent, |possible| possible.start),
            valid_from: *ended,
            valid_until: *sent + ttl,
            longest_ttl: ttl,
            latest_end: *ended + ttl + ROUNDING + self.promises.transfer_delay,
            is_session: request.session,
            last_connected: *sent,
            max_valid_until: At::MAX,
        }
    }

    fn begin_hold(&mut self, granted: Hold) {
        if self.event.request.verb == Verb::Renew && self.state.possible_hold.is_none() {
            self.report(format!("a non-holder has renewed the lock: {}", self.event));
        }

        self.finish();
        self.state.hold = Some(granted);
    }

    fn continue_hold(&mut self, granted: &Hold) {
        if self.has_lease_ended() {
            self.report(format!("an expired lease was extended: {}", self.event));
        }

        let Some(hold) = &mut self.state.hold else { return };

        // A renewal can shorten the lease, but a reentry can't.
        if self.event.request.verb == Verb::Renew {
            hold.valid_until = granted.valid_until;
            hold.latest_end = granted.latest_end;
        } else {
            hold.valid_until = hold.valid_until.max(granted.valid_until);
            hold.latest_end = hold.latest_end.max(granted.latest_end);
        }

        hold.longest_ttl = hold.longest_ttl.max(granted.longest_ttl);
        hold.is_session |= granted.is_session;
        hold.last_connected = granted.last_connected;
    }

    /// Handles a successful LOCK.GUARD.
    fn on_guarded_command(&mut self) {
        let has_lease = self.state.hold.is_some() && !self.has_lease_ended();

        if !has_lease && self.state.possible_hold.is_none() {
            self.report(format!("a guarded command ran without the lock: {}", self.event));
        }
    }

    /// Handles a reply that says that the owner does not hold the lock.
    fn on_not_held(&mut self) {
        let event = self.event;

        if let Some(hold) = &self.state.hold
            && self.promises.is_durable
            && event.ended < hold.valid_until_disconnect()
        {
            self.report(format!("a valid lease was lost: {event}, after {hold}"));
        }

        if let Some(hold) = &mut self.state.hold {
            hold.latest_end = hold.latest_end.min(event.ended);
        }
        self.finish();
    }

    /// Handles a successful release where there is only one primary.
    fn on_release(&mut self) {
        if self.has_lease_ended() {
            self.report(format!("an expired lease was released: {}", self.event));
        }
        if self.state.hold.is_none() && self.state.possible_hold.is_none() {
            self.report(format!("a non-holder has released the lock: {}", self.event));
        }

        // The success proves that the lock was held until then.
        if let Some(hold) = &mut self.state.hold {
            hold.valid_until = self.event.sent;
            hold.latest_end = self.event.ended;
        }
        self.finish();
    }

    /// A deposed primary can release a lease that has ended elsewhere, so this success must not extend the hold.
    fn on_release_at_any_primary(&mut self) {
        if let Some(hold) = &mut self.state.hold {
            hold.valid_until = hold.valid_until.min(self.event.sent);
        }
        self.finish();
    }

    /// Without a reply, an acquisition may still be executed, wait for its turn, and then hold for its whole TTL.
    fn on_lost_acquisition(&mut self) {
        let wait = Duration::from_millis(self.event.request.wait.unwrap_or(0));
        let end = self.event.ended + LINGER + wait + self.ttl();

        let possible = self.state.possible_hold.get_or_insert(Interval { start: self.event.sent, end });
        possible.end = possible.end.max(end);
    }

    /// Without a reply, any other request may or may not have been executed, so the hold must allow for both.
    fn on_lost_reply(&mut self) {
        let (event, ttl) = (self.event, self.ttl());
        let Some(hold) = &mut self.state.hold else { return };

        match event.request.verb {
            Verb::Release => hold.valid_until = hold.valid_until.min(event.sent),
            Verb::Renew => {
                hold.valid_until = hold.valid_until.min(event.sent + ttl);
                hold.latest_end = hold.latest_end.max(event.ended + LINGER + ttl);
            }
            _ => hold.valid_until = hold.valid_until_disconnect(),
        }
    }

    /// Whether the owner had a lease that had certainly ended when it sent this request.
    fn has_lease_ended(&self) -> bool {
        self.state.hold.as_ref().is_some_and(|hold| self.event.sent > hold.latest_end)
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(self.event.request.ttl)
    }

    fn report(&mut self, what: String) {
        self.holds.contradictions.push(Violation::new(self.key, self.event.ended, what));
    }

    fn finish(&mut self) {
        self.holds.finish(self.state, self.key);
    }
}
