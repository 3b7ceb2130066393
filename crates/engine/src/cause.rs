//! Classifies the error messages in votes.
//!
//! A [`Vote`] carries an error as text, because applications show it. But some errors need a reaction of their own.
//! [`Vote::cause`] is the only function that parses that text. All other code matches on the [`Cause`].

use std::time::Duration;

use crate::votes::Vote;

/// The prefix of a [`Vote::Unreachable`] that tells a waiter to resend its request, because its mailbox has ended.
const ASK_AGAIN: &str = "NOMAILBOX";

/// The prefix of a [`Vote::Unreachable`] for a grant that too few replicas have acknowledged in time.
pub(crate) const UNACKNOWLEDGED: &str = "acknowledged by";

/// An error that needs a reaction of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The mailbox, through which a waiter expected its outcome, no longer exists.
    MailboxEnded,
    /// The wait has to be resent: its slot has moved within a cluster, or its grant expired before we read it.
    TryAgain,
    /// The node may have lost locks, so it grants none for the `remaining` time.
    Quarantine { remaining: Option<Duration> },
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
}

impl Vote {
    /// Returns the vote that a driver reports for a request whose mailbox has ended.
    #[doc(hidden)]
    pub fn mailbox_ended() -> Self {
        Self::Unreachable(format!("{ASK_AGAIN} the mailbox has ended"))
    }

    /// Returns the cause of this vote's error. `None` means that it has no error, or one that needs no special reaction.
    pub(crate) fn cause(&self) -> Option<Cause> {
        const PREFIXES: &[(&str, Cause)] = &[
            (ASK_AGAIN, Cause::MailboxEnded),
            ("TRYAGAIN", Cause::TryAgain),
            (UNACKNOWLEDGED, Cause::Unacknowledged),
            ("DEADLOCK", Cause::Deadlock),
            ("REPLACED", Cause::Replaced),
            ("RETIRED", Cause::Retired),
            ("WRONGTYPE", Cause::WrongType),
            ("ERR HOLD does not fit", Cause::WrongHoldCount),
        ];

        let (Self::Unreachable(message) | Self::Rejected(message)) = self else { return None };

        if message.starts_with("QUARANTINE") {
            let millis = message.split(' ').nth(1).and_then(|word| word.parse().ok());
            return Some(Cause::Quarantine { remaining: millis.map(Duration::from_millis) });
        }
        PREFIXES.iter().find(|(prefix, _)| message.starts_with(prefix)).map(|(_, cause)| *cause)
    }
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
    fn a_quarantine_is_recognized_with_and_without_its_remaining_time() {
        for (message, remaining) in
            [("QUARANTINE 5000 milliseconds", Some(Duration::from_secs(5))), ("QUARANTINE", None)]
        {
            assert_eq!(Vote::Unreachable(message.into()).cause(), Some(Cause::Quarantine { remaining }));
        }
    }
}
