//! Derives holds from a history: how long each owner could rely on its lock, and how long the server may have kept it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::history::{At, Event, History, Mode, Outcome, Verb};
use crate::judge::Promises;

/// How long after a client's timeout its request may still be executed, because a frozen proxy or a paused server has
/// buffered it. This is longer than any fault.
pub(crate) const LINGER: Duration = Duration::from_secs(4);

/// The tolerance for a lease that ends late, or a wait that ends early: the server counts whole milliseconds, and this
/// process may be late to read the clock.
pub(crate) const ROUNDING: Duration = Duration::from_millis(20);

/// One grant to one owner.
#[derive(Clone, Debug)]
pub(crate) struct Hold {
    pub(crate) key: String,
    pub(crate) owner: String,
    pub(crate) mode: Mode,
    pub(crate) permits: u32,
    pub(crate) fence: i64,
    /// When the request was sent.
    pub(crate) asked: At,
    /// The owner may rely on the lock during `from..until`. That is empty if the reply came too late.
    pub(crate) from: At,
    pub(crate) until: At,
    /// The longest TTL of the grant and its renewals.
    pub(crate) longest_ttl: Duration,
    /// The latest time at which the server may still have the lease.
    pub(crate) last: At,
    /// Whether the lease is bound to its connection, which was last known to be open at `alive`.
    session: bool,
    alive: At,
    /// An upper bound for `until`, which later replies can't raise.
    limit: At,
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hold { owner, mode, permits, fence, .. } = self;
        let [from, until, last] = [self.from, self.until, self.last].map(|at| at.as_secs_f64() * 1e3);
        write!(
            f,
            "{owner} ({mode:?} x{permits}, token {fence}, sure from {from:.2} to {until:.2} ms, over by {last:.2} ms)"
        )
    }
}

/// The state of one owner for one key.
#[derive(Debug, Default)]
struct Track {
    hold: Option<Hold>,
    /// The interval in which the owner may hold the lock through a request whose reply was lost.
    doubt: Option<(At, At)>,
}

/// The known and possible holds of a history, and the contradictions among each owner's replies.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    pub(crate) holds: Vec<Hold>,
    /// The intervals in which a key may have been held through a request whose reply was lost.
    pub(crate) doubts: Vec<(String, At, At)>,
    /// The key, time and description of each contradiction.
    pub(crate) wrong: Vec<(String, At, String)>,
}

impl Holds {
    pub(crate) fn of(history: &History, promises: Promises) -> Self {
        let mut found = Self::default();
        let mut tracks: BTreeMap<(&str, &str), Track> = BTreeMap::new();
        for event in &history.events {
            for (nth, key) in event.request.keys.iter().enumerate() {
                let Some(outcome) = event.outcome(nth) else {
                    let what = format!("this is no answer to such a request: {event}");
                    found.wrong.push((key.clone(), event.ended, what));
                    continue;
                };
                let track = tracks.entry((&event.request.owner, key)).or_default();

                // The promoted replica may have missed the end of a lease, and `quarantine yes` lets its holder renew and
                // release. So a success does not prove that the owner has held the lock in the meantime.
                if let Some(hold) = &mut track.hold
                    && promises.one_primary
                    && hold.until < event.ended
                    && history.promotes_between(hold.until, event.ended)
                {
                    hold.limit = hold.limit.min(hold.until);
                }

                found.follow(track, key, event, outcome, promises);
            }
        }
        for ((_, key), mut track) in tracks {
            found.close(&mut track, key);
        }
        found
    }

    fn follow(&mut self, track: &mut Track, key: &str, event: &Event, outcome: Outcome, promises: Promises) {
        let ttl = Duration::from_millis(event.request.ttl);
        let wait = Duration::from_millis(event.request.wait.unwrap_or(0));
        match (event.request.verb, outcome) {
            (Verb::Info | Verb::Waiters | Verb::Receipts | Verb::Echo, _) | (_, Outcome::Error) => return,
            (_, Outcome::Held(fence)) => {
                self.held(track, key, event, fence, promises.transfer_delay);
            }
            (Verb::Acquire | Verb::Reenter(_), Outcome::Lost) => {
                let last = event.ended + LINGER + wait + ttl;
                let first = track.doubt.map_or(event.sent, |(first, _)| first);
                track.doubt = Some((first, track.doubt.map_or(last, |(_, before)| before.max(last))));
                return;
            }
            (_, Outcome::Ran) => return self.ran(track, key, event),
            (Verb::Acquire, Outcome::No) => return,
            (_, Outcome::No) => self.denied(track, key, event, promises.keeps),
            // A deposed primary can release a lease that has ended elsewhere, so this success must not extend the hold.
            (Verb::Release, Outcome::GivenBack) if !promises.one_primary => {
                if let Some(hold) = &mut track.hold {
                    hold.until = hold.until.min(event.sent);
                }
                return self.close(track, key);
            }
            (Verb::Release, Outcome::GivenBack) => self.released(track, key, event),
            (_, Outcome::GivenBack) => {}
            (verb, Outcome::Lost) => {
                let Some(hold) = &mut track.hold else { return };
                match verb {
                    Verb::Release => hold.until = hold.until.min(event.sent),
                    Verb::Renew => {
                        hold.until = hold.until.min(event.sent + ttl);
                        hold.last = hold.last.max(event.ended + LINGER + ttl);
                    }
                    _ if hold.session => hold.until = hold.until.min(hold.alive),
                    _ => {}
                }
                return;
            }
        }
        if let Some(hold) = &mut track.hold {
            hold.alive = event.sent;
        }
    }

    /// Handles a successful acquisition, reentry or renewal.
    fn held(&mut self, track: &mut Track, key: &str, event: &Event, fence: i64, transfer_delay: Duration) {
        let ttl = Duration::from_millis(event.request.ttl);
        let (until, last) = (event.sent + ttl, event.ended + ttl + ROUNDING + transfer_delay);
        let renews = event.request.verb == Verb::Renew;
        if let Some(hold) = track.hold.as_mut().filter(|hold| hold.fence == fence) {
            if event.sent > hold.last {
                let what = format!("a lease that had ended runs again: {event}");
                self.wrong.push((key.to_owned(), event.ended, what));
            }
            // The same token proves that the lock was held without interruption.
            (hold.until, hold.last) =
                if renews { (until, last) } else { (hold.until.max(until), hold.last.max(last)) };
            hold.longest_ttl = hold.longest_ttl.max(ttl);
            hold.session |= event.request.session;
            return;
        }
        if renews && track.doubt.is_none() {
            let what = format!("a renewal by an owner that holds nothing is granted: {event}");
            self.wrong.push((key.to_owned(), event.ended, what));
        }
        let asked = track.doubt.map_or(event.sent, |(first, _)| first);
        self.close(track, key);
        track.hold = Some(Hold {
            key: key.to_owned(),
            owner: event.request.owner.clone(),
            mode: event.request.mode,
            permits: event.request.permits,
            fence,
            asked,
            from: event.ended,
            until,
            longest_ttl: ttl,
            last,
            session: event.request.session,
            alive: event.sent,
            limit: At::MAX,
        });
    }

    /// Handles a successful LOCK.GUARD.
    fn ran(&mut self, track: &Track, key: &str, event: &Event) {
        let may_hold =
            track.doubt.is_some() || track.hold.as_ref().is_some_and(|hold| event.sent <= hold.last);

        if !may_hold {
            let what = format!("a guarded command runs without the lock: {event}");
            self.wrong.push((key.to_owned(), event.ended, what));
        }
    }

    /// Handles a reply that says that the owner does not hold the lock.
    fn denied(&mut self, track: &mut Track, key: &str, event: &Event, keeps: bool) {
        if let Some(hold) = &mut track.hold {
            let until = if hold.session { hold.until.min(hold.alive) } else { hold.until };
            if keeps && event.ended < until {
                let what = format!("a lease that runs is lost: {event}, after {hold}");
                self.wrong.push((key.to_owned(), event.ended, what));
            }
            hold.last = hold.last.min(event.ended);
        }
        self.close(track, key);
    }

    fn released(&mut self, track: &mut Track, key: &str, event: &Event) {
        match &mut track.hold {
            Some(hold) => {
                if event.sent > hold.last {
                    let what = format!("a lease that had ended is given back: {event}");
                    self.wrong.push((key.to_owned(), event.ended, what));
                }
                // A successful release proves that the lock was held until then.
                hold.until = event.sent;
                hold.last = event.ended;
            }
            None if track.doubt.is_none() => {
                let what = format!("an owner that holds nothing gives back: {event}");
                self.wrong.push((key.to_owned(), event.ended, what));
            }
            None => {}
        }
        self.close(track, key);
    }

    fn close(&mut self, track: &mut Track, key: &str) {
        if let Some((first, last)) = track.doubt.take() {
            self.doubts.push((key.to_owned(), first, last));
        }
        if let Some(mut hold) = track.hold.take() {
            hold.until = hold.until.min(hold.limit);
            if hold.session {
                hold.until = hold.until.min(hold.alive);
            }
            self.holds.push(hold);
        }
    }
}
