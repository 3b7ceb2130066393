//! Locks of people who send the commands themselves; and commands that no lock can be faster than.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::StreamExt;
use redis::aio::{MultiplexedConnection, PubSub};
use redis::{Client, Cmd, FromRedisValue, Script, Value};
use tokio::time::timeout;

use crate::timer::sleep_exactly;

pub(crate) const KEY: &str = "contested";

/// What those who use BLPOP pass on to each other lies here.
const LIST: &str = "passed on";

/// For how many microseconds one who asks again and again pauses.
const PAUSES: Range<u64> = 25_000..75_000;

/// The client libraries put the host, the process and the program before the random part of an owner. All ways
/// get such an owner, so that they send as many bytes.
const OWNER_PREFIX: &str = "web-7d9f8c6b5-x2k4p/1/app/";

// Each script is hashed only once, as a library would do it.
static COMPARE_AND_DELETE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    )
});
/// A hash of the owner and its holds, as in Redisson. Answers nil when the lock was taken, or how long it may last.
static TAKE_HASH: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('EXISTS', KEYS[1]) == 1 and redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then \
         return redis.call('PTTL', KEYS[1]) end \
         redis.call('HINCRBY', KEYS[1], ARGV[1], 1) redis.call('PEXPIRE', KEYS[1], ARGV[2]) return false",
    )
});
/// The last hold deletes the hash, and tells all who wait.
static GIVE_HASH: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return false end \
         if redis.call('HINCRBY', KEYS[1], ARGV[1], -1) > 0 then return 0 end \
         redis.call('DEL', KEYS[1]) redis.call('PUBLISH', KEYS[1], 'free') return 1",
    )
});

/// The way in which locks are taken, by its name in benches/peers/tables.py.
pub(crate) struct Commands {
    name: String,
    client: Client,
    /// For commands that do not wait.
    shared: MultiplexedConnection,
    lease: Duration,
}

impl Commands {
    pub(crate) async fn new(name: &str, url: &str, lease: Duration) -> Self {
        let client = Client::open(url).expect("a URL");
        let mut shared = connect(&client).await;
        if name == "BLPOP" {
            ask::<Value>(&mut shared, &["RPUSH", LIST, "free"]).await;
        }
        Self { name: name.to_owned(), client, shared, lease }
    }

    pub(crate) async fn owner(&self) -> Owner {
        let waits = matches!(self.name.as_str(), "LOCK" | "BLPOP");
        let own = if waits { connect(&self.client).await } else { self.shared.clone() };
        let news = match self.name.as_str() {
            "publish" => Some(self.client.get_async_pubsub().await.expect("a connection")),
            _ => None,
        };

        Owner {
            way: self.name.clone(),
            own,
            shared: self.shared.clone(),
            news,
            name: format!("{OWNER_PREFIX}{:032x}", rand::random::<u128>()),
            lease: self.lease.as_millis().to_string(),
        }
    }
}

/// One who wants the lock.
pub(crate) struct Owner {
    way: String,
    own: MultiplexedConnection,
    shared: MultiplexedConnection,
    news: Option<PubSub>,
    name: String,
    lease: String,
}

impl Owner {
    pub(crate) async fn acquire(&mut self) {
        let words: &[&str] = match self.way.as_str() {
            "PING" => &["PING"],
            "BLPOP" => &["BLPOP", LIST, "0"],
            "LOCK" => &["LOCK.REENTER", KEY, &self.name, &self.lease, "WAIT", "0", "HOLD", "1"],
            "publish" => return self.take_hash().await,
            _ => return self.set().await,
        };
        ask::<Value>(&mut self.own, words).await;
    }

    pub(crate) async fn release(&mut self) {
        let words: &[&str] = match self.way.as_str() {
            "PING" => &["PING"],
            "BLPOP" => &["RPUSH", LIST, "free"],
            "LOCK" => &["LOCK.RELEASE", KEY, &self.name, "ALL"],
            "SET DELEX" => &["DELEX", KEY, "IFEQ", &self.name],
            "publish" => return run(&mut self.shared, &GIVE_HASH, &[&self.name]).await,
            _ => return run(&mut self.shared, &COMPARE_AND_DELETE, &[&self.name]).await,
        };
        ask::<Value>(&mut self.shared, words).await;
    }

    async fn set(&mut self) {
        let words = ["SET", KEY, &self.name, "NX", "PX", &self.lease];
        while ask::<Option<String>>(&mut self.shared, &words).await.is_none() {
            sleep_exactly(Duration::from_micros(rand::random_range(PAUSES))).await;
        }
    }

    async fn take_hash(&mut self) {
        let news = self.news.as_mut().expect("a connection for news");
        let mut listens = false;
        while let Some(left) =
            run::<Option<u64>>(&mut self.shared, &TAKE_HASH, &[&self.name, &self.lease]).await
        {
            if listens {
                // Either it is released, or its time is up.
                let _ = timeout(Duration::from_millis(left), news.on_message().next()).await;
            } else {
                // It may have been released before this was heard: so it asks once more.
                news.subscribe(KEY).await.expect("an answer");
                listens = true;
            }
        }
        if listens {
            news.unsubscribe(KEY).await.expect("an answer");
        }
    }
}

async fn connect(client: &Client) -> MultiplexedConnection {
    let settings = redis::AsyncConnectionConfig::new().set_response_timeout(None);
    client.get_multiplexed_async_connection_with_config(&settings).await.expect("a connection")
}

async fn ask<T: FromRedisValue>(connection: &mut MultiplexedConnection, words: &[&str]) -> T {
    let mut command = Cmd::new();
    command.arg(words).query_async(connection).await.expect("an answer")
}

async fn run<T: FromRedisValue>(
    connection: &mut MultiplexedConnection,
    script: &Script,
    words: &[&str],
) -> T {
    script.key(KEY).arg(words).invoke_async(connection).await.expect("an answer")
}
