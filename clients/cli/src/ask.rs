//! Questions to one server, and how its answers are read.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::client::redis::{self, Cmd, FromRedisValue, ParsingError, Value, cmd};
use crate::client::{HolderInfo, Server, Vote};

/// More keys than any server has queues.
pub(crate) const ALL: usize = 1_000_000;

/// What a server answered to one command, or why it refused it, in its own words.
pub(crate) type Answer<T> = Result<T, String>;

/// A refusal says either that the request is wrong, or that the server can't serve it at present.
pub(crate) fn refusal(why: String) -> Vote {
    let is_wrong =
        ["ERR", "NOAUTH", "NOPERM", "WRONGTYPE"].contains(&why.split(' ').next().unwrap_or_default());
    if is_wrong { Vote::Rejected(why) } else { Vote::Unreachable(why) }
}

/// Reads one reply.
pub(crate) fn read<T: FromRedisValue>(reply: &Value) -> Answer<T> {
    match reply {
        Value::ServerError(error) => {
            Err(format!("{} {}", error.code(), error.details().unwrap_or_default()).trim_end().to_owned())
        }
        reply => redis::from_redis_value_ref(reply).map_err(|error| error.to_string()),
    }
}

/// The fields of a map, in their order. Before Redis 7.0 it comes as a flat array.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Fields(pub(crate) Vec<(String, Value)>);

impl Fields {
    /// A field; `None` where it is left out, Null, or of another kind.
    pub(crate) fn get<T: FromRedisValue>(&self, name: &str) -> Option<T> {
        let (_, value) = self.0.iter().find(|(field, _)| field == name)?;
        if matches!(value, Value::Nil) { None } else { redis::from_redis_value_ref(value).ok() }
    }

    pub(crate) fn time(&self, name: &str) -> Option<Duration> {
        self.get(name).map(Duration::from_millis)
    }

    /// A key or an owner: any bytes.
    pub(crate) fn bytes(&self, name: &str) -> Vec<u8> {
        self.get(name).unwrap_or_default()
    }
}

impl FromRedisValue for Fields {
    fn from_redis_value(reply: Value) -> Result<Self, ParsingError> {
        let name = |name: &Value| redis::from_redis_value_ref(name);
        let fields: Result<_, ParsingError> = match reply {
            Value::Map(pairs) => pairs.into_iter().map(|(field, value)| Ok((name(&field)?, value))).collect(),
            Value::Array(items) => {
                items.chunks_exact(2).map(|pair| Ok((name(&pair[0])?, pair[1].clone()))).collect()
            }
            reply => Err(format!("not a map: {reply:?}").into()),
        };
        fields.map(Self)
    }
}

/// A key that somebody waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    pub(crate) key: Vec<u8>,
    pub(crate) db: i64,
    pub(crate) waiters: u64,
    /// How long the first waiter has waited.
    pub(crate) waited: Duration,
    /// No more than ten.
    pub(crate) holders: Vec<HolderInfo>,
}

impl FromRedisValue for Queue {
    fn from_redis_value(reply: Value) -> Result<Self, ParsingError> {
        let fields = Fields::from_redis_value(reply)?;
        let missing = || ParsingError::from("a queue without key, db, waiters, waited or holders");
        Ok(Self {
            key: fields.get("key").ok_or_else(missing)?,
            db: fields.get("db").ok_or_else(missing)?,
            waiters: fields.get("waiters").ok_or_else(missing)?,
            waited: fields.time("waited").ok_or_else(missing)?,
            holders: fields.get("holders").ok_or_else(missing)?,
        })
    }
}

pub(crate) fn busy(count: usize) -> Cmd {
    cmd("LOCK.BUSY").arg("COUNT").arg(count).take()
}

pub(crate) fn info(key: &[u8]) -> Cmd {
    cmd("LOCK.INFO").arg(key).take()
}

pub(crate) fn waiters(key: &[u8], count: usize) -> Cmd {
    cmd("LOCK.WAITERS").arg(key).arg("COUNT").arg(count).take()
}

/// A walk through the keys of all locks that somebody holds, a thousand keys of the server a step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Walk {
    cursor: u64,
}

impl Walk {
    /// Whether the next step begins anew.
    pub(crate) fn is_at_start(self) -> bool {
        self.cursor == 0
    }

    /// Goes one step on.
    pub(crate) async fn step(
        &mut self,
        server: &Server,
        pattern: &str,
    ) -> Result<Answer<Vec<Vec<u8>>>, Vote> {
        let scan = cmd("SCAN")
            .arg(self.cursor)
            .arg(&["MATCH", pattern, "COUNT", "1000", "TYPE", "redislock"])
            .take();
        let found: Answer<(u64, Vec<Vec<u8>>)> = one(server, scan).await?;
        Ok(found.map(|(next, keys)| {
            self.cursor = next;
            keys
        }))
    }
}

/// Asks one thing.
pub(crate) async fn one<T: FromRedisValue>(server: &Server, command: Cmd) -> Result<Answer<T>, Vote> {
    let replies = server.ask(&[command]).await?;
    Ok(read(replies.first().unwrap_or(&Value::Nil)))
}

/// Who is at the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) addr: String,
    /// What the client calls its connection; may be empty.
    pub(crate) name: String,
    /// The ACL user.
    pub(crate) user: String,
}

impl Peer {
    /// Reads the map that LOCK.LOG gives.
    pub(crate) fn of(fields: &Fields) -> Self {
        let field = |name| fields.get(name).unwrap_or_default();
        Self { addr: field("addr"), name: field("name"), user: field("user") }
    }
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.addr)?;
        if !self.name.is_empty() {
            write!(f, " {}", self.name)?;
        }
        if self.user != "default" && !self.user.is_empty() {
            write!(f, " ({})", self.user)?;
        }
        Ok(())
    }
}

/// The clients at the other ends of connections, by the ids of these.
pub(crate) type Peers = BTreeMap<u64, Peer>;

/// Who is at the other end of a connection, as far as that is known.
pub(crate) fn whose(connection: Option<u64>, peers: &Answer<Peers>) -> String {
    let Some(id) = connection else { return "unknown".to_owned() };
    match peers.as_ref().ok().and_then(|peers| peers.get(&id)) {
        Some(peer) => peer.to_string(),
        None => format!("id {id}"),
    }
}

/// Who is at the other ends of these connections. Ids of connections that have ended are left out.
pub(crate) async fn peers(
    server: &Server,
    ids: impl IntoIterator<Item = u64>,
) -> Result<Answer<Peers>, Vote> {
    let mut ids: Vec<_> = ids.into_iter().collect();
    ids.sort_unstable();
    ids.dedup();
    if ids.is_empty() {
        return Ok(Ok(Peers::new()));
    }
    let list: Answer<String> = one(server, cmd("CLIENT").arg("LIST").arg("ID").arg(ids).take()).await?;
    Ok(list.map(|list| list.lines().filter_map(peer).collect()))
}

/// Reads a line such as `id=3 addr=127.0.0.1:4711 name=web-7 ... user=default`.
fn peer(line: &str) -> Option<(u64, Peer)> {
    let field = |name: &str| {
        let mut fields = line.split(' ').filter_map(|field| field.split_once('='));
        fields.find(|(field, _)| *field == name).map(|(_, value)| value.to_owned())
    };
    let peer = Peer { addr: field("addr")?, name: field("name")?, user: field("user").unwrap_or_default() };
    Some((field("id")?.parse().ok()?, peer))
}

/// Asks about keys of a database that may be another than the connection's: then it is changed for these commands only,
/// and none of them runs if that is refused.
pub(crate) async fn in_db(server: &Server, db: Option<i64>, commands: Vec<Cmd>) -> Result<Vec<Value>, Vote> {
    let (Some(own), Some(db)) = (server.db(), db) else { return server.ask(&commands).await };
    if own == db {
        return server.ask(&commands).await;
    }
    let select = |db: i64| cmd("SELECT").arg(db).take();
    let count = commands.len();
    let mut all = vec![cmd("MULTI"), select(db)];
    all.extend(commands);
    all.extend([select(own), cmd("EXEC")]);
    let mut replies = server.ask(&all).await?;
    match replies.pop() {
        Some(Value::Array(answers)) => Ok(answers.into_iter().skip(1).take(count).collect()),
        // What was refused says why better than EXEC does.
        Some(refusal) => {
            let first = replies.into_iter().find(|reply| matches!(reply, Value::ServerError(_)));
            Ok(vec![first.unwrap_or(refusal); count])
        }
        None => Ok(vec![Value::Nil; count]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_read_from_their_list() {
        let line =
            "id=6 addr=127.0.0.1:47096 laddr=127.0.0.1:7801 fd=8 name=web-7 age=3 db=0 user=default resp=2";
        let (id, peer) = peer(line).unwrap();
        assert_eq!((id, peer.to_string().as_str()), (6, "127.0.0.1:47096 web-7"));
        assert_eq!(super::peer("txt:no list"), None);
    }

    #[test]
    fn queues_read_alike_in_both_protocols() {
        let flat =
            b"*10\r\n+key\r\n$1\r\nk\r\n+db\r\n:0\r\n+waiters\r\n:2\r\n+waited\r\n:50\r\n+holders\r\n*0\r\n";
        let map =
            b"%5\r\n+key\r\n$1\r\nk\r\n+db\r\n:0\r\n+waiters\r\n:2\r\n+waited\r\n:50\r\n+holders\r\n*0\r\n";
        let read = |wire: &[u8]| read::<Queue>(&redis::parse_redis_value(wire).unwrap());
        let queue = read(flat).unwrap();
        assert_eq!(
            (queue.key.as_slice(), queue.waiters, queue.waited),
            (&b"k"[..], 2, Duration::from_millis(50))
        );
        assert_eq!(read(map), Ok(queue));
        assert_eq!(read(b"-NOPERM no rights\r\n"), Err("NOPERM no rights".to_owned()));
    }
}
