//! The history checker: finds violations of the guarantees in a history.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use redislock_testkit::{LockInfo, Reply};

use crate::history::{At, Event, History, Mode, Outcome, Verb};
use crate::holds::{Hold, Holds, ROUNDING};
use crate::receipts::may_overlap;

/// How long a lock with waiters may stay free. A fault may last a third of this.
const HANDED_OFF: Duration = Duration::from_secs(5);

/// The guarantees that depend on the deployment. All other rules are always checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promises {
    /// Durability: no server loses an unexpired lease that it has granted.
    pub(crate) keeps: bool,
    /// LOCK.INFO never returns stale data.
    pub(crate) shows: bool,
    /// Tokens increase across keys, because all come from one counter.
    pub(crate) one_counter: bool,
    /// The tokens of each key increase. After a quarantine, this requires a clock skew below the quarantine's length.
    pub(crate) tokens_rise: bool,
    /// There is one primary at a time, and it knows of every release. Otherwise a lock can outlast its holder, and only
    /// mutual exclusion and token order are checked.
    pub(crate) one_primary: bool,
    /// How much replication or slot migration may extend a lease.
    pub(crate) transfer_delay: Duration,
    /// The minimum time for which a lease stays protected if a failover loses it.
    pub(crate) quarantine_time: Duration,
}

impl Promises {
    /// The guarantees of a single server that loses no data.
    pub(crate) const ALL: Self = Self {
        keeps: true,
        shows: true,
        one_counter: true,
        tokens_rise: true,
        one_primary: true,
        transfer_delay: Duration::ZERO,
        quarantine_time: Duration::MAX,
    };
}

/// A broken guarantee.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) key: String,
    pub(crate) at: At,
    pub(crate) what: String,
}

impl Violation {
    /// Describes the violation, with the surrounding history of its key.
    pub(crate) fn report(&self, history: &History) -> String {
        let second = Duration::from_secs(1);
        let around = history.excerpt(&self.key, self.at.saturating_sub(second), self.at + second / 20);
        format!("{} at {:.2} ms: {}\n{around}", self.key, self.at.as_secs_f64() * 1e3, self.what)
    }
}

/// Returns all violations in a history, earliest first.
pub(crate) fn judge(history: &History, promises: Promises) -> Vec<Violation> {
    let Holds { holds, doubts, wrong } = Holds::of(history, promises);
    let wrong = if promises.one_primary { wrong } else { Vec::new() };
    let mut found: Vec<_> = wrong.into_iter().map(|(key, at, what)| Violation { key, at, what }).collect();
    let mut keys: BTreeMap<&str, OneKey<'_>> = BTreeMap::new();
    for hold in &holds {
        keys.entry(&hold.key).or_default().holds.push(hold);
    }
    for (key, first, last) in &doubts {
        keys.entry(key).or_default().doubts.push((*first, *last));
    }
    for event in &history.events {
        for key in &event.request.keys {
            keys.entry(key).or_default().events.push(event);
        }
        found.extend(bad_answer(event, history, promises));
    }
    for (name, mut key) in keys {
        key.holds.sort_by_key(|hold| hold.from);
        let mut wrong = key.together(promises.quarantine_time);
        if promises.one_primary {
            wrong.extend(key.refused());
            wrong.extend(key.passed(history));
            wrong.extend(key.left_free());
        }
        if promises.keeps && promises.shows {
            wrong.extend(key.unseen());
        }
        if promises.tokens_rise {
            wrong.extend(falling_fences(&key.holds));
        }
        found.extend(wrong.into_iter().map(|(at, what)| Violation { key: name.to_owned(), at, what }));
    }
    if promises.tokens_rise && promises.one_counter {
        let fall = falling_fences(&holds.iter().collect::<Vec<_>>());
        found.extend(fall.into_iter().map(|(at, what)| Violation { key: "all keys".to_owned(), at, what }));
    }
    found.sort_by_key(|violation| violation.at);
    found
}

/// The grants that overlap a long lease. In a history without violations, failovers have lost those leases.
pub(crate) fn allowed_overlaps(history: &History, promises: Promises) -> Vec<Violation> {
    let violations = judge(history, promises);
    let is_new = |overlap: &Violation| {
        violations.iter().all(|violation| violation.key != overlap.key || violation.at != overlap.at)
    };

    let mut overlaps = judge(history, Promises { quarantine_time: Duration::MAX, ..promises });
    overlaps.retain(is_new);
    overlaps
}

/// Reports a timeout or an `ERR` reply that no injected fault explains.
fn bad_answer(event: &Event, history: &History, promises: Promises) -> Option<Violation> {
    // A promoted replica may have the lease, but lack a nested hold.
    let is_explained = |text: &str| !promises.keeps && text.starts_with("ERR HOLD does not fit");
    let is_mistake =
        matches!(&event.reply, Some(Reply::Error(text)) if text.starts_with("ERR ") && !is_explained(text));

    let what = match event.ignored && !history.is_stopped_at_end_of(event) {
        true => "no answer",
        false if is_mistake => "an error that nothing explains",
        false => return None,
    };
    let key = event.request.keys.first().cloned().unwrap_or_default();
    Some(Violation { key, at: event.ended, what: format!("{what}: {event}") })
}

type Wrong = Vec<(At, String)>;

/// Finds grants whose token does not exceed one that was returned before their request was sent.
fn falling_fences(holds: &[&Hold]) -> Wrong {
    let mut known = holds.to_vec();
    known.sort_by_key(|hold| hold.from);
    let mut asked = holds.to_vec();
    asked.sort_by_key(|hold| hold.asked);
    let mut known = known.into_iter().peekable();
    let mut highest: Option<&Hold> = None;
    let mut wrong = Vec::new();
    for hold in asked {
        while let Some(before) = known.next_if(|before| before.from < hold.asked) {
            if highest.is_none_or(|highest| highest.fence < before.fence) {
                highest = Some(before);
            }
        }
        if let Some(before) = highest.filter(|before| before.fence >= hold.fence) {
            wrong.push((hold.from, format!("the token does not rise: {before} and then {hold}")));
        }
    }
    wrong
}

/// The history of one key.
#[derive(Default)]
struct OneKey<'h> {
    /// Sorted by the time of the grant's reply.
    holds: Vec<&'h Hold>,
    doubts: Vec<(At, At)>,
    /// Sorted by send time.
    events: Vec<&'h Event>,
}

impl OneKey<'_> {
    /// Finds overlapping holds that violate mutual exclusion or a semaphore's limit.
    fn together(&self, quarantine_time: Duration) -> Wrong {
        let mut wrong = Vec::new();
        let mut now: Vec<&Hold> = Vec::new();
        for hold in self.holds.iter().filter(|hold| hold.from < hold.until) {
            now.retain(|before| before.until > hold.from);

            let is_protected = |before: &&Hold| !may_overlap(before, hold, &self.events, quarantine_time);
            let holders: Vec<&Hold> = now.iter().copied().filter(is_protected).chain([*hold]).collect();
            now.push(hold);

            let room = holders.iter().map(|hold| match hold.mode {
                Mode::Exclusive => 1,
                Mode::Shared(limit) => limit.unwrap_or(u32::MAX),
            });
            let permits: u32 = holders.iter().map(|hold| hold.permits).sum();
            if room.min().is_some_and(|room| permits > room) {
                let all: Vec<_> = holders.iter().map(ToString::to_string).collect();
                wrong.push((hold.from, format!("these hold it together: {}", all.join(", "))));
            }
        }
        wrong
    }

    /// Finds refusals while the lock can have had no holder or waiter, which means that it outlived its lease.
    fn refused(&self) -> Wrong {
        let waits = self.events.iter().filter(|event| event.request.takes() && event.request.wait.is_some());
        let taken = self.holds.iter().map(|hold| (hold.asked, hold.last));
        let taken =
            taken.chain(self.doubts.iter().copied()).chain(waits.map(|event| (event.sent, event.ended)));
        let taken = merged(taken.collect());
        let is_taken = |event: &&&Event| {
            let next = taken.partition_point(|(_, last)| *last < event.sent);
            taken.get(next).is_some_and(|(first, _)| *first <= event.ended)
        };
        let refused = self.events.iter().filter(|event| {
            let request = &event.request;
            // A multi-key request may have been refused because of another key.
            request.verb == Verb::Acquire
                && request.wait.is_none()
                && request.keys.len() == 1
                && event.outcome(0) == Some(Outcome::No)
        });
        refused
            .filter(|event| !is_taken(event))
            .map(|event| (event.ended, format!("refused, and nobody holds it: {event}")))
            .collect()
    }

    /// Finds FIFO violations: a waiter was seen in the queue, and a request sent after that was granted first.
    fn passed(&self, history: &History) -> Wrong {
        let mut later: Vec<&Hold> = self.holds.clone();
        later.sort_by_key(|hold| hold.asked);
        // For each suffix of `later`: the lowest token and the earliest reply.
        let mut first: Vec<(i64, At)> = vec![(i64::MAX, At::MAX); later.len() + 1];
        for (index, hold) in later.iter().enumerate().rev() {
            first[index] = (first[index + 1].0.min(hold.fence), first[index + 1].1.min(hold.from));
        }
        let mut waits: HashMap<&str, Vec<&Event>> = HashMap::new();
        for event in self.events.iter().filter(|event| event.request.takes() && event.request.wait.is_some())
        {
            waits.entry(&event.request.owner).or_default().push(event);
        }
        let mut wrong = Vec::new();
        for look in self.events.iter().filter(|event| event.request.verb == Verb::Waiters) {
            let Some(Reply::Array(line)) = &look.reply else { continue };
            let (fence, answer) = first[later.partition_point(|hold| hold.asked <= look.ended)];
            for owner in line.iter().map(|waiter| String::from_utf8_lossy(waiter.field("owner").bytes())) {
                let all = waits.get(&*owner).into_iter().flatten();
                for wait in all.filter(|wait| wait.sent <= look.ended && look.sent <= wait.ended) {
                    let end = wait.sent + Duration::from_millis(wait.request.wait.unwrap_or(0));
                    let is_passed = match wait.outcome(0) {
                        Some(Outcome::Held(own)) => fence < own,
                        // A queue does not move with its slot. A wait may time out before the old node redirects it.
                        Some(Outcome::No) => {
                            answer < end.saturating_sub(ROUNDING) && !history.moves_slot_during(wait)
                        }
                        _ => false,
                    };
                    if is_passed {
                        wrong
                            .push((wait.ended, format!("passed by a later request (token {fence}): {wait}")));
                    }
                }
            }
        }
        wrong.dedup();
        wrong
    }

    /// Finds missed hand-offs: a request kept waiting while the lock was free for longer than [`HANDED_OFF`].
    fn left_free(&self) -> Wrong {
        let waits = |event: &&&Event| event.request.takes() && event.request.wait.is_some();
        let several = |event: &&&Event| event.request.keys.len() > 1;
        // A multi-key waiter reserves this key while it waits for the others.
        let blocks = self.events.iter().filter(waits).filter(several).map(|event| (event.sent, event.ended));
        let taken = self.holds.iter().map(|hold| (hold.from, hold.last));
        let taken = merged(taken.chain(self.doubts.iter().copied()).chain(blocks).collect());
        let mut wrong = Vec::new();
        for wait in self.events.iter().filter(waits).filter(|event| !several(event)) {
            let mut free = wait.sent;
            let within = taken.iter().filter(|(first, last)| *last > wait.sent && *first < wait.ended);
            for (first, last) in within.copied().chain([(wait.ended, wait.ended)]) {
                if first.saturating_sub(free) > HANDED_OFF {
                    wrong.push((first, format!("nobody holds it from {free:?} to {first:?}: {wait}")));
                }
                free = free.max(last);
            }
        }
        wrong
    }

    /// Finds LOCK.INFO replies that omit a valid lease, or show one that has ended.
    fn unseen(&self) -> Wrong {
        let mut wrong = Vec::new();
        for look in self.events.iter().filter(|event| event.request.verb == Verb::Info) {
            let Some(reply) = look.reply.as_ref().filter(|reply| !reply.is_error()) else { continue };
            let seen = LockInfo::read(reply).map_or_else(Vec::new, |info| info.holders);
            let runs = |hold: &&&Hold| hold.from <= look.sent && look.ended < hold.until;
            for hold in self.holds.iter().filter(runs) {
                if !seen.iter().any(|holder| holder.owner == hold.owner.as_bytes()) {
                    wrong.push((look.ended, format!("not seen: {hold} in {look}")));
                }
            }
            for holder in &seen {
                let may = |hold: &&Hold| {
                    hold.owner.as_bytes() == holder.owner
                        && hold.asked <= look.ended
                        && look.sent <= hold.last
                };
                let doubt = |(first, last): &(At, At)| *first <= look.ended && look.sent <= *last;
                if !self.holds.iter().any(may) && !self.doubts.iter().any(doubt) {
                    wrong
                        .push((look.ended, format!("it holds no longer, and is seen: {holder:?} in {look}")));
                }
            }
        }
        wrong
    }
}

/// Sorts intervals, and merges those that overlap or touch.
fn merged(mut stretches: Vec<(At, At)>) -> Vec<(At, At)> {
    stretches.sort();
    let mut merged: Vec<(At, At)> = Vec::new();
    for (first, last) in stretches {
        match merged.last_mut() {
            Some(before) if first <= before.1 => before.1 = before.1.max(last),
            _ => merged.push((first, last)),
        }
    }
    merged
}
