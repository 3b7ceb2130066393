//! A client that asks one server, whatever its role, for locks that others hold. If it gets one, the history has two holders.

use std::thread;
use std::time::Duration;

use super::connection::Connection;
use super::job::{self, JOBS};
use super::verdict::{TTL, TTL_MILLIS};
use crate::history::{At, Event, Request, Verb};
use crate::stage::Stage;

/// The time between two rounds of requests.
const INTERVAL: Duration = Duration::from_millis(250);

/// The age at which a lease is asked for again. It is about to end, so a quarantine that is too short has ended by then.
const OLD_AGE: Duration = TTL.saturating_sub(Duration::from_secs(1));

/// Asks until the run ends, and returns the recorded events. It releases nothing.
///
/// Each round asks for a new key, which a replaced primary may still grant; for an old one, which its successor may not know
/// to be held; and for the key of a job.
pub(super) fn run(stage: &Stage, member: usize) -> Vec<Event> {
    let mut connection = Connection::new(stage, member);
    let mut events = Vec::new();

    for round in (0..).take_while(|_| !stage.is_over()) {
        let sent = stage.now();
        let keys = [key_at(sent), key_at(sent.saturating_sub(OLD_AGE)), job::key_of(round % JOBS)];
        let requests = keys.map(|key| {
            let owner = format!("rival{member}.{round}");
            Request { ttl: TTL_MILLIS, ..Request::new(Verb::Acquire, &[&key], owner) }
        });

        let mut replies =
            connection.send(&requests.each_ref().map(Request::words)).unwrap_or_default().into_iter();
        let ended = stage.now();

        for request in requests {
            events.push(Event {
                client: JOBS + member,
                request,
                sent,
                ended,
                reply: replies.next(),
                ignored: false,
            });
        }
        thread::sleep(INTERVAL);
    }

    events
}

/// The key that is new at this time.
fn key_at(time: At) -> String {
    format!("{{t}}time:{}", time.as_millis() / INTERVAL.as_millis())
}
