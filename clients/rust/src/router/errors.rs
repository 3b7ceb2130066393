//! Classifies failures and error replies, because they decide whether a request is retried, and where.

use redis::Value;
use redislock_engine::{Vote, refusal};

/// Why a request has no replies. It is `Unreachable` if a retry may help, and `Rejected` if not, as after a wrong password.
pub(super) type Failure = Vote;

/// Returns a failure after which a retry may help.
pub(super) fn unreachable(why: &str) -> Failure {
    Failure::Unreachable(why.into())
}

pub(super) fn has_code(reply: &Value, code: &str) -> bool {
    matches!(reply, Value::ServerError(error) if error.code() == code)
}

/// Whether the server has become a replica.
pub(super) fn is_from_replica(reply: &Value) -> bool {
    ["READONLY", "UNBLOCKED", "MASTERDOWN"].iter().any(|code| has_code(reply, code))
}

pub(super) fn is_transient(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if matches!(refusal(error), Vote::Unreachable(_)))
}
