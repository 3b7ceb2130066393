//! Entries of LOCK.LOG in words.

use std::time::Duration;

use crate::ask::{Fields, Peer};
use crate::client::redis::{FromRedisValue, ParsingError, Value};
use crate::words::{short_time, text};

/// One entry, with whatever fields its event has: a newer module may have events that this program does not know.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Entry(pub(crate) Fields);

impl FromRedisValue for Entry {
    fn from_redis_value(reply: Value) -> Result<Self, ParsingError> {
        Fields::from_redis_value(reply).map(Self)
    }
}

impl Entry {
    pub(crate) fn id(&self) -> u64 {
        self.0.get("id").unwrap_or_default()
    }

    pub(crate) fn age(&self) -> Duration {
        self.0.time("age").unwrap_or_default()
    }

    pub(crate) fn db(&self) -> i64 {
        self.0.get("db").unwrap_or_default()
    }

    pub(crate) fn key(&self) -> Vec<u8> {
        self.0.bytes("key")
    }

    /// The event, and how often it happened.
    pub(crate) fn event(&self) -> String {
        let event: String = self.0.get("event").unwrap_or_default();
        match self.0.get("count") {
            None | Some(1u64) => event,
            Some(count) => format!("{event} x{count}"),
        }
    }

    /// What happened, in a sentence.
    pub(crate) fn sentence(&self) -> String {
        let owner = text(&self.0.bytes("owner"));
        let time = |name| self.0.time(name).map(short_time).unwrap_or_default();
        let word = |name| self.0.get::<String>(name).unwrap_or_default();
        match word("event").as_str() {
            "lapsed" => format!("{owner} expired after {}", time("held")),
            "closed" => format!("{owner} lost its connection after {}", time("held")),
            "late" => {
                let did = if word("command") == "renew" { "renewed" } else { "released" };
                format!("{owner} {did} {} too late", time("late"))
            }
            "deadlock" => self.cycle().join("; "),
            "broken" => {
                let by = self.0.get("by").map(|by| format!(" by {}", Peer::of(&by))).unwrap_or_default();
                format!("taken away from {owner}{by} ({})", word("how"))
            }
            "restored" => format!("{} by the server under {owner}, and put back", word("how")),
            "waited" => {
                let end = if word("granted") == "0" { "and did not get it" } else { "and got it" };
                format!("{owner} waited {}, {end}", time("waited"))
            }
            _ => {
                let shown = ["id", "event", "count", "age", "key", "db"];
                let others = self
                    .0
                    .0
                    .iter()
                    .filter(|(name, value)| !shown.contains(&name.as_str()) && *value != Value::Nil);
                others.map(|(name, value)| format!("{name} {}", plain(value))).collect::<Vec<_>>().join(", ")
            }
        }
    }

    /// Each owner of a deadlock: the first is the one who was refused.
    fn cycle(&self) -> Vec<String> {
        let owners: Vec<Fields> = self.0.get("circle").unwrap_or_default();
        let part = |owner: &Fields| {
            let holds: Vec<Vec<u8>> = owner.get("holds").unwrap_or_default();
            let holds = holds.iter().map(|key| text(key)).collect::<Vec<_>>().join(", ");
            format!("{} holds {holds} and wants {}", text(&owner.bytes("owner")), text(&owner.bytes("wants")))
        };
        owners.iter().map(part).collect()
    }

    /// All that is known of it, a line each.
    pub(crate) fn details(&self) -> Vec<(String, String)> {
        let mut details = Vec::new();
        for (name, value) in &self.0.0 {
            match (name.as_str(), value) {
                (_, Value::Nil) => {}
                ("age" | "held" | "late" | "waited", Value::Int(millis)) => {
                    let time = short_time(Duration::from_millis(millis.unsigned_abs()));
                    details.push((name.clone(), time));
                }
                ("client" | "by", _) => {
                    details.extend(self.0.get(name).map(|peer| (name.clone(), who(&peer))))
                }
                ("circle", _) => {
                    let owners: Vec<Fields> = self.0.get("circle").unwrap_or_default();
                    for (owner, sentence) in owners.iter().zip(self.cycle()) {
                        let client = owner.get("client").map(|peer| format!(", at {}", who(&peer)));
                        details.push(("cycle".to_owned(), sentence + &client.unwrap_or_default()));
                    }
                }
                (_, value) => details.push((name.clone(), plain(value))),
            }
        }
        details
    }
}

fn who(fields: &Fields) -> String {
    let id: u64 = fields.get("id").unwrap_or_default();
    let Peer { addr, name, user } = Peer::of(fields);
    let name = if name.is_empty() { name } else { format!(", named {name}") };
    format!("{addr} (client {id}, user {user}{name})")
}

/// Any value, for people.
fn plain(value: &Value) -> String {
    let list = |items: &[Value]| items.iter().map(plain).collect::<Vec<_>>().join(" ");
    match value {
        Value::Nil => "-".to_owned(),
        Value::Int(number) => number.to_string(),
        Value::BulkString(bytes) => text(bytes),
        Value::SimpleString(word) => text(word.as_bytes()),
        Value::Array(items) => format!("[{}]", list(items)),
        Value::Map(pairs) => {
            let pairs: Vec<_> =
                pairs.iter().map(|(name, value)| format!("{} {}", plain(name), plain(value))).collect();
            format!("[{}]", pairs.join(", "))
        }
        other => format!("{other:?}"),
    }
}
