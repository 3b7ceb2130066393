//! Tells the user if the lease of a lost lock may still be on the servers, where it keeps the next job waiting.

use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::args::Exec;
use crate::client::{LeaseStatus, Lock, Server, Vote, majority_of};
use crate::format;
use crate::query::holders::Holders;

/// How long the servers have to show that the lease is gone. The release itself goes on after that.
const CHECK_LIMIT: Duration = Duration::from_secs(1);

/// What is needed to look for a lease after its [`Lock`] is gone.
pub(super) struct StaleLease {
    servers: Vec<Server>,
    keys: Vec<Vec<u8>>,
    owner: Vec<u8>,
    ttl: Duration,
}

impl StaleLease {
    pub(super) fn of(lock: &Lock, exec: &Exec) -> Self {
        Self {
            servers: lock.servers(),
            keys: exec.request.exact_keys(),
            owner: lock.exact_owner().into_encoded_bytes(),
            ttl: exec.request.ttl,
        }
    }

    /// Releases the lock. Returns a sentence for the end of the error if the lease may remain, and otherwise nothing.
    pub(super) async fn release(&self, lock: Lock) -> String {
        // The release of a lost lock reports only the loss, whatever the servers have replied.
        let is_gone = async { matches!(lock.release().await, Ok(LeaseStatus::Held)) || self.is_gone().await };

        self.note_unless(is_gone).await
    }

    /// Returns the same for a lock whose release or last renewal has already reported the loss.
    pub(super) async fn note(&self) -> String {
        self.note_unless(self.is_gone()).await
    }

    async fn note_unless(&self, is_gone: impl Future<Output = bool>) -> String {
        if timeout(CHECK_LIMIT, is_gone).await == Ok(true) {
            return String::new();
        }

        // A renewal without a reply may have run just now, so the last known deadline is no limit.
        format!(
            ". It could not be released, so the key may stay blocked for up to {}",
            format::duration(self.ttl)
        )
    }

    /// Returns as soon as a majority lacks the lease, so that a node that hangs changes nothing.
    async fn is_gone(&self) -> bool {
        let answers: FuturesUnordered<_> =
            self.servers.iter().map(|server| self.is_gone_at(server)).collect();
        let majority = majority_of(self.servers.len());

        answers.filter(|is_gone| ready(*is_gone)).take(majority).count().await == majority
    }

    async fn is_gone_at(&self, server: &Server) -> bool {
        for key in &self.keys {
            let is_gone = match Holders::read(server, key).await {
                Ok(Ok(holders)) => holders.lease_of(&self.owner).is_none(),
                // The key has other data, or the user may not ask. The server has had the release before this command.
                Ok(Err(error)) => matches!(Vote::from_error(error), Vote::Rejected(_)),
                Err(_) => false,
            };

            if !is_gone {
                return false;
            }
        }

        true
    }
}
