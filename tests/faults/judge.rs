//! The history checker: finds violations of the guarantees in a history.
//!
//! A client knows only when it sent a request, and when the reply arrived. The server acted somewhere in between. A
//! request without a reply may still run later: see [`crate::holds::LINGER`]. So each check reports only what is wrong
//! for every possible timing. [`crate::holds`] derives from the replies who held which lock, and [`crate::cases`] has
//! examples for each check.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use redislock_testkit::{Holder, LockInfo, Reply};

use crate::history::{At, Event, History, Mode, Outcome, Verb};
use crate::holds::{Hold, Holds, ROUNDING};
use crate::interval::{Interval, merge};
use crate::promises::Promises;
use crate::receipts::may_overlap;
use crate::recovery::Recovery;
use crate::violation::Violation;

/// How long a lock with waiters may stay free. A fault may last a third of this.
const MAX_HAND_OFF_DELAY: Duration = Duration::from_secs(5);

/// Returns all violations in a history, earliest first.
pub(crate) fn judge(history: &History, promises: Promises) -> Vec<Violation> {
    let holds = Holds::of(history, promises);
    let mut violations = Vec::new();

    // With several primaries, one owner can get replies that contradict each other. Invalid replies are in the same
    // list, so they are not reported there either.
    if promises.one_primary {
        violations.extend(holds.contradictions.iter().cloned());
    }

    for event in &history.events {
        violations.extend(unexplained_failure(event, history, promises));
    }

    for key in split_by_key(history, &holds) {
        violations.extend(violations_of_key(&key, history, promises));
    }

    if promises.tokens_rise && promises.one_counter {
        let all_holds: Vec<&Hold> = holds.known.iter().collect();
        violations.extend(token_order_violations("all keys", &all_holds));
    }

    violations.sort_by_key(|violation| violation.at);
    violations
}

fn violations_of_key(key: &KeyHistory<'_>, history: &History, promises: Promises) -> Vec<Violation> {
    let mut violations = key.overlapping_holds(history, promises);

    // If a crash loses the release of a long lease, the lease returns, and outlasts the quarantine.
    let may_outlast_holder = promises.write_delay.is_some()
        && key.holds.iter().any(|hold| hold.longest_ttl > promises.quarantine_time);

    if promises.one_primary && !may_outlast_holder {
        violations.extend(key.refusals_while_free());
        violations.extend(key.fifo_violations(history));
        violations.extend(key.missed_hand_offs());
    }

    if promises.is_durable && promises.has_current_info {
        violations.extend(key.wrong_info_replies());
    }

    if let Some(write_delay) = promises.write_delay.filter(|_| promises.recovers_leases) {
        let recovery = Recovery { events: &key.events, history, write_delay };

        for hold in &key.holds {
            violations.extend(recovery.lost_renewal(hold));
            violations.extend(recovery.returned_lease(hold));
        }
    }

    if promises.tokens_rise {
        violations.extend(token_order_violations(key.name, &key.holds));
    }

    violations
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

/// The part of a history that concerns one key.
#[derive(Default)]
struct KeyHistory<'h> {
    name: &'h str,
    /// Sorted by `valid_from`.
    holds: Vec<&'h Hold>,
    /// When the key may have been held through a request whose reply was lost.
    possible_holds: Vec<Interval>,
    /// Sorted by send time.
    events: Vec<&'h Event>,
}

fn split_by_key<'h>(history: &'h History, holds: &'h Holds) -> Vec<KeyHistory<'h>> {
    let mut keys: BTreeMap<&str, KeyHistory<'_>> = BTreeMap::new();

    for hold in &holds.known {
        keys.entry(&hold.key).or_default().holds.push(hold);
    }
    for hold in &holds.possible {
        keys.entry(&hold.key).or_default().possible_holds.push(hold.interval);
    }
    for event in &history.events {
        for key in &event.request.keys {
            keys.entry(key).or_default().events.push(event);
        }
    }

    for (name, key) in &mut keys {
        key.name = name;
        key.holds.sort_by_key(|hold| hold.valid_from);
    }

    keys.into_values().collect()
}

impl KeyHistory<'_> {
    /// Finds overlapping holds that violate mutual exclusion or a semaphore's limit.
    fn overlapping_holds(&self, history: &History, promises: Promises) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut still_valid: Vec<&Hold> = Vec::new();

        for &hold in self.holds.iter().filter(|hold| hold.valid_from < hold.valid_until) {
            still_valid.retain(|earlier| earlier.valid_until > hold.valid_from);

            let mut concurrent = still_valid.clone();
            concurrent.retain(|earlier| !may_overlap(earlier, hold, &self.events, history, promises));
            concurrent.push(hold);

            if exceed_a_limit(&concurrent) {
                let holds: Vec<String> = concurrent.iter().map(ToString::to_string).collect();
                let what = format!("overlapping holds: {}", holds.join(", "));
                violations.push(Violation::new(self.name, hold.valid_from, what));
            }

            still_valid.push(hold);
        }

        violations
    }

    /// Finds refusals while the lock can have had no holder or waiter, which means that it outlived its lease.
    fn refusals_while_free(&self) -> Vec<Violation> {
        let mut maybe_busy = self.possible_holds.clone();
        maybe_busy.extend(self.holds.iter().map(|hold| hold.possibly_on_server()));
        maybe_busy.extend(self.waits().map(Interval::of));
        let maybe_busy = merge(maybe_busy);

        let mut violations = Vec::new();
        for refusal in self.events.iter().filter(|event| is_immediate_refusal(event)) {
            let next = maybe_busy.partition_point(|busy| busy.end < refusal.sent);
            let is_justified = maybe_busy.get(next).is_some_and(|busy| busy.start <= refusal.ended);

            if !is_justified {
                let what = format!("refused while the lock was free: {refusal}");
                violations.push(Violation::new(self.name, refusal.ended, what));
            }
        }

        violations
    }

    /// Finds FIFO violations: LOCK.WAITERS showed a waiter, and a request sent after that was granted first.
    fn fifo_violations(&self, history: &History) -> Vec<Violation> {
        let grants = GrantsByRequestTime::new(&self.holds);

        let mut waits_by_owner: HashMap<&str, Vec<&Event>> = HashMap::new();
        for wait in self.waits() {
            waits_by_owner.entry(&wait.request.owner).or_default().push(wait);
        }

        let mut violations = Vec::new();
        for query in self.requests(Verb::Waiters) {
            let later = grants.first_requested_after(query.ended);

            for wait in waits_shown_by(query, &waits_by_owner) {
                if is_overtaken(wait, later, history) {
                    let what = format!("overtaken by a later request (token {}): {wait}", later.fence);
                    violations.push(Violation::new(self.name, wait.ended, what));
                }
            }
        }

        // Several queries can show the same wait.
        violations.dedup();
        violations
    }

    /// Finds missed hand-offs: a request kept waiting while the lock was free for longer than [`MAX_HAND_OFF_DELAY`].
    fn missed_hand_offs(&self) -> Vec<Violation> {
        let (multi_key_waits, single_key_waits): (Vec<&Event>, Vec<&Event>) =
            self.waits().partition(|wait| wait.request.keys.len() > 1);

        let mut maybe_busy = self.possible_holds.clone();
        // A hold counts from its reply here. From its request, it would excuse its own wait.
        maybe_busy
            .extend(self.holds.iter().map(|hold| Interval { start: hold.valid_from, end: hold.latest_end }));
        // A multi-key waiter reserves this key while it waits for the others.
        maybe_busy.extend(multi_key_waits.into_iter().map(Interval::of));
        let maybe_busy = merge(maybe_busy);

        let mut violations = Vec::new();
        for wait in single_key_waits {
            for Interval { start, end } in free_intervals_during(wait, &maybe_busy) {
                if end.saturating_sub(start) > MAX_HAND_OFF_DELAY {
                    let what = format!("no hand-off, although free from {start:?} to {end:?}: {wait}");
                    violations.push(Violation::new(self.name, end, what));
                }
            }
        }

        violations
    }

    /// Finds LOCK.INFO replies that omit a valid lease, or show one that has ended.
    fn wrong_info_replies(&self) -> Vec<Violation> {
        let mut violations = Vec::new();

        for query in self.requests(Verb::Info) {
            let Some(reply) = query.reply.as_ref().filter(|reply| !reply.is_error()) else { continue };
            let shown = LockInfo::read(reply).map_or_else(Vec::new, |info| info.holders);

            violations.extend(self.omitted_holders(query, &shown));
            violations.extend(self.stale_holders(query, &shown));
        }

        violations
    }

    /// Finds holds that were valid during the whole of a LOCK.INFO, and are missing from its reply.
    fn omitted_holders(&self, query: &Event, shown: &[Holder]) -> Vec<Violation> {
        let mut violations = Vec::new();

        for hold in &self.holds {
            let was_valid = hold.valid_from <= query.sent && query.ended < hold.valid_until;
            let is_shown = || shown.iter().any(|holder| holder.owner == hold.owner.as_bytes());

            if was_valid && !is_shown() {
                let what = format!("LOCK.INFO omits a holder: {hold} in {query}");
                violations.push(Violation::new(self.name, query.ended, what));
            }
        }

        violations
    }

    /// Finds holders in a reply of LOCK.INFO that can't have had a lease at any time during that request.
    fn stale_holders(&self, query: &Event, shown: &[Holder]) -> Vec<Violation> {
        let during_query = Interval::of(query);
        let mut violations = Vec::new();

        for holder in shown {
            let mut own_holds = self.holds.iter().filter(|hold| hold.owner.as_bytes() == holder.owner);
            let may_hold = own_holds.any(|hold| hold.possibly_on_server().overlaps(during_query))
                || self.possible_holds.iter().any(|possible| possible.overlaps(during_query));

            if !may_hold {
                let what = format!("LOCK.INFO shows a stale holder: {holder:?} in {query}");
                violations.push(Violation::new(self.name, query.ended, what));
            }
        }

        violations
    }

    fn requests(&self, verb: Verb) -> impl Iterator<Item = &Event> {
        self.events.iter().copied().filter(move |event| event.request.verb == verb)
    }

    /// The acquisitions and reentries with WAIT.
    fn waits(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().copied().filter(|event| event.request.takes() && event.request.wait.is_some())
    }
}

/// Finds grants whose token does not exceed one that was returned before their request was sent.
fn token_order_violations(key: &str, holds: &[&Hold]) -> Vec<Violation> {
    let mut by_request_time = holds.to_vec();
    by_request_time.sort_by_key(|hold| hold.requested_at);

    let mut by_reply_time = holds.to_vec();
    by_reply_time.sort_by_key(|hold| hold.valid_from);
    let mut replies = by_reply_time.into_iter().peekable();

    let mut highest: Option<&Hold> = None;
    let mut violations = Vec::new();

    for hold in by_request_time {
        while let Some(earlier) = replies.next_if(|earlier| earlier.valid_from < hold.requested_at) {
            if highest.is_none_or(|highest| highest.fence < earlier.fence) {
                highest = Some(earlier);
            }
        }

        if let Some(earlier) = highest.filter(|earlier| earlier.fence >= hold.fence) {
            let what = format!("the token does not increase: {earlier} and then {hold}");
            violations.push(Violation::new(key, hold.valid_from, what));
        }
    }

    violations
}

/// Finds a timeout or an `ERR` reply that no injected fault explains.
fn unexplained_failure(event: &Event, history: &History, promises: Promises) -> Option<Violation> {
    // A promoted replica may have the lease, but lack a nested hold.
    let is_explained = |text: &str| !promises.is_durable && text.starts_with("ERR HOLD does not fit");
    let is_unexplained_error =
        matches!(&event.reply, Some(Reply::Error(text)) if text.starts_with("ERR ") && !is_explained(text));

    let what = if event.ignored && !history.is_stopped_at_end_of(event) {
        "no answer"
    } else if is_unexplained_error {
        "an error that nothing explains"
    } else {
        return None;
    };

    let key = event.request.keys.first().map_or("", String::as_str);
    Some(Violation::new(key, event.ended, format!("{what}: {event}")))
}

/// Whether these holds together have more permits than one of them allows.
fn exceed_a_limit(holds: &[&Hold]) -> bool {
    let permits: u32 = holds.iter().map(|hold| hold.permits).sum();

    holds.iter().any(|hold| match hold.mode {
        Mode::Exclusive => permits > 1,
        Mode::Shared(Some(limit)) => permits > limit,
        Mode::Shared(None) => false,
    })
}

/// Whether a LOCK.ACQUIRE without WAIT got null. A multi-key request may have been refused because of another key.
fn is_immediate_refusal(event: &Event) -> bool {
    let request = &event.request;

    request.verb == Verb::Acquire
        && request.wait.is_none()
        && request.keys.len() == 1
        && event.outcome(0) == Some(Outcome::No)
}

/// The requests of the owners in a reply of LOCK.WAITERS that were in progress during that query.
fn waits_shown_by<'h>(query: &Event, waits_by_owner: &HashMap<&str, Vec<&'h Event>>) -> Vec<&'h Event> {
    let Some(Reply::Array(queue)) = &query.reply else { return Vec::new() };
    let mut shown = Vec::new();

    for waiter in queue {
        let owner = String::from_utf8_lossy(waiter.field("owner").bytes());
        let waits = waits_by_owner.get(&*owner).into_iter().flatten().copied();
        shown.extend(waits.filter(|wait| Interval::of(wait).overlaps(Interval::of(query))));
    }

    shown
}

/// Whether a later request was granted while `wait` was still queued.
fn is_overtaken(wait: &Event, later: FirstGrant, history: &History) -> bool {
    match wait.outcome(0) {
        // Tokens show the order of two grants, even if their replies arrive in the other order.
        Some(Outcome::Held(fence)) => later.fence < fence,

        Some(Outcome::No) => {
            let timeout = wait.sent + Duration::from_millis(wait.request.wait.unwrap_or(0));

            // A queue does not move with its slot. A wait may time out before the old node redirects it.
            later.replied_at < timeout.saturating_sub(ROUNDING) && !history.moves_slot_during(wait)
        }

        _ => false,
    }
}

/// The gaps between the sorted intervals of `maybe_busy` while a request waited. A gap may be empty.
fn free_intervals_during(wait: &Event, maybe_busy: &[Interval]) -> Vec<Interval> {
    let mut gaps = Vec::new();
    let mut free_since = wait.sent;

    for busy in maybe_busy.iter().filter(|busy| busy.end > wait.sent && busy.start < wait.ended) {
        gaps.push(Interval { start: free_since, end: busy.start });
        free_since = free_since.max(busy.end);
    }

    gaps.push(Interval { start: free_since, end: wait.ended });
    gaps
}

/// The lowest token and the earliest reply among some grants.
#[derive(Clone, Copy)]
struct FirstGrant {
    fence: i64,
    replied_at: At,
}

impl FirstGrant {
    /// The value for no grants, which overtakes nobody.
    const NONE: Self = Self { fence: i64::MAX, replied_at: At::MAX };
}

/// An index of a key's grants. Without it, the FIFO check would scan all grants for each LOCK.WAITERS.
struct GrantsByRequestTime<'h> {
    holds: Vec<&'h Hold>,
    /// The entry at `index` summarizes `holds[index..]`.
    first_from: Vec<FirstGrant>,
}

impl<'h> GrantsByRequestTime<'h> {
    fn new(holds: &[&'h Hold]) -> Self {
        let mut holds = holds.to_vec();
        holds.sort_by_key(|hold| hold.requested_at);

        let mut first_from = vec![FirstGrant::NONE; holds.len() + 1];
        for (index, hold) in holds.iter().enumerate().rev() {
            let rest = first_from[index + 1];
            first_from[index] = FirstGrant {
                fence: rest.fence.min(hold.fence),
                replied_at: rest.replied_at.min(hold.valid_from),
            };
        }

        Self { holds, first_from }
    }

    fn first_requested_after(&self, time: At) -> FirstGrant {
        self.first_from[self.holds.partition_point(|hold| hold.requested_at <= time)]
    }
}
