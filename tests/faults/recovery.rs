//! Checks what a server recovers from its lease file after a crash: each lease that was renewed, and none that has ended.
//!
//! A change reaches the file a moment after its reply. So both checks ignore a change that a crash has followed within
//! `write_delay`.

use std::time::Duration;

use redislock_testkit::LockInfo;

use crate::history::{At, Event, History, Outcome, Verb};
use crate::holds::{Hold, ROUNDING};
use crate::violation::Violation;

/// A short lease gets an entry in the lease file when it changes at a higher age.
pub(crate) const YOUTH: Duration = Duration::from_secs(1);

/// The requests for one key, and the crashes around them.
pub(crate) struct Recovery<'h> {
    /// Sorted by send time.
    pub(crate) events: &'h [&'h Event],
    pub(crate) history: &'h History,
    pub(crate) write_delay: Duration,
}

impl Recovery<'_> {
    /// Finds a reply that denies the hold, although the lease file must have had a renewal that was still valid.
    pub(crate) fn lost_renewal(&self, hold: &Hold) -> Option<Violation> {
        let mut recorded_until = At::ZERO;

        for event in self.requests_of(hold) {
            let deadline = event.sent + Duration::from_millis(event.request.ttl);

            match (event.request.verb, outcome_for(event, hold)) {
                // A session ends with its connection, and so with a crash.
                _ if event.request.session => return None,

                (Verb::Renew, Some(Outcome::Held(_))) if self.is_recorded(event, hold) => {
                    recorded_until = deadline
                }
                (Verb::Renew, Some(Outcome::Held(_) | Outcome::Lost)) => {
                    recorded_until = recorded_until.min(deadline);
                }

                (Verb::Renew | Verb::Release | Verb::Guard, Some(Outcome::No))
                    if event.ended < recorded_until =>
                {
                    let what = format!("a renewed lease has not outlasted a crash: {event}, after {hold}");
                    return Some(Violation::new(&hold.key, event.ended, what));
                }
                (Verb::Release, Some(Outcome::GivenBack | Outcome::Lost)) => return None,
                _ => {}
            }
        }

        None
    }

    /// Finds a reply of LOCK.INFO that shows the hold after its end.
    pub(crate) fn returned_lease(&self, hold: &Hold) -> Option<Violation> {
        let sets_end = |event: &&Event| {
            matches!(
                (event.request.verb, outcome_for(event, hold)),
                (Verb::Renew, Some(Outcome::Held(_))) | (Verb::Release, Some(Outcome::GivenBack))
            )
        };
        let last_change = self.requests_of(hold).filter(sets_end).last();

        // Without that change, or without its end, the lease returns with an earlier deadline of its own.
        let changed_at = last_change.map_or(hold.requested_at, |event| event.sent);
        if self.history.kills_primary_between(changed_at, hold.latest_end + self.write_delay) {
            return None;
        }

        let query = self.events.iter().find(|event| event.sent > hold.latest_end && shows(event, hold))?;
        let what = format!("an ended lease has returned: {hold} in {query}");

        Some(Violation::new(&hold.key, query.ended, what))
    }

    /// Whether a successful renewal must have reached the lease file.
    fn is_recorded(&self, renewal: &Event, hold: &Hold) -> bool {
        renewal.sent > hold.valid_from + YOUTH + ROUNDING
            && !self.history.kills_primary_between(renewal.sent, renewal.ended + self.write_delay)
    }

    /// What the owner has sent since it asked for this hold.
    fn requests_of(&self, hold: &Hold) -> impl Iterator<Item = &Event> {
        let events = self.events.iter().copied();

        events.filter(move |event| event.request.owner == hold.owner && event.sent >= hold.requested_at)
    }
}

fn outcome_for(event: &Event, hold: &Hold) -> Option<Outcome> {
    event.outcome(event.request.keys.iter().position(|key| *key == hold.key)?)
}

/// Whether this is a LOCK.INFO whose reply has the hold.
fn shows(event: &Event, hold: &Hold) -> bool {
    let reply = event.reply.as_ref().filter(|reply| event.request.verb == Verb::Info && !reply.is_error());
    let holders = reply.and_then(LockInfo::read).map_or_else(Vec::new, |info| info.holders);

    holders.iter().any(|holder| holder.fence == hold.fence && holder.owner == hold.owner.as_bytes())
}
