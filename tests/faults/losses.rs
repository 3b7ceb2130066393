//! Explains why a group with `sync-long-leases` has lost a long lease.
//!
//! The guarantee allows such a loss only for certain causes. The replies to clients don't show these, so each server is
//! sampled with INFO ten times a second. Samples can miss a short event. So an unexplained loss does not fail the
//! run, but is printed in full for manual review.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use redislock_testkit::Server;

use crate::group::order;
use crate::history::{At, Event, History, Outcome, Sample};
use crate::promises::Promises;
use crate::stage::Stage;
use crate::violation::Violation;

const INTERVAL: Duration = Duration::from_millis(100);

/// A missing replica is awaited for 3 s, but the samples may show less. The first second of an unresponsive replica
/// counts although it still appears to be in sync, and each sample is late by up to an interval.
const AWAITED: Duration = Duration::from_millis(1_800);

/// Why the guarantee allows the loss of a long lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    ReplicaNeverInSync,
    ReplicaAwayTooLong,
    Restart,
    Unknown,
}

impl Cause {
    fn text(self) -> &'static str {
        match self {
            Cause::ReplicaNeverInSync => "confirmed by a new primary that not all replicas had followed yet",
            Cause::ReplicaAwayTooLong => {
                "confirmed after the primary had stopped waiting for a missing replica"
            }
            Cause::Restart => {
                "confirmed by all replicas, but a server then restarted without its last writes"
            }
            Cause::Unknown => "UNEXPLAINED",
        }
    }
}

/// Takes samples of a server until the run ends.
pub(crate) fn observe(stage: &Stage, server: &Server) -> Vec<Sample> {
    let mut samples = Vec::new();

    while !stage.is_over() {
        samples.extend(sample(stage, server));
        thread::sleep(INTERVAL);
    }

    samples
}

fn sample(stage: &Stage, server: &Server) -> Option<Sample> {
    let info = order(server, &["INFO", "everything"]).filter(|reply| !reply.is_error())?;
    let field = |name: &str| info.text().lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let replicas = (stage.servers().len() - 1).to_string();

    Some(Sample {
        at: stage.now(),
        run_id: field("run_id")?.to_owned(),
        is_primary: field("role")? == "master",
        has_majority: field("lock_majority") == Some("1"),
        has_all_in_sync: field("lock_replicas_in_sync") == Some(&replicas),
    })
}

/// Prints how many of these overlaps each cause explains.
pub(crate) fn print_causes(history: &History, overlaps: &[Violation], promises: Promises) {
    let mut counts: BTreeMap<Cause, usize> = BTreeMap::new();

    for overlap in overlaps {
        let lost = lost_lease(history, overlap, promises.quarantine_time);
        let cause = lost.map_or(Cause::Unknown, |lease| cause_of(history, lease, overlap.at));
        *counts.entry(cause).or_default() += 1;

        if cause == Cause::Unknown && counts[&cause] == 1 {
            println!("{}\n{}", overlap.what, history.excerpt(&overlap.key, At::ZERO, overlap.at));
        }
    }

    for (cause, count) in counts {
        println!("    {count}: {}", cause.text());
    }
}

/// The last grant or renewal of a long lease that was still valid at the overlap, although a quarantine had passed.
fn lost_lease<'h>(history: &'h History, overlap: &Violation, quarantine_time: Duration) -> Option<&'h Event> {
    history.events.iter().rfind(|event| {
        let age = overlap.at.saturating_sub(event.sent);

        event.request.keys.contains(&overlap.key)
            && matches!(event.outcome(0), Some(Outcome::Held(_)))
            && (quarantine_time..Duration::from_millis(event.request.ttl)).contains(&age)
    })
}

fn cause_of(history: &History, lease: &Event, overlap_at: At) -> Cause {
    let without_replica = history.samples.iter().find_map(|samples| why_not_awaited(samples, lease));
    let has_restarted = |samples: &Vec<Sample>| {
        let is_restart = |pair: &[Sample]| pair[0].run_id != pair[1].run_id;
        let is_between = |pair: &&[Sample]| pair[1].at > lease.sent && pair[0].at < overlap_at;
        samples.windows(2).filter(is_between).any(is_restart)
    };

    match without_replica {
        // A later restart does not excuse a primary that has confirmed the lease too early.
        Some(cause) => cause,
        None if history.samples.iter().any(has_restarted) => Cause::Restart,
        None => Cause::Unknown,
    }
}

/// Why this server could confirm the lease without one of its replicas; `None` if it has not done that.
fn why_not_awaited(samples: &[Sample], lease: &Event) -> Option<Cause> {
    // These are the last sample before the request, those during it, and the first one after it.
    let first = samples.partition_point(|sample| sample.at < lease.sent).saturating_sub(1);
    let end = samples.len().min(samples.partition_point(|sample| sample.at < lease.ended) + 1);
    let around = &samples[first..end];

    if around.iter().any(|sample| sample.has_all_in_sync) || around.iter().all(|sample| !sample.has_majority)
    {
        return None;
    }

    // Go back to when it last had all replicas, and add up its time with a majority since.
    let last = first + around.iter().rposition(|sample| sample.has_majority)?;
    let mut awaited = Duration::ZERO;

    for pair in samples[..=last].windows(2).rev() {
        let [earlier, later] = pair else { continue };

        if !earlier.is_primary || earlier.run_id != later.run_id {
            return Some(Cause::ReplicaNeverInSync);
        }
        if later.has_majority {
            awaited += later.at - earlier.at;
        }
        if earlier.has_all_in_sync {
            return Some(if awaited >= AWAITED { Cause::ReplicaAwayTooLong } else { Cause::Unknown });
        }
    }

    // The run began before all replicas were in sync.
    Some(Cause::ReplicaNeverInSync)
}
