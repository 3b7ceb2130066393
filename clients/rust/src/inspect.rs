//! Looking at locks, and taking them away.

use std::time::Duration;

use futures_util::future::join_all;
use redis::{Cmd, FromRedisValue, ParsingError, Value, cmd};

use crate::error::Error;
use crate::locker::Locker;
use crate::owner::Owner;
use crate::server::Server;
use crate::votes::Vote;

/// The state of one lock at one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockInfo {
    /// `exclusive`, `shared`, or `free` while a line waits for a lock that nobody holds.
    pub mode: String,
    /// The smallest limit of places, where one is set.
    pub limit: Option<u64>,
    /// How many requests wait.
    pub waiters: u64,
    /// Who holds it.
    pub holders: Vec<HolderInfo>,
}

/// One holder of a lock. Of a string or hash that counts as a lock (setting `foreign-locks`), only `ttl` is known.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HolderInfo {
    /// Its owner.
    pub owner: Vec<u8>,
    /// How many nested holds it has.
    pub holds: u64,
    /// The fencing token of its grant.
    pub fence: u64,
    /// What is left of its lease.
    pub ttl: Duration,
    /// For how long it has held.
    pub held: Duration,
    /// Whether the lease is tied to a connection.
    pub session: bool,
    /// The id of the connection that the lease is tied to, or else of the one that last asked, for CLIENT LIST;
    /// `None` when it has ended, or is not known.
    pub client: Option<u64>,
}

/// One request that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaiterInfo {
    /// Its owner.
    pub owner: Vec<u8>,
    /// `exclusive` or `shared`.
    pub mode: String,
    /// For how long it has waited.
    pub waited: Duration,
    /// What is left of its wait; `None` without limit.
    pub timeout: Option<Duration>,
    /// The id of its connection, for CLIENT LIST; `None` when it is not known.
    pub client: Option<u64>,
}

/// The nodes of a majority may differ: a minority may have missed a grant or a release. So each answers for itself,
/// with its address (without a login), and with a [`Vote`] that says why where it gave no answer.
impl Locker {
    /// Who holds a lock and how many wait for it, at every node; `None` where nobody does either.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = redislock_client::Locker::connect(&url)?;
    /// let guard = locker.lock("k").acquire().await?;
    /// let (_, seen) = locker.info("k").await.remove(0);
    /// let seen = seen.expect("it answers").expect("it is held");
    /// assert_eq!(seen.holders[0].owner, guard.owner().as_bytes());
    /// assert_eq!(seen.holders[0].fence, guard.fence());
    /// # guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub async fn info(&self, key: impl AsRef<[u8]>) -> Vec<(String, Result<Option<LockInfo>, Vote>)> {
        let command = cmd("LOCK.INFO").arg(key.as_ref()).take();
        self.each(self.servers_of(key), &command, |reply| match reply {
            Value::Nil => Some(None),
            reply => lock_info(reply).map(Some),
        })
        .await
    }

    /// Who waits for a lock, in the order of the line, at every node.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = redislock_client::Locker::connect(&url)?;
    /// assert_eq!(locker.waiters("k").await, [(url.trim_end_matches('/').to_owned(), Ok(vec![]))]);
    /// # Ok(()) });
    /// ```
    pub async fn waiters(&self, key: impl AsRef<[u8]>) -> Vec<(String, Result<Vec<WaiterInfo>, Vote>)> {
        let command = cmd("LOCK.WAITERS").arg(key.as_ref()).take();
        self.each(self.servers_of(key), &command, |reply| match reply {
            Value::Array(waiters) => waiters.iter().map(waiter_info).collect(),
            Value::Nil => Some(Vec::new()),
            _ => None,
        })
        .await
    }

    /// The keys of all locks that a node keeps, by a glob-style pattern, at every node. Walks the whole key space in
    /// small steps, that of a cluster shard by shard.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = redislock_client::Locker::connect(&url)?;
    /// let guard = locker.lock("orders:1").acquire().await?;
    /// let (_, keys) = locker.list("orders:*").await.remove(0);
    /// assert_eq!(keys, Ok(vec![b"orders:1".to_vec()]));
    /// # guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub async fn list(&self, pattern: &str) -> Vec<(String, Result<Vec<Vec<u8>>, Vote>)> {
        let mut answers = Vec::new();
        for (node, servers) in self.servers().await {
            answers.push((node, keys(servers, pattern).await));
        }
        answers
    }

    /// Takes a lock away from its holders, as an operator: from all of them, from one owner, or from one grant of it.
    /// Answers how many lost it at every node. Give the fence that you saw, so that nobody else is hit meanwhile.
    ///
    /// # Errors
    /// [`Error::Configuration`] for a fence without an owner.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = redislock_client::Locker::connect(&url)?;
    /// let guard = locker.lock("k").acquire().await?;
    /// let revoked = locker.break_lock("k", Some(&guard.owner()), Some(guard.fence())).await?;
    /// assert_eq!(revoked[0].1, Ok(1));
    /// assert!(guard.renew().await.is_err());
    /// # Ok(()) });
    /// ```
    pub async fn break_lock(
        &self,
        key: impl AsRef<[u8]>,
        owner: Option<&Owner>,
        fence: Option<u64>,
    ) -> Result<Vec<(String, Result<u64, Vote>)>, Error> {
        if owner.is_none() && fence.is_some() {
            return Err(Error::Configuration("a grant is named by its owner and its fence".into()));
        }
        let command = cmd("LOCK.BREAK").arg(key.as_ref()).arg(owner.map(Owner::as_bytes)).arg(fence).take();
        Ok(self.each(self.servers_of(key), &command, number).await)
    }

    async fn each<T>(
        &self,
        servers: Vec<Server>,
        command: &Cmd,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Vec<(String, Result<T, Vote>)> {
        let answers = join_all(servers.iter().map(|server| server.query(command.clone(), &read))).await;
        self.nodes().map(str::to_owned).zip(answers).collect()
    }
}

async fn keys(servers: Result<Vec<Server>, Vote>, pattern: &str) -> Result<Vec<Vec<u8>>, Vote> {
    let mut keys = Vec::new();
    for server in servers? {
        let mut cursor = b"0".to_vec();
        loop {
            let scan = ["MATCH", pattern, "COUNT", "1000", "TYPE", "redislock"];
            let scan = cmd("SCAN").arg(&cursor).arg(&scan).take();
            let read = |reply: &Value| redis::from_redis_value_ref(reply).ok();
            let (next, found): (Vec<u8>, Vec<Vec<u8>>) = server.query(scan, read).await?;
            keys.extend(found);
            if next == b"0" {
                break;
            }
            cursor = next;
        }
    }
    keys.sort();
    keys.dedup();
    Ok(keys)
}

/// A field of a map, which is flat in RESP2.
fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    map.as_map_iter()?.find(|(key, _)| text(key).as_deref() == Some(name)).map(|(_, value)| value)
}

fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Int(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn millis(value: &Value) -> Option<Duration> {
    number(value).map(Duration::from_millis)
}

fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::BulkString(bytes) => Some(bytes.clone()),
        Value::SimpleString(text) => Some(text.clone().into_bytes()),
        _ => None,
    }
}

fn text(value: &Value) -> Option<String> {
    bytes(value).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

fn client(map: &Value) -> Option<u64> {
    field(map, "client").and_then(number).filter(|id| *id != 0)
}

/// For replies that [`Server::ask`] gives.
macro_rules! read_from_replies {
    ($type:ty, $read:path) => {
        impl FromRedisValue for $type {
            fn from_redis_value_ref(reply: &Value) -> Result<Self, ParsingError> {
                $read(reply).ok_or_else(|| format!("an answer of unknown shape: {reply:?}").into())
            }

            fn from_redis_value(reply: Value) -> Result<Self, ParsingError> {
                Self::from_redis_value_ref(&reply)
            }
        }
    };
}

read_from_replies!(LockInfo, lock_info);
read_from_replies!(HolderInfo, holder_info);
read_from_replies!(WaiterInfo, waiter_info);

fn lock_info(map: &Value) -> Option<LockInfo> {
    let Value::Array(holders) = field(map, "holders")? else { return None };
    Some(LockInfo {
        mode: text(field(map, "mode")?)?,
        limit: field(map, "limit").and_then(number),
        waiters: number(field(map, "waiters")?)?,
        holders: holders.iter().map(holder_info).collect::<Option<_>>()?,
    })
}

fn holder_info(map: &Value) -> Option<HolderInfo> {
    let count = |name| field(map, name).and_then(number).unwrap_or_default();
    Some(HolderInfo {
        owner: field(map, "owner").and_then(bytes).unwrap_or_default(),
        holds: count("holds"),
        fence: count("fence"),
        ttl: millis(field(map, "ttl")?)?,
        held: Duration::from_millis(count("held")),
        session: count("session") == 1,
        client: client(map),
    })
}

fn waiter_info(map: &Value) -> Option<WaiterInfo> {
    Some(WaiterInfo {
        owner: bytes(field(map, "owner")?)?,
        mode: text(field(map, "mode")?)?,
        waited: millis(field(map, "waited")?)?,
        timeout: millis(field(map, "timeout")?),
        client: client(map),
    })
}
