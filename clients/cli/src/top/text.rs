//! A view as text and as JSON, for scripts and for reports.

use serde_json::{Value as Json, json};

use super::stats::{Histogram, RATES};
use super::table::Table;
use super::tables::{self, Subject};
use super::view::{Held, Seen, View};
use crate::ask::{Answer, Fields, Peers, Queue, read};
use crate::client::redis::Value;
use crate::inspect::holder_json;
use crate::words::{millis, text};

/// Rows of each table. JSON has more.
const ROWS: usize = 20;

/// All tables, one under the other, with nothing cut.
pub(crate) fn as_text(view: &View) -> String {
    let tables = [
        tables::nodes(view),
        tables::times(view),
        tables::queues(view, 0),
        tables::holds(view, 0),
        tables::log(view),
    ];
    tables.iter().map(table).collect::<Vec<_>>().join("\n")
}

fn table(table: &Table<Subject>) -> String {
    let (titles, mut lines) = table.lines(usize::MAX);
    if lines.len() > ROWS {
        let more = format!("and {} more", lines.len() - ROWS);
        lines.splice(ROWS.., [more]);
    }
    if lines.is_empty() && table.notes.is_empty() {
        lines.push(table.empty.to_owned());
    }
    let all = [&titles].into_iter().chain(&table.notes).chain(&lines);
    all.map(|line| format!("{}\n", line.trim_end())).collect()
}

/// One server. What it refused is under `refused`.
pub(crate) fn as_json(seen: &Seen) -> Json {
    let refused = [
        ("info", seen.stats.as_ref().err()),
        ("busy", seen.queues.as_ref().err()),
        ("holders", seen.holders.as_ref().err()),
        ("log", seen.log.as_ref().err()),
        ("clients", seen.peers.as_ref().err()),
    ];
    let refused = refused.into_iter().filter_map(|(what, why)| Some((what.to_owned(), json!(why?))));
    let number = |(name, value): (&str, &str)| Some((name.to_owned(), json!(value.parse::<u64>().ok()?)));
    let info = seen.stats.iter().flat_map(|stats| stats.fields().filter_map(number));
    let rates = RATES.iter().zip(seen.rates).map(|((_, name), rate)| ((*name).to_owned(), json!(rate)));
    json!({
        "info": info.collect::<serde_json::Map<_, _>>(),
        "per_second": rates.collect::<serde_json::Map<_, _>>(),
        "waits": histogram(&seen.waits),
        "holds": histogram(&seen.holds),
        "busy": seen.queues.iter().flatten().map(|queue| busy(queue, &seen.peers)).collect::<Vec<_>>(),
        "holders": seen.holders.iter().flatten().map(|held| held_json(held, &seen.peers)).collect::<Vec<_>>(),
        "log": seen.log.iter().flatten().map(|entry| fields(&entry.0.0)).collect::<Vec<_>>(),
        "refused": refused.collect::<serde_json::Map<_, _>>(),
    })
}

fn histogram(histogram: &Histogram) -> Json {
    let buckets = histogram.buckets().into_iter();
    let buckets = buckets.map(|(bound, count)| json!({ "up_to_ms": bound.map(millis), "count": count }));
    json!({ "count": histogram.count, "mean_ms": histogram.mean().map(millis), "buckets": buckets.collect::<Vec<_>>() })
}

fn busy(queue: &Queue, peers: &Answer<Peers>) -> Json {
    json!({
        "key": text(&queue.key),
        "db": queue.db,
        "waiters": queue.waiters,
        "waited_ms": millis(queue.waited),
        "holders": queue.holders.iter().map(|one| holder_json(one, peers)).collect::<Vec<_>>(),
    })
}

fn held_json(held: &Held, peers: &Answer<Peers>) -> Json {
    let mut json = holder_json(&held.holder, peers);
    json["key"] = json!(text(&held.key));
    json["db"] = json!(held.db);
    json
}

/// The fields of a map as the server sent them.
fn fields(fields: &[(String, Value)]) -> Json {
    fields
        .iter()
        .map(|(name, value)| (name.clone(), plain(name, value)))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// Any value. Before Redis 7.0 maps come as flat arrays, too, so only the lists are known by their names.
fn plain(name: &str, value: &Value) -> Json {
    match value {
        Value::Nil => Json::Null,
        Value::Int(number) => json!(number),
        Value::BulkString(bytes) => json!(text(bytes)),
        Value::SimpleString(word) => json!(text(word.as_bytes())),
        Value::Array(items) if matches!(name, "holds" | "circle") => {
            items.iter().map(|item| plain("", item)).collect()
        }
        value => match read::<Fields>(value) {
            Ok(map) => fields(&map.0),
            Err(_) => json!(format!("{value:?}")),
        },
    }
}
