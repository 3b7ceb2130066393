//! Releases a lease at one node, and interprets the reply after an earlier attempt has had none.
//!
//! If a retry finds the lease gone, the unanswered attempt may have ended it. But the lease may also have expired long ago,
//! and that attempt may never have run, as when a planned failover pauses writes. So each attempt first asks for the holders.

use super::requests::{Cause, NodeFailure, change_lease, read_holders};
use crate::client::Server;
use crate::client::redis::cmd;

/// What the attempts without a reply have shown at one node.
#[derive(Default)]
pub(super) struct Release {
    /// Whether the owner held the lock just before one of them.
    was_held: bool,
    /// The error with which the server refused to name the holders before one of them.
    refusal: Option<String>,
}

impl Release {
    /// Makes one attempt. Returns whether the owner has held the lock until its release.
    pub(super) async fn attempt(
        &mut self,
        server: &Server,
        key: &[u8],
        owner: &[u8],
    ) -> Result<bool, NodeFailure> {
        let holders = read_holders(server, key).await?;
        let command = cmd("LOCK.RELEASE").arg(key).arg(owner).arg("ALL").take();

        let failure = match change_lease(server, command).await {
            Ok(true) => return Ok(true),
            Ok(false) => return self.interpret_null(server),
            Err(failure) => failure,
        };

        if failure.cause == Cause::Unanswered {
            match holders {
                Ok(holders) => self.was_held |= holders.lease_of(owner).is_some(),
                Err(refusal) => self.refusal = Some(refusal),
            }
        }

        Err(failure)
    }

    fn interpret_null(&self, server: &Server) -> Result<bool, NodeFailure> {
        match &self.refusal {
            Some(refusal) if !self.was_held => {
                let why = format!(
                    "this owner no longer holds the lock. A release that got no reply may have ended the lease, or it \
                     was lost before. LOCK.INFO would have shown that, but was refused: {refusal}"
                );
                Err(NodeFailure::ambiguous(server, &why))
            }
            _ => Ok(self.was_held),
        }
    }
}
