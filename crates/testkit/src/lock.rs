//! Parses the reply of LOCK.INFO.

use crate::client::{Arg, Client};
use crate::cmd;
use crate::reply::Reply;

/// The state of a lock, as LOCK.INFO reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// `exclusive`, `shared` or `free`.
    pub mode: String,
    /// The smallest LIMIT, if any is set.
    pub limit: Option<i64>,
    /// The number of waiting requests.
    pub waiters: i64,
    /// The current holders.
    pub holders: Vec<Holder>,
}

/// A holder, as LOCK.INFO reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The owner id.
    pub owner: Vec<u8>,
    /// The hold count, which reentry increases.
    pub holds: i64,
    /// The fencing token.
    pub fence: i64,
    /// The remaining TTL of the lease, in milliseconds.
    pub ttl: i64,
    /// The time since the grant, in milliseconds.
    pub held: i64,
    /// Whether the lease is bound to a connection.
    pub session: bool,
}

impl LockInfo {
    /// Runs LOCK.INFO. Returns `None` if the lock has neither holders nor waiters.
    ///
    /// # Panics
    /// If the reply is an error or malformed.
    #[track_caller]
    pub fn of(client: &mut Client, key: impl Arg) -> Option<LockInfo> {
        Self::read(&cmd!(client, "LOCK.INFO", key))
    }

    /// Parses a reply of LOCK.INFO. Returns `None` for Null.
    ///
    /// # Panics
    /// If the reply is an error or malformed.
    #[track_caller]
    pub fn read(reply: &Reply) -> Option<LockInfo> {
        if reply.is_nil() {
            return None;
        }
        let mut holders = Vec::new();
        for holder in reply.field("holders").array() {
            holders.push(Holder {
                owner: holder.field("owner").bytes().to_vec(),
                holds: holder.field("holds").int(),
                fence: holder.field("fence").int(),
                ttl: holder.field("ttl").int(),
                held: holder.field("held").int(),
                session: holder.field("session").int() == 1,
            });
        }
        Some(LockInfo {
            mode: reply.field("mode").text().to_owned(),
            limit: reply.get("limit").map(Reply::int),
            waiters: reply.field("waiters").int(),
            holders,
        })
    }
}

impl Holder {
    /// The only holder of a lock.
    ///
    /// # Panics
    /// If there is none, or more than one.
    #[track_caller]
    pub fn of(client: &mut Client, key: impl Arg) -> Holder {
        let info = LockInfo::of(client, key);
        match info.as_ref().map(|info| &info.holders[..]) {
            Some([holder]) => holder.clone(),
            _ => panic!("expected one holder, found {info:?}"),
        }
    }
}
