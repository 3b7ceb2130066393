//! Takes a lock away from the holder that the user has selected.

use super::view::{LockId, OpenLock};
use crate::client::redis::{Value, cmd};
use crate::client::{Client, Server};
use crate::format::escaped;
use crate::query::{self, decode};

/// A grant as the screen shows it. Its fencing tokens ensure that a later grant to the same owner is not revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) lock: LockId,
    pub(crate) owner: Vec<u8>,
    /// The index of each node that has the grant, and the fencing token there.
    pub(crate) fences: Vec<(usize, u64)>,
}

impl Grant {
    pub(crate) fn new(lock: &OpenLock, owner: &[u8]) -> Self {
        let mut fences = Vec::new();

        for (node, state) in lock.states() {
            if let Some(holder) = state.holders().find(|holder| holder.owner == owner) {
                fences.push((node, holder.fence));
            }
        }

        Self { lock: lock.id.clone(), owner: owner.to_vec(), fences }
    }

    /// Revokes the grant on each node that has it, and stops at the first error. Returns a message for the user.
    pub(crate) async fn revoke(&self, client: &Client) -> String {
        let servers = client.servers_of(&self.lock.key);
        let mut revoked = 0;

        for &(node, fence) in &self.fences {
            let server = &servers[node];

            match self.revoke_at(server, fence).await {
                Ok(count) => revoked += count,
                Err(why) => return format!("not taken away at {}: {why}", server.name()),
            }
        }

        let owner = escaped(&self.owner);
        match revoked {
            0 => format!("{owner} did not hold it any more"),
            _ => format!("taken away from {owner}"),
        }
    }

    /// Returns how many holders the server has removed.
    async fn revoke_at(&self, server: &Server, fence: u64) -> Result<u64, String> {
        let command = cmd("LOCK.BREAK").arg(&self.lock.key).arg(&self.owner).arg(fence).take();

        match query::send_in_db(server, Some(self.lock.db), vec![command]).await {
            Ok(replies) => decode(replies.first().unwrap_or(&Value::Nil)),
            Err(why) => Err(why.to_string()),
        }
    }
}
