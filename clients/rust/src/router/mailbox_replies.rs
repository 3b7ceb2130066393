//! Parses the reply of `LOCK.NEXT`, which reads the outcomes of waiting requests from a mailbox.
//!
//! The reply is `[mailbox, cursor, outcomes]`. An outcome is `[id, "granted", token, holds, lease]`, `[id, "refused"]` or
//! `[id, "error", message]`. Further elements are ignored, so that later modules can add some.

use std::time::Duration;

use redis::{Value, from_redis_value_ref};
use redislock_engine::{Id, Moment};

use super::errors::Failure;

/// The reply to one read.
pub(super) struct Batch<'a> {
    pub(super) mailbox: &'a [u8],
    /// The next read sends this back, which acknowledges these outcomes.
    pub(super) cursor: u64,
    outcomes: &'a [Value],
}

/// How a request has ended.
#[derive(Clone)]
pub(super) enum Outcome {
    /// The lease lasts for the time `lease` from the arrival of the read, which we sent at `read_sent`.
    Granted {
        token: i64,
        lease: Duration,
        read_sent: Moment,
    },
    /// The Null or the error that the request would have got if it had blocked.
    NotGranted(Value),
    Failed(Failure),
}

impl<'a> Batch<'a> {
    pub(super) fn parse(reply: &'a Value) -> Option<Self> {
        let Value::Array(parts) = reply else { return None };
        let [Value::BulkString(mailbox), cursor, Value::Array(outcomes), ..] = &parts[..] else {
            return None;
        };
        Some(Self { mailbox, cursor: from_redis_value_ref(cursor).ok()?, outcomes })
    }

    /// Returns each outcome with the number of its request.
    pub(super) fn outcomes(&self, read_sent: Moment) -> impl Iterator<Item = (Id, Outcome)> {
        self.outcomes.iter().filter_map(move |entry| parse_outcome(entry, read_sent))
    }
}

fn parse_outcome(entry: &Value, read_sent: Moment) -> Option<(Id, Outcome)> {
    let [Value::Int(id), Value::BulkString(kind), details @ ..] = entry.as_sequence()? else { return None };

    let outcome = match (&kind[..], details) {
        (b"granted", [Value::Int(token), _holds, Value::Int(lease), ..]) => {
            let lease = Duration::from_millis(u64::try_from(*lease).unwrap_or(0));
            Outcome::Granted { token: *token, lease, read_sent }
        }
        (b"refused", _) => Outcome::NotGranted(Value::Nil),
        (b"error", [Value::BulkString(message), ..]) => parse_error(message),
        _ => Outcome::Failed(Failure::Rejected(format!("an outcome of unknown shape: {entry:?}"))),
    };
    Some((id.unsigned_abs(), outcome))
}

/// Turns a message into an error reply, by passing it through the protocol's parser.
fn parse_error(message: &[u8]) -> Outcome {
    let line = String::from_utf8_lossy(message).replace(['\r', '\n'], " ");

    match redis::parse_redis_value(format!("-{line}\r\n").as_bytes()) {
        Ok(reply) => Outcome::NotGranted(reply),
        Err(_) => Outcome::Failed(Failure::Rejected(line)),
    }
}
