//! A server that may have forgotten grants makes no new holder until every lease that it may have forgotten is over.
//!
//! That is after each start, and after each promotion but a planned one. A start needs none from an AOF that was written with
//! `appendfsync always` since the last quarantine was over. It has every grant that was ever acknowledged. So the end
//! of each quarantine is recorded, and without such a record an AOF is not trusted.

use super::{clock, durability, role, settings};
use crate::ffi::main_thread::MainThread;
use crate::ffi::replication::{self, Signal};
use crate::ffi::{Ctx, events};
use redislock_core::Millis;
use redislock_core::quorum::{Beacon, Cause};
use std::ffi::CString;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// When the quarantine ends, in milliseconds of the steady clock.
static UNTIL: AtomicU64 = AtomicU64::new(0);

/// The end that the AOF and the dumps have, in wall time; 0 for none.
static RECORDED: AtomicU64 = AtomicU64::new(0);

/// Whether the AOF may have an end that does not count. Valkey makes the dump of a full sync the base of the replica's
/// AOF, with the end that the primary has recorded.
static HAS_VOID_RECORD: AtomicBool = AtomicBool::new(false);

static FAILOVER: MainThread<Failover> = MainThread::new(Failover {
    cause: Cause::Start,
    is_imposed: false,
    inherited: Millis(u64::MAX),
    from_full_sync: None,
    is_beacon_due: false,
});

struct Failover {
    cause: Cause,
    /// Whether the quarantine runs without the setting, since the previous primary had the setting `replicas`.
    is_imposed: bool,
    /// On a replica: when the quarantine of its primary ends at the latest.
    inherited: Millis,
    /// That end as the dump of a full sync had it, until the link is up.
    from_full_sync: Option<Millis>,
    is_beacon_due: bool,
}

/// Whether the settings ask for this quarantine. The setting `replicas` has its own.
pub(crate) fn is_enabled() -> bool {
    settings::QUARANTINE.is_on() && !settings::REPLICAS.is_on()
}

/// The server has started.
pub(crate) fn started(ctx: Ctx<'_>) {
    if is_enabled() {
        begin(ctx, Cause::Start, "a start", settings::MAX_TTL.get());
    }
}

/// This replica was promoted. `heard` is the last beacon of its primary.
pub(crate) fn promoted(ctx: Ctx<'_>, heard: Option<Beacon>, was_planned: bool) {
    RECORDED.store(0, Ordering::Relaxed);
    let max_ttl = settings::MAX_TTL.get();

    // The clients count on a promise that this server can't keep otherwise.
    let stricter = heard.filter(|beacon| beacon.settings.replicas > 0 && !settings::REPLICAS.is_on());
    FAILOVER.borrow().is_imposed = stricter.is_some();

    if let Some(beacon) = stricter {
        let why = "a promotion without the previous primary's setting replicas";
        begin(ctx, Cause::Promotion, why, beacon.settings.max_ttl);
    } else if is_enabled() && was_planned {
        take_over(ctx, max_ttl);
    } else if is_enabled() {
        begin(ctx, Cause::Promotion, "a promotion", max_ttl);
    }
}

fn begin(ctx: Ctx<'_>, cause: Cause, why: &str, length: u64) {
    set(cause, length);

    let text = format!("quarantine after {why}: no new holder for {length} milliseconds, which is max-ttl");
    ctx.log(c"notice", &format!("redislock: {text}"));
}

/// A planned failover has lost nothing. Only what the previous primary may have lost still counts.
fn take_over(ctx: Ctx<'_>, max_ttl: u64) {
    let left = FAILOVER.borrow().inherited.since(clock::now().0.at).min(max_ttl);
    set(Cause::Inherited, left);

    let text = match left {
        0 => "no quarantine: the failover was planned, and has lost nothing".to_owned(),
        _ => {
            format!("the previous primary's quarantine may still run: no new holder for {left} milliseconds")
        }
    };
    ctx.log(c"notice", &format!("redislock: {text}"));
}

fn set(cause: Cause, length: u64) {
    RECORDED.store(0, Ordering::Relaxed);
    UNTIL.store(clock::now().0.at.0.saturating_add(length), Ordering::Relaxed);

    FAILOVER.borrow().cause = cause;
    announce();
}

/// Ends the quarantine. Returns whether one ran.
pub(crate) fn end() -> bool {
    let Some((_, cause)) = running() else { return false };

    set(cause, 0);
    true
}

/// The milliseconds that are left of the quarantine on this primary, and its cause.
pub(crate) fn running() -> Option<(u64, Cause)> {
    let left = until().filter(|_| role::is_primary())?.since(clock::now().0.at);
    (left > 0).then(|| (left, FAILOVER.borrow().cause))
}

/// This server is a replica now, or has another primary.
pub(crate) fn follows() {
    let mut failover = FAILOVER.borrow();

    failover.is_imposed = false;
    failover.inherited = Millis(u64::MAX);
}

/// This replica's link is up. Its primary has not started or been promoted since, which bounds that one's quarantine
/// until a beacon tells more. Module 0.2.0 sends none.
pub(crate) fn linked() {
    let latest = Millis(clock::now().0.at.0.saturating_add(settings::MAX_TTL.get()));

    let mut failover = FAILOVER.borrow();
    failover.inherited = failover.from_full_sync.take().unwrap_or(latest);
}

/// This replica has got a beacon.
pub(crate) fn hear(beacon: Beacon) {
    FAILOVER.borrow().inherited = Millis(clock::now().0.at.0.saturating_add(beacon.quarantine));
}

/// Has the next drain tell the replicas how long the quarantine lasts.
pub(crate) fn announce() {
    FAILOVER.borrow().is_beacon_due = true;
}

/// Sends what [`announce`] has asked for, as soon as the server lets it. Only without the setting `replicas`.
pub(crate) fn send_beacon() {
    if !FAILOVER.borrow().is_beacon_due || Ctx::must_not_replicate() {
        return;
    }
    FAILOVER.borrow().is_beacon_due = false;

    if role::is_primary() {
        let quarantine = running().map_or(0, |(left, _)| left);
        let beacon = Beacon { settings: settings::of_quorum(), is_complete: false, quarantine };
        replication::signal(Signal::Beacon(&beacon.encode()));
    }
}

/// The end, if it must still be recorded. On a replica this is 0: from now on its AOF may lack grants.
pub(crate) fn unrecorded() -> Option<u64> {
    let is_recorded = RECORDED.load(Ordering::Relaxed) > 0;
    match role::is_primary() {
        true => {
            until().filter(|until| until.0 > 0 && !is_recorded).map(|until| clock::now().1.to_wall(until))
        }
        false => (is_recorded || HAS_VOID_RECORD.load(Ordering::Relaxed)).then_some(0),
    }
}

/// Records the end in this server's own AOF, so that a second start does not take it for a complete one.
pub(crate) fn record(ctx: Ctx<'_>) {
    if let Some(end) = unrecorded() {
        ctx.note_in_aof(&CString::new(end.to_string()).unwrap_or_default());
        recorded(end);
    }
}

/// The AOF or a dump has this end.
pub(crate) fn recorded(end: u64) {
    RECORDED.store(end, Ordering::Relaxed);
    HAS_VOID_RECORD.store(false, Ordering::Relaxed);
}

/// The end that a dump is to have.
pub(crate) fn last_recorded() -> u64 {
    RECORDED.load(Ordering::Relaxed)
}

/// A dump or the AOF was loaded. An AOF that has every grant since the last quarantine needs no new one.
pub(crate) fn loaded(ctx: Ctx<'_>, is_aof: bool) {
    let end = RECORDED.swap(0, Ordering::Relaxed);
    HAS_VOID_RECORD.store(end > 0, Ordering::Relaxed);

    let is_of_primary = events::is_full_sync() && end > 0;
    FAILOVER.borrow().from_full_sync = is_of_primary.then(|| clock::now().1.to_steady(end));

    if until().is_some() && is_aof && end > 0 && durability::has_every_grant(ctx) {
        let (now, offset) = clock::now();
        let until = offset.to_steady(end);
        UNTIL.store(until.0, Ordering::Relaxed);
        recorded(end);
        ctx.log(
            c"notice",
            &match until.since(now.at) {
                0 => "redislock: no quarantine: the AOF was written with appendfsync always".to_owned(),
                left => {
                    format!("redislock: the quarantine from before goes on: {left} milliseconds are left")
                }
            },
        );
    }
}

/// When it ends; `None` where there is none.
pub(crate) fn until() -> Option<Millis> {
    let is_in_force = is_enabled() || (FAILOVER.borrow().is_imposed && !settings::REPLICAS.is_on());
    is_in_force.then(|| Millis(UNTIL.load(Ordering::Relaxed)))
}
