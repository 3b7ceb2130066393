//! Which overlaps the guarantee allows for a lease that is longer than `quarantine-time`.
//!
//! Such a lease is safe unless a failover loses its grant or renewal. If one does, it is protected for
//! `quarantine-time`. Receipts tell the history checker what was lost. After each grant and renewal, the holder writes
//! a receipt on the same connection, so a server that has the receipt also has the lease. Each client reads the
//! receipts before it requests the lock.
//!
//! Receipts say nothing about a server's lease file, which a crash leaves although it loses the keys. In a world that
//! relies on that file, a grant or renewal counts as lost only if it came in the last moment before the crash.

use std::time::Duration;

use redislock_testkit::Reply;

use crate::history::{At, Event, History, Outcome, Request, Verb};
use crate::holds::Hold;
use crate::promises::Promises;

/// The command that writes the receipt for a request that was sent at this time.
pub(crate) fn write(request: &Request, sent: At) -> [String; 4] {
    ["HSET".to_owned(), hash_of(request), request.owner.clone(), sent.as_micros().to_string()]
}

/// The command that reads the latest receipt of each owner.
pub(crate) fn read(request: &Request) -> Vec<String> {
    vec!["HGETALL".to_owned(), hash_of(request)]
}

fn hash_of(request: &Request) -> String {
    format!("{{{}}}:receipts", request.keys[0])
}

/// Whether `later` may be granted while `earlier` relies on its lease. `events` are those of their key.
pub(crate) fn may_overlap(
    earlier: &Hold,
    later: &Hold,
    events: &[&Event],
    history: &History,
    promises: Promises,
) -> bool {
    let Promises { quarantine_time, write_delay, .. } = promises;
    if earlier.longest_ttl <= quarantine_time {
        return false;
    }

    let receipt = receipt_seen(earlier, later, events);
    let protected_until = |lease: &&Event| {
        let ttl = Duration::from_millis(lease.request.ttl);
        let is_lost = match write_delay {
            Some(delay) => history.kills_primary_between(lease.sent, lease.ended + delay),
            None => receipt.is_none_or(|micros| micros < lease.sent.as_micros()),
        };

        lease.sent + if is_lost { ttl.min(quarantine_time) } else { ttl }
    };

    events
        .iter()
        .filter(|event| event.request.owner == earlier.owner && event.ended <= later.valid_from)
        .filter(|event| matches!(event.outcome(0), Some(Outcome::Held(_))))
        .all(|lease| protected_until(lease) <= later.valid_from)
}

/// The latest receipt of `earlier` at the server that granted `later`, in microseconds.
fn receipt_seen(earlier: &Hold, later: &Hold, events: &[&Event]) -> Option<u128> {
    let is_read =
        |event: &&&Event| event.request.verb == Verb::Receipts && event.request.owner == later.owner;
    let Some(Reply::Array(fields)) = &events.iter().find(is_read)?.reply else { return None };

    let receipt = fields.chunks(2).find(|pair| pair[0].text() == earlier.owner)?;
    receipt[1].text().parse().ok()
}
