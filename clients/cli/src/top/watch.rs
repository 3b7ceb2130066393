//! Asks the servers, again and again, and remembers what the next look needs.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::stats::{RATES, Stats};
use super::view::{Held, Name, Node, OpenLock, Seen};
use crate::ask::{self, Answer, Queue, Walk, read};
use crate::client::redis::{Value, cmd};
use crate::client::{Client, LockInfo, Server, Vote};
use crate::lock;
use crate::words::text;

/// The longest queues, the longest holders and the waiters of one lock: more than any terminal shows.
const MOST: usize = 100;

/// A server has no more entries in its log, unless it was told to keep more.
const ENTRIES: usize = 1000;

/// Over which time the durations are those that are shown.
const PERIOD: Duration = Duration::from_secs(60);

pub(crate) struct Watch<'a> {
    client: &'a Client,
    /// Whether durations are those of the last minute, and not of all the time since the module was loaded.
    is_recent: bool,
    /// By the name of each server.
    past: HashMap<String, Past>,
}

/// What is known of a server from earlier looks.
#[derive(Default)]
struct Past {
    stats: VecDeque<(Instant, Stats)>,
    walk: Walk,
    /// How many locks this walk has found.
    found: usize,
    /// Whether a walk has come to its end.
    is_complete: bool,
    /// The keys of the longest holders.
    longest: Vec<Vec<u8>>,
}

impl<'a> Watch<'a> {
    pub(crate) fn new(client: &'a Client, is_recent: bool) -> Self {
        Self { client, is_recent, past: HashMap::new() }
    }

    /// Looks at all servers. One that does not answer costs the node timeout once. For so long it goes on through the
    /// keys, where it has not seen all.
    pub(crate) async fn look(&mut self, stride: Duration) -> Vec<Node> {
        let mut servers = Vec::new();
        for (node, found) in self.client.servers().await {
            match found {
                Ok(found) => {
                    servers.extend(found.into_iter().map(|server| (server.name().to_owned(), Ok(server))))
                }
                Err(why) => servers.push((node, Err(why))),
            }
        }
        let looks = servers.into_iter().map(|(name, server)| {
            let mut past = self.past.remove(&name).unwrap_or_default();
            let is_recent = self.is_recent;
            async move {
                let seen = async { past.look(&server?, is_recent, stride).await }.await;
                (name, past, seen.map_err(|why: Vote| why.to_string()))
            }
        });
        let mut nodes = Vec::new();
        for (name, past, seen) in join_all(looks).await {
            self.past.insert(name.clone(), past);
            nodes.push(Node { name, seen });
        }
        nodes
    }
}

impl Past {
    async fn look(&mut self, server: &Server, is_recent: bool, stride: Duration) -> Result<Seen, Vote> {
        let questions = [
            cmd("INFO").arg("lock").take(),
            ask::busy(MOST),
            cmd("LOCK.LOG").arg("COUNT").arg(ENTRIES).take(),
        ];
        let replies = server.ask(&questions).await?;
        let [stats, queues, log] = &replies[..] else { return Err(Vote::Rejected("too few answers".into())) };
        let stats: Answer<Stats> = read::<String>(stats).map(|info| Stats::parse(&info));
        if stats.as_ref().is_ok_and(Stats::is_empty) {
            return Err(Vote::Rejected("the module redislock is not loaded".into()));
        }
        let queues: Answer<Vec<Queue>> = read(queues);
        let holders = self.holders(server, stride).await?;
        let connections = holders.iter().flatten().filter_map(|held| held.holder.client);
        let peers = ask::peers(server, connections).await?;
        let now = Instant::now();
        let (rates, oldest) = stats.as_ref().map(|stats| self.compare(stats, now)).unwrap_or_default();
        let oldest = oldest.filter(|_| is_recent);
        let took = |name| {
            let all = stats.as_ref().map(|stats| stats.histogram(name)).unwrap_or_default();
            oldest.as_ref().map_or_else(|| all.clone(), |(_, oldest)| all.since(&oldest.histogram(name)))
        };
        Ok(Seen {
            waits: took("lock_waits"),
            holds: took("lock_holds"),
            period: oldest.as_ref().map(|(at, _)| now - *at),
            stats,
            rates,
            queues,
            holders,
            found: (!self.is_complete).then_some(self.found),
            log: read(log),
            peers,
        })
    }

    /// The rates since the last look, and the oldest one within the period.
    fn compare(
        &mut self,
        stats: &Stats,
        now: Instant,
    ) -> ([Option<f64>; RATES.len()], Option<(Instant, Stats)>) {
        while self.stats.front().is_some_and(|(at, _)| now - *at > PERIOD) {
            self.stats.pop_front();
        }
        let last = self.stats.back();
        let rates = last.map(|(at, last)| stats.rates_since(last, now - *at)).unwrap_or_default();
        let oldest = self.stats.front().cloned();
        self.stats.push_back((now, stats.clone()));
        (rates, oldest)
    }

    /// Asks again about the longest holders that are known, and goes on through the keys for others.
    async fn holders(&mut self, server: &Server, stride: Duration) -> Result<Answer<Vec<Held>>, Vote> {
        let began = Instant::now();
        let mut longest = match holders_of(server, &std::mem::take(&mut self.longest)).await? {
            Ok(longest) => longest,
            Err(why) => return Ok(Err(why)),
        };
        loop {
            self.found = if self.walk.is_at_start() { 0 } else { self.found };
            let mut keys = match self.walk.step(server, "*").await? {
                Ok(keys) => keys,
                Err(why) => return Ok(Err(why)),
            };
            self.found += keys.len();
            keys.sort();
            keys.dedup();
            keys.retain(|key| longest.iter().all(|held| held.key != *key));
            match holders_of(server, &keys).await? {
                Ok(found) => longest.extend(found),
                Err(why) => return Ok(Err(why)),
            }
            longest.sort_by_key(|held| Reverse(held.holder.held));
            longest.truncate(MOST);
            self.is_complete |= self.walk.is_at_start();
            if self.walk.is_at_start() || began.elapsed() > stride {
                break;
            }
        }
        self.longest = longest.iter().map(|held| held.key.clone()).collect();
        self.longest.sort();
        self.longest.dedup();
        Ok(Ok(longest))
    }
}

/// All holders of these keys.
async fn holders_of(server: &Server, keys: &[Vec<u8>]) -> Result<Answer<Vec<Held>>, Vote> {
    if keys.is_empty() {
        return Ok(Ok(Vec::new()));
    }
    let questions: Vec<_> = keys.iter().map(|key| ask::info(key)).collect();
    let replies = server.ask(&questions).await?;
    let db = server.db().unwrap_or_default();
    let holders = keys.iter().zip(&replies).map(|(key, reply)| {
        let lock: Option<LockInfo> = read(reply)?;
        let holders = lock.into_iter().flat_map(|lock| lock.holders);
        Ok(holders.map(|holder| Held { db, key: key.clone(), holder }).collect::<Vec<_>>())
    });
    let holders: Answer<Vec<_>> = holders.collect();
    Ok(holders.map(|holders| holders.into_iter().flatten().collect()))
}

/// Asks every node about one lock.
pub(crate) async fn look_at(client: &Client, name: &Name) -> OpenLock {
    OpenLock { name: name.clone(), nodes: lock::ask_nodes(client, &name.key, Some(name.db), MOST).await }
}

/// A grant that is to be taken away, with its fence at each node that has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) name: Name,
    pub(crate) owner: Vec<u8>,
    /// By the number of the node.
    pub(crate) fences: Vec<(usize, u64)>,
}

/// Takes a grant away from its holder, at every node that has it. Says what came of it.
pub(crate) async fn revoke(client: &Client, grant: &Grant) -> String {
    let servers = client.servers_of(&grant.name.key);
    let mut revoked = 0;
    for (node, fence) in &grant.fences {
        let server = &servers[*node];
        let command = cmd("LOCK.BREAK").arg(&grant.name.key).arg(&grant.owner).arg(*fence).take();
        let answer = match ask::in_db(server, Some(grant.name.db), vec![command]).await {
            Ok(replies) => read::<u64>(replies.first().unwrap_or(&Value::Nil)),
            Err(why) => Err(why.to_string()),
        };
        match answer {
            Ok(count) => revoked += count,
            Err(why) => return format!("not taken away at {}: {why}", server.name()),
        }
    }
    let owner = text(&grant.owner);
    match revoked {
        0 => format!("{owner} did not hold it any more"),
        _ => format!("taken away from {owner}"),
    }
}
