//! Classifies the servers' errors, for the engine, the client and the CLI.
//!
//! [`Vote::from_error`] decides whether a retry can help. A [`Vote`] carries the error as text, because applications show
//! it. But some errors need a reaction of their own. [`Vote::cause`] is the only function that parses that text. All other
//! code matches on the [`Cause`].

use std::time::Duration;

use crate::votes::Vote;

/// The prefix of a [`Vote::Unreachable`] that tells a waiter to resend its request, because its mailbox has ended.
const ASK_AGAIN: &str = "NOMAILBOX";

/// The prefix of a [`Vote::Unreachable`] for a grant that too few replicas have acknowledged in time.
pub(crate) const UNACKNOWLEDGED: &str = "acknowledged by";

/// What a server's reply becomes if it shows that the module is missing.
const NO_MODULE: &str = "ERR the module redislock is not loaded";

/// With these words, a server's error goes on to advise a command that this library sends by itself, where that is safe.
const ADVICE_ON_OWN_COMMANDS: [&str; 3] =
    [": create one with LOCK.NEXT", ": send LOCK.NEXT", ". If the conditions under RECLAIM"];

/// An error that needs a reaction of its own.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The mailbox, through which a waiter expected its outcome, no longer exists.
    MailboxEnded,
    /// The wait has to be resent: its slot has moved within a cluster, or its grant expired before we read it.
    TryAgain,
    /// The node may have lost locks, so it grants none for the `remaining` time.
    Quarantine { remaining: Option<Duration> },
    /// The primary makes no new holders, and may refuse renewals, because a replica may have replaced it.
    Stopped,
    /// The primary has too few or too many replicas, so it grants nothing. With too few, it renews nothing either.
    NoMajority,
    /// Too few replicas have acknowledged the grant.
    Unacknowledged,
    /// The wait would close a cycle of owners that wait for each other.
    Deadlock,
    /// A newer request of the same owner has taken this one's position in the queue.
    Replaced,
    /// An operator has retired the module on this server, so it grants no new locks.
    Retired,
    /// The key holds a value that is not a lock.
    WrongType,
    /// The node's hold count differs from the one that the request expects. A failover can lose a hold.
    WrongHoldCount,
    /// The module is older than this library.
    UnknownOption,
    /// The server has not loaded the module.
    NoModule,
}

impl Vote {
    /// Returns the vote for an error reply, which begins with its code: [`Vote::Unreachable`] if the error is transient,
    /// [`Vote::Held`] for `HELD`, and otherwise [`Vote::Rejected`].
    #[doc(hidden)]
    pub fn from_error(error: String) -> Self {
        let (code, details) = error.split_once(' ').unwrap_or((&error, ""));

        match code {
            "HELD" => match details.split(' ').next().and_then(|fence| fence.parse().ok()) {
                Some(fence) => Self::Held(fence),
                None => Self::Rejected(error),
            },
            "QUEUEFULL" | "QUARANTINE" | "UNBLOCKED" | "LOADING" | "READONLY" | "MASTERDOWN"
            | "NOREPLICAS" | "MISCONF" | "OOM" | "CLUSTERDOWN" | "TRYAGAIN" | "MOVED" | "ASK" | "BUSY"
            | "NOMAILBOX" => Self::Unreachable(without_advice_on_own_commands(error)),
            "ERR" if details.starts_with("max number of clients") => Self::Unreachable(error),
            "ERR" if shows_missing_module(details) => Self::Rejected(NO_MODULE.to_owned()),
            "NOAUTH" => Self::Rejected(
                "NOAUTH the server wants a password, as in redis://:PASSWORD@HOST:PORT".to_owned(),
            ),
            _ => Self::Rejected(error),
        }
    }

    /// Returns the vote that a driver reports for a request whose mailbox has ended.
    #[doc(hidden)]
    pub fn mailbox_ended() -> Self {
        Self::Unreachable(format!("{ASK_AGAIN} the mailbox has ended"))
    }

    /// Returns the cause of this vote's error. `None` means that it has no error, or one that needs no special reaction.
    #[doc(hidden)]
    pub fn cause(&self) -> Option<Cause> {
        const PREFIXES: &[(&str, Cause)] = &[
            (ASK_AGAIN, Cause::MailboxEnded),
            ("TRYAGAIN", Cause::TryAgain),
            ("NOREPLICAS this primary may have been replaced", Cause::Stopped),
            ("NOREPLICAS not enough replicas", Cause::NoMajority),
            ("NOREPLICAS more replicas", Cause::NoMajority),
            (UNACKNOWLEDGED, Cause::Unacknowledged),
            ("DEADLOCK", Cause::Deadlock),
            ("REPLACED", Cause::Replaced),
            ("RETIRED", Cause::Retired),
            ("WRONGTYPE", Cause::WrongType),
            ("ERR HOLD does not fit", Cause::WrongHoldCount),
            ("ERR unknown option", Cause::UnknownOption),
            (NO_MODULE, Cause::NoModule),
        ];

        let (Self::Unreachable(message) | Self::Rejected(message)) = self else { return None };

        if message.starts_with("QUARANTINE") {
            let millis = message.split(' ').nth(1).and_then(|word| word.parse().ok());
            return Some(Cause::Quarantine { remaining: millis.map(Duration::from_millis) });
        }
        PREFIXES.iter().find(|(prefix, _)| message.starts_with(prefix)).map(|(_, cause)| *cause)
    }
}

/// That advice is for people who send the commands themselves. An application could do nothing with it.
fn without_advice_on_own_commands(mut error: String) -> String {
    if let Some(start) = ADVICE_ON_OWN_COMMANDS.iter().find_map(|advice| error.find(advice)) {
        error.truncate(start);
    }

    error
}

/// Such a server only says that it does not know the command, or the type that SCAN asks for.
fn shows_missing_module(details: &str) -> bool {
    let is_unknown_command = details.starts_with("unknown command") && details.contains("LOCK.");
    let is_unknown_type = details.starts_with("unknown type name") && details.contains("redislock");

    is_unknown_command || is_unknown_type
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_beginning_of_a_message_decides_its_cause() {
        let cause = |message: &str| Vote::Rejected(message.into()).cause();

        assert_eq!(cause("DEADLOCK a waits for b"), Some(Cause::Deadlock));
        assert_eq!(cause("NOPERM no access to the key DEADLOCK"), None);
        assert_eq!(Vote::mailbox_ended().cause(), Some(Cause::MailboxEnded));
    }

    #[test]
    fn an_error_keeps_its_reason_but_not_its_advice_on_a_command_of_this_library() {
        for (reason, advice) in [
            ("NOMAILBOX this server has no such mailbox for this user", ": create one with LOCK.NEXT NEW 0"),
            (
                "QUEUEFULL this mailbox has 9 unacknowledged outcomes",
                ": send LOCK.NEXT with the cursor of its last reply",
            ),
            ("NOREPLICAS not enough replicas are acknowledging writes. Retry, and check INFO lock", ""),
        ] {
            assert_eq!(Vote::from_error(format!("{reason}{advice}")), Vote::Unreachable(reason.into()));
        }
    }

    #[test]
    fn a_quarantine_is_recognized_with_and_without_its_remaining_time() {
        for (message, remaining) in
            [("QUARANTINE 5000 milliseconds", Some(Duration::from_secs(5))), ("QUARANTINE", None)]
        {
            assert_eq!(Vote::Unreachable(message.into()).cause(), Some(Cause::Quarantine { remaining }));
        }
    }
}
