//! Servers one by one, for questions that are about a server and not about a lock.

use std::fmt;

use futures_util::future::join_all;
use redis::{Cmd, FromRedisValue, Value, cmd};
use redislock_engine::{Vote, refusal};

use crate::address::host_and_port;
use crate::driver::Driver;
use crate::locker::Locker;
use crate::router::slots::{slot_of, slot_ranges};

/// A handle for sending commands to one server: a standalone node, or the primary of one shard of a cluster.
#[derive(Clone)]
pub struct Server {
    name: String,
    driver: Driver,
    node: usize,
    /// One of its slots, in a cluster.
    slot: Option<u16>,
    /// Whether its commands wait for it in an outage.
    pub(crate) is_patient: bool,
}

impl Server {
    /// Returns the server's address, without a login.
    ///
    /// ```
    /// let locker = redislock_client::Locker::connect("redis://user:secret@a")?;
    /// assert_eq!(locker.servers_of("k")[0].name(), "redis://a:6379");
    /// # Ok::<(), redislock_client::Error>(())
    /// ```
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of the database, or `None` if the node was added as a `SentinelClient`, which does not reveal
    /// it.
    ///
    /// ```
    /// let locker = redislock_client::Locker::connect("redis://a/3")?;
    /// assert_eq!(locker.servers_of("k")[0].db(), Some(3));
    /// # Ok::<(), redislock_client::Error>(())
    /// ```
    pub fn db(&self) -> Option<i64> {
        self.driver.addresses[self.node].db
    }

    /// Sends commands as one pipeline, and returns a reply for each. Error replies are returned as values. It waits for
    /// at most the node timeout.
    ///
    /// The commands share the connection that renews locks, so they must neither block nor change the connection's
    /// state.
    ///
    /// # Errors
    /// [`Vote::Unreachable`] if the server does not answer, and [`Vote::Rejected`] if it refuses the login.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// use redislock_client::{HolderInfo, LockInfo, Locker, redis};
    ///
    /// let locker = Locker::connect(&url)?;
    /// let guard = locker.lock("k").acquire().await?;
    /// let server = &locker.servers_of("k")[0];
    /// let replies = server.ask(&[redis::cmd("LOCK.INFO").arg("k").take()]).await.expect("it answers");
    /// let seen: LockInfo = redis::from_redis_value_ref(&replies[0])?;
    /// assert_eq!(seen.holders[0].fence, guard.fence());
    /// # guard.release().await?;
    /// # Ok(()) });
    /// ```
    pub async fn ask(&self, commands: &[Cmd]) -> Result<Vec<Value>, Vote> {
        self.driver.for_this_process().send(self.node, self.slot, commands.to_vec(), self.is_patient).await
    }

    /// Sends one command, and reads its reply.
    pub(crate) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Vote> {
        match self.ask(std::slice::from_ref(command)).await?.remove(0) {
            Value::ServerError(error) => Err(refusal(&error)),
            reply => T::from_redis_value(reply).map_err(|error| Vote::Rejected(error.to_string())),
        }
    }

    /// The primaries of a cluster; any other node is its own only server.
    async fn shards(self) -> Result<Vec<Self>, Vote> {
        if self.slot.is_none() {
            return Ok(vec![self]);
        }
        let any = Self { slot: None, ..self };
        let table: Value = any.query(cmd("CLUSTER").arg("SLOTS")).await?;

        let mut shards: Vec<Self> = Vec::new();
        for range in slot_ranges(&table) {
            let name = host_and_port(&range.primary.host, range.primary.port);
            if shards.iter().all(|known| known.name != name) {
                shards.push(Self { name, slot: Some(range.first), ..any.clone() });
            }
        }

        // Callers would take a cluster without servers for one without locks.
        if shards.is_empty() {
            return Err(Vote::Unreachable("the server knows no slots".into()));
        }
        Ok(shards)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// For programs that watch the servers, and not only their locks.
impl Locker {
    /// Returns the servers of each node. A cluster has one for the current primary of each shard, and any other node
    /// has one.
    ///
    /// ```
    /// # mod doc { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs")); } doc::with_server(|url| async move {
    /// use redislock_client::redis::{cmd, from_redis_value_ref};
    ///
    /// let locker = redislock_client::Locker::connect(&url)?;
    /// for (node, servers) in locker.servers().await {
    ///     for server in servers.expect("only a cluster is asked for them") {
    ///         let replies = server.ask(&[cmd("DBSIZE")]).await.expect("it answers");
    ///         assert_eq!(from_redis_value_ref::<u64>(&replies[0])?, 0, "{node}");
    ///     }
    /// }
    /// # Ok(()) });
    /// ```
    pub async fn servers(&self) -> Vec<(String, Result<Vec<Server>, Vote>)> {
        let servers = join_all(self.servers_of("").into_iter().map(Server::shards)).await;
        self.nodes().map(str::to_owned).zip(servers).collect()
    }

    /// Returns the server that is responsible for `key` at each node. In a cluster, that is the primary of the key's
    /// slot.
    ///
    /// ```
    /// let locker = redislock_client::Locker::connect("redis://a redis-cluster://b:7000,c:7000")?;
    /// assert_eq!(locker.servers_of("k").len(), 2);
    /// # Ok::<(), redislock_client::Error>(())
    /// ```
    pub fn servers_of(&self, key: impl AsRef<[u8]>) -> Vec<Server> {
        let server = |(node, name): (usize, &str)| {
            let slot = self.driver.addresses[node].is_cluster().then(|| slot_of(key.as_ref()));
            Server { name: name.to_owned(), driver: self.driver.clone(), node, slot, is_patient: false }
        };
        self.nodes().enumerate().map(server).collect()
    }
}
