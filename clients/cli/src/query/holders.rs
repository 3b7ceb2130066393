//! Reads who holds one lock at one node.

use crate::client::redis::{FromRedisValue, ParsingError, Value};
use crate::client::{HolderInfo, LockInfo, Server, Vote};
use crate::query::{self, Answer};

/// The holders in a reply to LOCK.INFO.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    /// In no particular order.
    pub(crate) leases: Vec<HolderInfo>,
    /// Whether anybody holds the lock or waits for it.
    pub(crate) is_in_use: bool,
}

impl Holders {
    /// Asks one server.
    pub(crate) async fn read(server: &Server, key: &[u8]) -> Result<Answer<Self>, Vote> {
        query::send(server, query::lock_info(key)).await
    }

    /// The lease of exactly this owner, if it has one.
    pub(crate) fn lease_of(&self, owner: &[u8]) -> Option<&HolderInfo> {
        self.leases.iter().find(|lease| lease.owner == owner)
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = &[u8]> {
        self.leases.iter().map(|lease| lease.owner.as_slice())
    }
}

impl FromRedisValue for Holders {
    fn from_redis_value(reply: Value) -> Result<Self, ParsingError> {
        match Option::<LockInfo>::from_redis_value(reply)? {
            Some(lock) => Ok(Self { leases: lock.holders, is_in_use: true }),
            None => Ok(Self::default()),
        }
    }
}
