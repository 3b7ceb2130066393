//! The tables of a view: the nodes, the longest queues, the longest holders, what went wrong, and one lock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::log::Entry;
use super::stats::{Histogram, RATES};
use super::table::Table;
use super::view::{Name, Node, OpenLock, Seen, View};
use super::watch::Grant;
use crate::ask::{Answer, whose};
use crate::client::HolderInfo;
use crate::lock::Lock;
use crate::words::{name, name_and_label, short_time, text};

/// What a row stands for, and what opens when it is chosen.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Subject {
    Nothing,
    /// A lock, and one of its holders where the row is about that.
    Lock(Name, Vec<u8>),
    /// An entry of the log of one node.
    Entry(usize, Entry),
    /// A grant, as one node has it, that can be taken away from all.
    Grant(usize, Grant),
}

impl Subject {
    /// Whether both stand for the same at different times.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Entry(node, entry), Self::Entry(other_node, other)) => {
                (node, entry.id()) == (other_node, other.id())
            }
            (one, other) => one == other,
        }
    }
}

/// An order of rows, by its column, and what it compares.
type Orders<T> = &'static [(usize, fn(&T, &T) -> std::cmp::Ordering)];

/// One key in the queues of several nodes.
struct MergedQueue {
    name: Name,
    nodes: Vec<usize>,
    waiters: u64,
    waited: Duration,
    owners: Vec<Vec<u8>>,
    held: Duration,
}

const QUEUES: Orders<MergedQueue> = &[
    (0, |a, b| b.waiters.cmp(&a.waiters)),
    (1, |a, b| b.waited.cmp(&a.waited)),
    (2, |a, b| a.name.key.cmp(&b.name.key)),
    (4, |a, b| b.held.cmp(&a.held)),
];

/// One grant at several nodes.
struct Hold {
    name: Name,
    nodes: Vec<usize>,
    owner: Vec<u8>,
    held: Duration,
    left: Duration,
    client: String,
}

const HOLDS: Orders<Hold> = &[
    (0, |a, b| b.held.cmp(&a.held)),
    (1, |a, b| a.left.cmp(&b.left)),
    (2, |a, b| a.name.key.cmp(&b.name.key)),
    (3, |a, b| a.owner.cmp(&b.owner)),
];

/// How many orders a table has.
pub(crate) const ORDERS: [usize; 3] = [QUEUES.len(), HOLDS.len(), 1];

fn seen(view: &View) -> impl Iterator<Item = (usize, &Node, &Seen)> {
    let nodes = view.nodes.iter().enumerate();
    nodes.filter_map(|(index, node)| node.seen.as_ref().ok().map(|seen| (index, node, seen)))
}

/// An empty table, with a column for the numbers of nodes where there are several, and a mark where it is sorted.
fn titled(titles: &[&str], sorted: Option<usize>, nodes: usize) -> Table<Subject> {
    let mut titles: Vec<_> = titles.to_vec();
    if nodes > 1 {
        titles.insert(0, "NODE");
    }
    let mut table = Table::new(&titles);
    if let Some(sorted) = sorted {
        table.columns[sorted + usize::from(nodes > 1)].title.push('▾');
    }
    table
}

/// Numbers of nodes, as the first cell where there are several.
fn numbered(all: usize, nodes: &[usize], cells: Vec<String>) -> Vec<String> {
    if all < 2 {
        return cells;
    }
    let numbers: Vec<_> = nodes.iter().map(|node| (node + 1).to_string()).collect();
    [numbers.join(",")].into_iter().chain(cells).collect()
}

/// What nodes refuse to tell, each reason once.
fn refusals<T>(view: &View, answer: impl Fn(&Seen) -> &Answer<T>) -> Vec<String> {
    let refusals =
        seen(view).filter_map(|(node, _, seen)| Some((node, answer(seen).as_ref().err()?.clone())));
    reasons(refusals, view.nodes.len())
}

/// Reasons, each with the numbers of its nodes where there are several.
fn reasons(given: impl Iterator<Item = (usize, String)>, nodes: usize) -> Vec<String> {
    let mut reasons: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (node, why) in given {
        reasons.entry(why).or_default().push((node + 1).to_string());
    }
    let tell =
        |(why, at): (String, Vec<String>)| if nodes > 1 { format!("{}: {why}", at.join(",")) } else { why };
    reasons.into_iter().map(tell).collect()
}

/// What it means that a table has no rows; nothing where a node has not answered.
fn nothing(view: &View, meaning: &'static str) -> &'static str {
    if view.nodes.iter().all(|node| node.seen.is_ok()) { meaning } else { "" }
}

/// An address without its scheme.
pub(crate) fn address(name: &str) -> &str {
    name.split_once("://").map_or(name, |(_, address)| address)
}

fn key(name: &Name) -> String {
    let key = text(&name.key);
    if name.db == 0 { key } else { format!("{key} (db {})", name.db) }
}

pub(crate) fn nodes(view: &View) -> Table<Subject> {
    let rates: Vec<_> = RATES.iter().map(|(title, _)| format!(">{title}")).collect();
    let titles = ["NODE", ">HELD", ">WAITING"].into_iter().chain(rates.iter().map(String::as_str));
    let mut table = Table::new(&titles.collect::<Vec<_>>());
    for (index, node) in view.nodes.iter().enumerate() {
        let number = if view.nodes.len() > 1 { format!("{} ", index + 1) } else { String::new() };
        let mut cells = vec![format!("{number}{}", address(&node.name))];
        match node.seen.as_ref().map(|seen| (seen, &seen.stats)) {
            Ok((seen, Ok(stats))) => {
                let now = ["lock_held", "lock_waiters"].map(|name| stats.number(name));
                cells.extend(now.map(|number| number.map_or("-".to_owned(), |number| number.to_string())));
                cells.extend(seen.rates.map(|rate| rate.map_or("-".to_owned(), |rate| format!("{rate:.0}"))));
            }
            Ok((_, Err(why))) | Err(why) => cells.push(why.clone()),
        }
        table.push(Subject::Nothing, cells);
    }

    // At 80 columns, the rows have no room for this.
    let obstacles =
        seen(view).filter_map(|(node, _, seen)| Some((node, seen.stats.as_ref().ok()?.obstacle()?)));
    table.notes = reasons(obstacles, view.nodes.len());
    table
}

/// The longest queues.
pub(crate) fn queues(view: &View, order: usize) -> Table<Subject> {
    let mut queues: BTreeMap<Name, MergedQueue> = BTreeMap::new();
    for (index, _, seen) in seen(view) {
        for at_node in seen.queues.iter().flatten() {
            let name = Name { db: at_node.db, key: at_node.key.clone() };
            let queue = queues.entry(name.clone()).or_insert_with(|| MergedQueue {
                name,
                nodes: Vec::new(),
                waiters: 0,
                waited: Duration::ZERO,
                owners: Vec::new(),
                held: Duration::ZERO,
            });
            queue.nodes.push(index);
            queue.waiters = queue.waiters.max(at_node.waiters);
            queue.waited = queue.waited.max(at_node.waited);
            for holder in &at_node.holders {
                queue.held = queue.held.max(holder.held);
                if !queue.owners.contains(&holder.owner) {
                    queue.owners.push(holder.owner.clone());
                }
            }
        }
    }
    let mut queues: Vec<_> = queues.into_values().collect();
    let (column, compare) = QUEUES[order];
    queues.sort_by(compare);
    let titles = [">WAITING", ">LONGEST", "KEY", "HELD BY", ">FOR"];
    let mut table = titled(&titles, Some(column), view.nodes.len());
    for queue in queues {
        let owners = match &queue.owners[..] {
            [] => "nobody".to_owned(),
            [owner] => name(owner),
            [owner, others @ ..] => format!("{} and {} more", name(owner), others.len()),
        };
        // That of a lock of other clients is not known.
        let held = if queue.held.is_zero() { "-".to_owned() } else { short_time(queue.held) };
        let cells = vec![queue.waiters.to_string(), short_time(queue.waited), key(&queue.name), owners, held];
        let cells = numbered(view.nodes.len(), &queue.nodes, cells);
        table.push(Subject::Lock(queue.name, Vec::new()), cells);
    }
    table.notes = refusals(view, |seen| &seen.queues);
    table.empty = nothing(view, "nobody waits");
    table
}

/// The longest holders.
pub(crate) fn holds(view: &View, order: usize) -> Table<Subject> {
    let mut holds: BTreeMap<(Name, Vec<u8>), Hold> = BTreeMap::new();
    for (index, _, seen) in seen(view) {
        for held in seen.holders.iter().flatten() {
            let name = Name { db: held.db, key: held.key.clone() };
            let hold = holds.entry((name.clone(), held.holder.owner.clone())).or_insert_with(|| Hold {
                name,
                nodes: Vec::new(),
                owner: held.holder.owner.clone(),
                held: Duration::ZERO,
                left: Duration::ZERO,
                client: whose(held.holder.client, &seen.peers),
            });
            hold.nodes.push(index);
            hold.held = hold.held.max(held.holder.held);
            hold.left = hold.left.max(held.holder.ttl);
        }
    }
    let mut holds: Vec<_> = holds.into_values().collect();
    let (column, compare) = HOLDS[order];
    holds.sort_by(compare);
    let titles = [">HELD", ">LEFT", "KEY", "OWNER", "LABEL", "=CLIENT"];
    let mut table = titled(&titles, Some(column), view.nodes.len());
    for hold in holds {
        let [owner, label] = name_and_label(&hold.owner);
        let cells =
            vec![short_time(hold.held), short_time(hold.left), key(&hold.name), owner, label, hold.client];
        let cells = numbered(view.nodes.len(), &hold.nodes, cells);
        table.push(Subject::Lock(hold.name, hold.owner), cells);
    }
    table.remove_if_empty("LABEL");
    table.notes = refusals(view, |seen| &seen.holders);
    table.empty = nothing(view, "nobody holds a lock");
    table.notes.extend(refusals(view, |seen| &seen.peers));
    let found = seen(view).filter(|(_, _, seen)| seen.holders.is_ok()).filter_map(|(_, _, seen)| seen.found);
    if let Some(found) = found.reduce(|sum, found| sum + found) {
        table.notes.push(format!("still looking for longer holders: {found} locks so far"));
    }
    table
}

/// What went wrong, newest first.
pub(crate) fn log(view: &View) -> Table<Subject> {
    let entries =
        seen(view).flat_map(|(node, _, seen)| seen.log.iter().flatten().map(move |entry| (node, entry)));
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|(_, entry)| entry.age());
    let mut table = titled(&[">AGO", "EVENT", "KEY", "WHAT WENT WRONG"], None, view.nodes.len());
    for (node, entry) in entries {
        let name = Name { db: entry.db(), key: entry.key() };
        let cells = vec![short_time(entry.age()), entry.event(), key(&name), entry.sentence()];
        table.push(Subject::Entry(node, entry.clone()), numbered(view.nodes.len(), &[node], cells));
    }
    table.notes = refusals(view, |seen| &seen.log);
    table.empty = nothing(view, "nothing went wrong");
    table
}

/// How long waits and holds took at all nodes: the share of each bucket.
pub(crate) fn times(view: &View) -> Table<Subject> {
    let all = |of: fn(&Seen) -> &Histogram| {
        seen(view).fold(Histogram::default(), |sum, (_, _, seen)| sum.and(of(seen)))
    };
    let kinds = [("waits", all(|seen| &seen.waits)), ("holds", all(|seen| &seen.holds))];
    let period = seen(view).filter_map(|(_, _, seen)| seen.period).max();
    let period = period.map_or("since load".to_owned(), |period| format!("last {}", short_time(period)));
    let bounds = kinds[0].1.buckets();
    let titles = bounds.iter().map(|(bound, _)| match bound {
        Some(bound) => format!(">≤{}", short_bound(*bound)),
        None => ">longer".to_owned(),
    });
    let titles: Vec<_> =
        [period].into_iter().chain(titles).chain([">mean".into(), ">count".into()]).collect();
    let mut table = Table::new(&titles.iter().map(String::as_str).collect::<Vec<_>>());
    for (name, histogram) in kinds {
        let shares = histogram.buckets().into_iter().map(|(_, count)| bar(count, histogram.count));
        let mean = histogram.mean().map_or("-".to_owned(), short_time);
        let cells = [name.to_owned()].into_iter().chain(shares).chain([mean, histogram.count.to_string()]);
        table.push(Subject::Nothing, cells.collect::<Vec<_>>());
    }
    table
}

fn short_bound(bound: Duration) -> String {
    if bound.subsec_millis() == 0 {
        format!("{}s", bound.as_secs())
    } else {
        format!("{}ms", bound.as_millis())
    }
}

/// A share in percent, and a block of that height.
fn bar(count: u64, all: u64) -> String {
    const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    if count == 0 {
        return "·".to_owned();
    }
    let block = BLOCKS[usize::try_from((count * 8 - 1) / all.max(1)).unwrap_or(7).min(7)];
    match count * 100 / all.max(1) {
        0 => format!("<1% {block}"),
        percent => format!("{percent}% {block}"),
    }
}

/// How the open lock stands at each node.
pub(crate) fn state(lock: &OpenLock) -> String {
    let state = |seen: &Lock| match &seen.info {
        Err(_) => "unknown".to_owned(),
        Ok(None) => "free".to_owned(),
        Ok(Some(info)) => {
            let limit = info.limit.map(|limit| format!(", at most {limit} permits")).unwrap_or_default();
            format!("{}{limit}, held by {}, {} waiting", info.mode, info.holders.len(), info.waiters)
        }
    };
    let nodes: Vec<_> = looked_at(lock).map(|(index, seen)| (index, state(seen))).collect();
    match &nodes[..] {
        [(_, state)] if lock.nodes.len() == 1 => state.clone(),
        nodes => nodes
            .iter()
            .map(|(index, state)| format!("{}: {state}", index + 1))
            .collect::<Vec<_>>()
            .join("; "),
    }
}

/// The holders of the open lock.
pub(crate) fn holders(lock: &OpenLock) -> Table<Subject> {
    let mut table =
        titled(&[">HELD", ">LEFT", "OWNER", "LABEL", ">PERMITS", "=CLIENT"], None, lock.nodes.len());
    for (node, seen) in looked_at(lock) {
        for holder in grants(seen) {
            let fences = looked_at(lock).filter_map(|(node, seen)| {
                let same = grants(seen).find(|other| other.owner == holder.owner)?;
                Some((node, same.fence))
            });
            let grant =
                Grant { name: lock.name.clone(), owner: holder.owner.clone(), fences: fences.collect() };
            let [owner, label] = name_and_label(&holder.owner);
            let cells = vec![
                short_time(holder.held),
                short_time(holder.ttl),
                owner,
                label,
                weight(holder.permits),
                whose(holder.client, &seen.peers),
            ];
            let is_foreign = holder.owner.is_empty();
            let subject = if is_foreign { Subject::Nothing } else { Subject::Grant(node, grant) };
            table.push(subject, numbered(lock.nodes.len(), &[node], cells));
        }
    }
    table.remove_if_empty("LABEL");
    table.remove_if_empty("PERMITS");
    table.notes = refused(lock, |seen| seen.info.as_ref().err());
    table.notes.extend(refused(lock, |seen| seen.peers.as_ref().err()));
    let silent = lock
        .nodes
        .iter()
        .enumerate()
        .filter_map(|(node, (_, seen))| Some((node, seen.as_ref().err()?.to_string())));
    table.notes.extend(reasons(silent, lock.nodes.len()));
    table.empty = "nobody holds it";
    table
}

/// Who waits for the open lock.
pub(crate) fn waiters(lock: &OpenLock) -> Table<Subject> {
    let titles = [">WAITED", ">TIMEOUT", "OWNER", "LABEL", "MODE", ">PERMITS", "=CLIENT"];
    let mut table = titled(&titles, None, lock.nodes.len());
    for (node, seen) in looked_at(lock) {
        for waiter in seen.waiters.iter().flatten() {
            let [owner, label] = name_and_label(&waiter.owner);
            let cells = vec![
                short_time(waiter.waited),
                waiter.timeout.map_or("none".to_owned(), short_time),
                owner,
                label,
                waiter.mode.clone(),
                weight(waiter.permits),
                whose(waiter.client, &seen.peers),
            ];
            table.push(Subject::Nothing, numbered(lock.nodes.len(), &[node], cells));
        }
    }
    table.remove_if_empty("LABEL");
    table.remove_if_empty("PERMITS");
    table.notes = refused(lock, |seen| seen.waiters.as_ref().err());
    table.empty = "nobody waits";
    table
}

/// Empty for a single permit, so that the column appears only for weighted locks.
fn weight(permits: u64) -> String {
    if permits > 1 { permits.to_string() } else { String::new() }
}

fn grants(seen: &Lock) -> impl Iterator<Item = &HolderInfo> {
    seen.info.iter().flatten().flat_map(|info| &info.holders)
}

fn refused(lock: &OpenLock, why: impl Fn(&Lock) -> Option<&String>) -> Vec<String> {
    reasons(looked_at(lock).filter_map(|(node, seen)| Some((node, why(seen)?.clone()))), lock.nodes.len())
}

fn looked_at(lock: &OpenLock) -> impl Iterator<Item = (usize, &Lock)> {
    let nodes = lock.nodes.iter().enumerate();
    nodes.filter_map(|(index, (_, seen))| seen.as_ref().ok().map(|seen| (index, seen)))
}
