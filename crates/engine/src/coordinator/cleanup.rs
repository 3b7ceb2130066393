//! Releases leases that failed commands may have left behind. They would block the lock until they expire.
//!
//! No caller waits for such a *cleanup*. Its one danger is to end a lease that the same owner has acquired in the
//! meantime, so it is never sent while that owner is in use. [`cleanup_schedule`](super::cleanup_schedule) has the timing.
//!
//! An owner is *private* if it was generated for one lock, and nobody will use it again. A release that has met a
//! transient error is retried like this:
//!
//! | release | retries |
//! |---|---|
//! | of a private owner | with growing delays, until those reach the TTL, since an extra release can do no harm |
//! | of any other owner's last hold | each second until it succeeds, for at most one TTL |
//! | any other | none, because a cleanup could end a hold that somebody relies on |

use std::sync::Arc;

use super::Coordinator;
use crate::cause::Cause;
use crate::question::{Ask, Question};
use crate::terms::Terms;
use crate::transmit::{Purpose, Transmit};
use crate::votes::Vote;

impl Coordinator {
    /// Checks the server's reply to a release, and arranges a cleanup if the lease is still there.
    pub(super) fn clean_up_after_release(&mut self, release: &Transmit, vote: &Vote) {
        // LOCK.MRELEASE releases nothing if another value has replaced one of the locks.
        let has_several_keys = release.question.terms.keys.len() > 1;
        if has_several_keys && vote.cause() == Some(Cause::WrongType) && !self.is_owner_in_use(release) {
            self.release_each_key(&release.question);
        }

        let is_transient_error = matches!(vote, Vote::Unreachable(_));
        if is_transient_error {
            self.retry_release_later(release);
        }
    }

    fn release_each_key(&mut self, release: &Question) {
        for key in release.terms.keys.iter() {
            let terms = Arc::new(Terms { keys: [key.clone()].into(), ..Terms::clone(&release.terms) });
            let question = self.cx.question(release.node, terms, Ask::Release);

            // With no time left for retries, each of these is sent once.
            self.transmits.push_back(Transmit::new(question, Purpose::Cleanup { retry_until: self.cx.now }));
        }
    }

    fn retry_release_later(&mut self, release: &Transmit) {
        let retry_until = match &release.purpose {
            Purpose::Cleanup { retry_until } => *retry_until,
            // Others may use this owner, too. So retry only the release of its last hold, while the lease may last.
            Purpose::Vote { is_last_release: true, .. } if !release.has_private_owner() => {
                release.question.asked.after(release.question.terms.ttl)
            }
            // Treat it as a *stray*, a command without a reply. `add_stray` ignores it unless its owner is private.
            _ => return self.cleanups.add_stray(release, &mut self.cx),
        };

        if !self.is_owner_in_use(release) {
            self.cleanups.add_failed_release(release, retry_until, &mut self.cx);
        }
    }

    pub(super) fn send_due_cleanups(&mut self) {
        while let Some(cleanup) = self.cleanups.pop_due(&mut self.cx) {
            if !self.is_owner_in_use(&cleanup.failed) {
                self.transmits.push_back(cleanup.to_release(&mut self.cx));
            }
        }
    }

    /// Returns whether this transmit's owner holds or is acquiring one of its keys through this coordinator.
    fn is_owner_in_use(&self, transmit: &Transmit) -> bool {
        let terms = &transmit.question.terms;
        let mut locks = self.owners.locks_of_custom_owner(terms);
        // That list lacks the transmit's own lock if its owner is a generated one.
        if let Purpose::Vote { lock, .. } = transmit.purpose {
            locks.push(lock);
        }

        // An acquisition that backs off can get a new owner, so that lock may not have this one any more.
        let mut entries = locks.iter().filter_map(|id| self.locks.get(id));
        entries.any(|entry| entry.lock.is_in_use() && entry.lock.terms.owner == terms.owner)
    }
}
