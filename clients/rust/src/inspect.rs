//! Inspecting locks, and breaking them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use redis::{Cmd, FromRedisValue, ParsingError, Value, cmd};
use redislock_engine::{Error, Vote, Votes};

use crate::locker::Locker;
use crate::owner::{Owner, Parts};
use crate::server::Server;

/// A wait with more time left has no limit. Some clients ask for a century, or for the highest number, to express that.
const LONGEST_LIMITED_WAIT: Duration = Duration::from_hours(10 * 365 * 24);

/// The state of one lock at one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockInfo {
    /// `exclusive`, `shared`, `foreign` for another library's lock, or `free` if there are only waiters.
    pub mode: String,
    /// The smallest limit of the holders, if the lock is a semaphore.
    pub limit: Option<u64>,
    /// The number of waiting requests.
    pub waiters: u64,
    /// The holders, in no particular order.
    pub holders: Vec<HolderInfo>,
}

/// One holder of a lock. For another library's lock (see the module's setting `foreign-locks`), only `ttl` is known.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HolderInfo {
    /// The holder's owner, as the server stores it.
    pub owner: Vec<u8>,
    /// The [label](crate::LockRequest::label) in its owner; empty if there is none.
    pub label: String,
    /// The host in its owner, if a client has generated the owner.
    pub host: Option<String>,
    /// The process id in its owner, if a client has generated the owner.
    pub process: Option<u32>,
    /// The hold count: 1, plus the number of nested holds.
    pub holds: u64,
    /// The fencing token of its grant.
    pub fence: u64,
    /// The remaining time of the lease.
    pub ttl: Duration,
    /// The time since the grant.
    pub held: Duration,
    /// Whether the lease is bound to a connection.
    pub session: bool,
    /// The connection's id in CLIENT LIST: the lease's session, or else the connection of the holder's latest request.
    /// `None` if that connection has closed, or is not known.
    pub client: Option<u64>,
    /// Its [permits](crate::LockRequest::permits) of a semaphore; otherwise 1.
    pub permits: u64,
}

/// One request that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaiterInfo {
    /// The waiter's owner, as the server stores it.
    pub owner: Vec<u8>,
    /// The [label](crate::LockRequest::label) in its owner; empty if there is none.
    pub label: String,
    /// The host in its owner, if a client has generated the owner.
    pub host: Option<String>,
    /// The process id in its owner, if a client has generated the owner.
    pub process: Option<u32>,
    /// `exclusive` or `shared`.
    pub mode: String,
    /// The time since the request began to wait.
    pub waited: Duration,
    /// The remaining time of the wait, or `None` if it has no limit. More than ten years count as no limit.
    pub timeout: Option<Duration>,
    /// The id of its connection, for CLIENT LIST; `None` when it is not known.
    pub client: Option<u64>,
    /// Its [permits](crate::LockRequest::permits) of a semaphore; otherwise 1.
    pub permits: u64,
}

impl Locker {
    /// Returns the holders of a lock, the oldest first. The list is empty if the lock is free.
    ///
    /// Over several nodes, it lists each owner that may have a majority, counting the nodes that did not answer in its
    /// favour. [`info`](Self::info) shows each node separately.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if too few nodes answer, and [`Error::Rejected`] if they reject the query.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = doc::patient(&url).build()?;
    /// let guard = locker.lock("lock:leader").label("10.0.0.7:8080").acquire().await?;
    ///
    /// let holders = locker.holders("lock:leader").await?;
    /// assert_eq!(holders[0].label, "10.0.0.7:8080");
    /// assert_eq!(holders[0].process, Some(std::process::id()));
    /// # guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub async fn holders(&self, key: impl AsRef<[u8]>) -> Result<Vec<HolderInfo>, Error> {
        let mut failures = Votes::new(self.nodes().map(str::to_owned).collect());
        let mut by_owner: BTreeMap<Vec<u8>, Vec<HolderInfo>> = BTreeMap::new();

        for (node, (_, answer)) in self.info(key).await.into_iter().enumerate() {
            match answer {
                Ok(lock) => {
                    for holder in lock.into_iter().flat_map(|lock| lock.holders) {
                        by_owner.entry(holder.owner.clone()).or_default().push(holder);
                    }
                }
                Err(why) => failures.set(node, why),
            }
        }

        if failures.are_blocked_by(|vote| matches!(vote, Vote::Rejected(_))) {
            return Err(Error::Rejected { votes: failures });
        } else if failures.are_blocked_by(|_| true) {
            return Err(Error::NoQuorum { votes: failures });
        }

        let needed = failures.quorum() - failures.count(|_| true);
        let mut holders: Vec<HolderInfo> = by_owner
            .into_values()
            .filter(|records| records.len() >= needed)
            .filter_map(|mut records| {
                // The fence of the lock is the highest that a majority has on record.
                records.sort_by_key(|record| record.fence);
                records.into_iter().nth_back(needed - 1)
            })
            .collect();

        holders.sort_by_key(|holder| Reverse(holder.held));
        Ok(holders)
    }
}

/// These methods return one result for each node, because a node may have missed a grant or a release. Each result
/// comes with the node's address. If the node did not answer, a [`Vote`] gives the reason.
impl Locker {
    /// Returns the holders of a lock and the number of waiters at each node, or `None` where there are neither.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = doc::patient(&url).build()?;
    /// let guard = locker.lock("k").acquire().await?;
    /// let (_, seen) = locker.info("k").await.remove(0);
    /// let seen = seen.expect("it answers").expect("it is held");
    /// assert_eq!(seen.holders[0].owner, guard.owner().as_bytes());
    /// assert_eq!(seen.holders[0].fence, guard.fence());
    /// # guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub async fn info(&self, key: impl AsRef<[u8]>) -> Vec<(String, Result<Option<LockInfo>, Vote>)> {
        let key = key.as_ref();
        let command = cmd("LOCK.INFO").arg(key).take();
        self.until_a_majority_answers(|| ask_each(self.servers_of(key), &command)).await
    }

    /// Returns the waiters for a lock at each node, in the order of the queue.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = doc::patient(&url).build()?;
    /// assert_eq!(locker.waiters("k").await, [(url.trim_end_matches('/').to_owned(), Ok(vec![]))]);
    /// # Ok(()) });
    /// ```
    pub async fn waiters(&self, key: impl AsRef<[u8]>) -> Vec<(String, Result<Vec<WaiterInfo>, Vote>)> {
        let key = key.as_ref();
        let command = cmd("LOCK.WAITERS").arg(key).take();
        self.until_a_majority_answers(|| ask_each(self.servers_of(key), &command)).await
    }

    /// Returns the keys of the locks that match a glob-style pattern, at each node.
    ///
    /// It uses `SCAN`, so its time grows with the number of all keys. In a cluster it scans every shard.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = doc::patient(&url).build()?;
    /// let guard = locker.lock("lock:order:1").acquire().await?;
    /// let (_, keys) = locker.list("lock:order:*").await.remove(0);
    /// assert_eq!(keys, Ok(vec![b"lock:order:1".to_vec()]));
    /// # guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub async fn list(&self, pattern: &str) -> Vec<(String, Result<Vec<Vec<u8>>, Vote>)> {
        let attempt = || async {
            let mut answers = Vec::new();
            for (node, servers) in self.servers().await {
                answers.push((node, keys(servers, pattern).await));
            }
            answers
        };
        self.until_a_majority_answers(attempt).await
    }

    /// Ends leases by force, and returns how many ended at each node. A holder notices that at its next renewal.
    ///
    /// Without `owner`, it ends all leases of the key. With `owner`, it ends only that owner's. Also pass the `fence`
    /// that you saw, so that a newer grant is left alone. Independent nodes can have different tokens for one grant. So if
    /// any node has this owner with this token, the owner's lease ends at every node.
    ///
    /// # Errors
    /// [`Error::Configuration`] if you pass a fence without an owner.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// # let locker = doc::patient(&url).build()?;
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
            return Err(Error::Configuration("break_lock needs an owner if you pass a fence".into()));
        }

        let key = key.as_ref();
        let owner = owner.map(Owner::as_bytes);
        let mut servers = self.servers_of(key);

        // A second LOCK.BREAK could hit the next holder, so it is sent once. Only a single node is waited for.
        if let [server] = &mut servers[..] {
            server.is_patient = true;
        } else if let (Some(owner), Some(fence)) = (owner, fence) {
            return Ok(break_grant(servers, key, owner, fence).await);
        }

        Ok(ask_each(servers, &lock_break(key, owner, fence)).await)
    }

    /// Repeats a query while so many nodes are out of reach that the others are no majority.
    async fn until_a_majority_answers<T, F>(&self, query: impl Fn() -> F) -> F::Output
    where
        F: Future<Output = Vec<(String, Result<T, Vote>)>>,
    {
        let is_outage = |answers: &F::Output| {
            let unreachable =
                answers.iter().filter(|(_, answer)| matches!(answer, Err(Vote::Unreachable(_))));
            2 * unreachable.count() >= answers.len()
        };
        self.driver.for_this_process().retrying(query, is_outage).await
    }
}

fn lock_break(key: &[u8], owner: Option<&[u8]>, fence: Option<u64>) -> Cmd {
    cmd("LOCK.BREAK").arg(key).arg(owner).arg(fence).take()
}

/// Ends an owner's lease at all these independent servers, if one of them has it with this token.
async fn break_grant(
    servers: Vec<Server>,
    key: &[u8],
    owner: &[u8],
    fence: u64,
) -> Vec<(String, Result<u64, Vote>)> {
    let read_info = cmd("LOCK.INFO").arg(key).take();
    let break_this_token = lock_break(key, Some(owner), Some(fence));

    let (infos, counts) =
        join(ask_each(servers.clone(), &read_info), ask_each(servers.clone(), &break_this_token)).await;

    if !counts.iter().any(|(_, count)| matches!(count, Ok(1..))) {
        return counts;
    }

    let mut requests = Vec::new();

    for (server, ((_, info), (node, count))) in servers.iter().zip(infos.into_iter().zip(counts)) {
        requests.push(async move {
            match count {
                Ok(0) => (node, break_lease_in(info, server, key, owner).await),
                count => (node, count),
            }
        });
    }

    join_all(requests).await
}

/// Ends the lease that `info` has shown. Naming its token spares a grant that the owner has got since.
async fn break_lease_in(
    info: Result<Option<LockInfo>, Vote>,
    server: &Server,
    key: &[u8],
    owner: &[u8],
) -> Result<u64, Vote> {
    let fence = match info {
        Ok(lock) => match lock.into_iter().flat_map(|lock| lock.holders).find(|holder| holder.owner == owner)
        {
            Some(lease) => Some(lease.fence),
            None => return Ok(0),
        },
        // The user may lack the permission for LOCK.INFO.
        Err(_) => None,
    };

    server.query(&lock_break(key, Some(owner), fence)).await
}

async fn ask_each<T: FromRedisValue>(servers: Vec<Server>, command: &Cmd) -> Vec<(String, Result<T, Vote>)> {
    join_all(
        servers
            .into_iter()
            .map(|server| async move { (server.name().to_owned(), server.query(command).await) }),
    )
    .await
}

async fn keys(servers: Result<Vec<Server>, Vote>, pattern: &str) -> Result<Vec<Vec<u8>>, Vote> {
    let mut keys = Vec::new();
    for server in servers? {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let filter = ["MATCH", pattern, "COUNT", "1000", "TYPE", "redislock"];
            let (next, found): (u64, Vec<Vec<u8>>) = server.query(cmd("SCAN").arg(from).arg(&filter)).await?;
            keys.extend(found);
            cursor = (next != 0).then_some(next);
        }
    }
    keys.sort();
    keys.dedup();
    Ok(keys)
}

/// A field of a map, which is flat in RESP2.
fn field<T: FromRedisValue>(map: &Value, name: &str) -> Result<T, ParsingError> {
    let is_named = |key| String::from_redis_value_ref(key).is_ok_and(|key| key == name);
    let found = map.as_map_iter().and_then(|mut fields| fields.find(|(key, _)| is_named(key)));
    T::from_redis_value_ref(found.ok_or_else(|| format!("an answer without {name}"))?.1)
}

impl FromRedisValue for LockInfo {
    fn from_redis_value(map: Value) -> Result<Self, ParsingError> {
        Ok(Self {
            mode: field(&map, "mode")?,
            limit: field(&map, "limit").ok(),
            waiters: field(&map, "waiters")?,
            holders: field(&map, "holders")?,
        })
    }
}

impl FromRedisValue for HolderInfo {
    fn from_redis_value(map: Value) -> Result<Self, ParsingError> {
        let owner: Vec<u8> = field(&map, "owner").unwrap_or_default();
        let parts = Parts::of(&owner);

        Ok(Self {
            label: parts.label.to_owned(),
            host: parts.host.map(str::to_owned),
            process: parts.process,
            owner,
            holds: field(&map, "holds").unwrap_or(0),
            fence: field(&map, "fence").unwrap_or(0),
            ttl: Duration::from_millis(field(&map, "ttl")?),
            held: Duration::from_millis(field(&map, "held").unwrap_or(0)),
            session: field(&map, "session").unwrap_or(false),
            client: field(&map, "client").ok().filter(|id| *id != 0),
            permits: field(&map, "permits").unwrap_or(1),
        })
    }
}

impl FromRedisValue for WaiterInfo {
    fn from_redis_value(map: Value) -> Result<Self, ParsingError> {
        let owner: Vec<u8> = field(&map, "owner")?;
        let parts = Parts::of(&owner);
        let timeout = u64::try_from(field::<i64>(&map, "timeout")?).ok().map(Duration::from_millis);

        Ok(Self {
            label: parts.label.to_owned(),
            host: parts.host.map(str::to_owned),
            process: parts.process,
            owner,
            mode: field(&map, "mode")?,
            waited: Duration::from_millis(field(&map, "waited")?),
            timeout: timeout.filter(|timeout| *timeout <= LONGEST_LIMITED_WAIT),
            client: field(&map, "client").ok().filter(|id| *id != 0),
            permits: field(&map, "permits").unwrap_or(1),
        })
    }
}
