//! Who held what, and when: what each owner may believe, and what the server may at most have had on record.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::history::{At, Event, History, Mode, Outcome, Verb};
use crate::judge::Promises;

/// How long after its client gave up a request may still be carried out: it lies in a frozen link, or before a stopped
/// server. Longer than any fault.
pub(crate) const LINGER: Duration = Duration::from_secs(4);

/// By how much a lease may outlast its ttl, and a wait end too early: the server counts whole milliseconds, and this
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
    /// When the request for it was sent.
    pub(crate) asked: At,
    /// From when to when the owner may rely on it: empty when its answer came too late.
    pub(crate) from: At,
    pub(crate) until: At,
    /// The longest lease that it was given.
    pub(crate) longest_ttl: Duration,
    /// When the server has forgotten it at the latest.
    pub(crate) last: At,
    /// Whether it ends with the connection, of which it is known that it was there at `alive`.
    session: bool,
    alive: At,
    /// The latest `until`, whatever the owner is told afterwards.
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

/// What became of one owner at one key.
#[derive(Debug, Default)]
struct Track {
    hold: Option<Hold>,
    /// Until when an unanswered request may make it a holder, if one may.
    doubt: Option<(At, At)>,
}

/// All holds, and when else a key may have been taken; and what contradicts itself in the answers to one owner.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    pub(crate) holds: Vec<Hold>,
    /// Stretches in which somebody unknown may have held a key.
    pub(crate) doubts: Vec<(String, At, At)>,
    /// Key, time, and what is wrong.
    pub(crate) wrong: Vec<(String, At, String)>,
}

impl Holds {
    /// Reads them out of a history.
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

                // The promoted replica may lack the end of a lease, and `quarantine yes` lets its holder renew and
                // release. So that shows nothing about a lease that has ended for the owner.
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
            // A deposed primary releases a lease that has ended elsewhere, so this shows nothing about the time before.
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

    /// The owner was told that it holds.
    fn held(&mut self, track: &mut Track, key: &str, event: &Event, fence: i64, transfer_delay: Duration) {
        let ttl = Duration::from_millis(event.request.ttl);
        let (until, last) = (event.sent + ttl, event.ended + ttl + ROUNDING + transfer_delay);
        let renews = event.request.verb == Verb::Renew;
        if let Some(hold) = track.hold.as_mut().filter(|hold| hold.fence == fence) {
            if event.sent > hold.last {
                let what = format!("a lease that had ended runs again: {event}");
                self.wrong.push((key.to_owned(), event.ended, what));
            }
            // It has been held all along, whatever the owner could be sure of meanwhile.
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

    /// A command that the owner guarded has run.
    fn ran(&mut self, track: &Track, key: &str, event: &Event) {
        let may_hold =
            track.doubt.is_some() || track.hold.as_ref().is_some_and(|hold| event.sent <= hold.last);

        if !may_hold {
            let what = format!("a guarded command runs without the lock: {event}");
            self.wrong.push((key.to_owned(), event.ended, what));
        }
    }

    /// The owner was told that it holds nothing.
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
                // It was held until the release was carried out.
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
