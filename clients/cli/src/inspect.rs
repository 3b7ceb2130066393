//! `redislock info`, `list`, `waiters` and `break`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::args::{Args, Command};
use crate::ask::{ALL, Answer, Peer, Peers, refusal, whose};
use crate::client::{Broken, Client, HolderInfo, LockInfo, PerNode, Vote, WaiterInfo, failure, status};
use crate::exit::{End, Failure, UNAVAILABLE};
use crate::list;
use crate::lock::{self, Lock};
use crate::output::{report, write};
use crate::owner::{self, Taken};
use crate::words::{label, millis, name, text, time};

pub(crate) async fn run(args: &Args) -> Result<End, Failure> {
    let client = Client::new(args)?;
    let as_json = args.json;
    match &args.command {
        Command::Info(key) => {
            let locks =
                lock::ask_nodes(&client, &lock::resolve_key(&client, key.name()).await, None, 1).await;
            let locks = answered(locks, |lock| Ok((lock.info?, lock.peers)));
            show(as_json, locks, info_json, info_text)
        }
        Command::List { pattern, owner } => {
            let names = |keys: &Vec<Vec<u8>>| keys.iter().map(|key| text(key)).collect::<Vec<_>>();
            let answers = match owner {
                Some(owner) => owner::keys(&client, pattern, owner, as_json).await?,
                None => list::keys(&client, pattern, as_json).await,
            };
            show(as_json, answers, |keys| json!(names(keys)), |keys| names(keys).join("\n"))
        }
        Command::Waiters(key) => {
            let locks =
                lock::ask_nodes(&client, &lock::resolve_key(&client, key.name()).await, None, ALL).await;
            let locks = answered(locks, |lock| Ok((lock.waiters?, lock.peers)));
            show(as_json, locks, waiters_json, waiters_text)
        }
        Command::Break { key: Some(key), owner, fence, .. }
        | Command::Break { named_key: Some(key), owner, fence, .. } => {
            let key = &lock::resolve_key(&client, key).await;
            let owner = match owner {
                Some(owner) => Some(lock::resolve_owner(&client, key, owner).await?),
                None => None,
            };
            let answers = client.break_lock(key, owner.as_deref(), *fence).await?;
            let as_text = |broken: &Broken| broken_text(key, owner.as_deref(), broken);
            show(as_json, answers, |broken| json!(broken.holders), as_text)
        }
        Command::Break { key: None, owner: Some(owner), yes, .. } => {
            let answers = owner::take_all(&client, owner, *yes, as_json).await?;
            let as_value = |taken: &Taken| json!({ "revoked": taken.revoked, "withdrawn": taken.withdrawn });
            let as_text = |taken: &Taken| {
                format!("{} locks revoked, {} requests withdrawn", taken.revoked, taken.withdrawn)
            };
            show(as_json, answers, as_value, as_text)
        }
        _ => Ok(End::Code(0)),
    }
}

fn broken_text(key: &[u8], owner: Option<&[u8]>, Broken { holders, left }: &Broken) -> String {
    let (key, s) = (text(key), if *holders == 1 { "" } else { "s" });
    match (holders, owner, left) {
        (0, None, _) => format!("Nobody holds {key}."),
        (0, Some(owner), _) => {
            format!("{} does not hold {key}, or has another fence.", text(owner))
        }
        (_, _, None) => format!("Taken away from {holders} holder{s}."),
        (_, _, Some(left)) => {
            let left = time(Duration::from_secs(left.as_secs() + 1));
            format!(
                "Taken away from {holders} holder{s}. A command may run for up to {left} until it is told to end."
            )
        }
    }
}

/// Shows every server's answer. The status tells whether any of them answered, and if not, why.
pub(crate) fn show<T>(
    as_json: bool,
    answers: Vec<PerNode<T>>,
    as_value: impl Fn(&T) -> Value,
    as_text: impl Fn(&T) -> String,
) -> Result<End, Failure> {
    let several = answers.len() > 1;
    let statuses = answers.iter().map(|(_, answer)| answer.as_ref().err().map_or(0, status));
    let code = statuses.min().unwrap_or(UNAVAILABLE);
    for (node, answer) in &answers {
        match answer {
            Ok(answer) if as_json => line(&json!({ "node": node, "answer": as_value(answer) }).to_string())?,
            Ok(answer) => {
                line(if several { node } else { "" })?;
                line(&as_text(answer))?;
            }
            Err(vote) => report(as_json, &failure(node, vote)),
        }
    }
    Ok(End::Code(code))
}

/// Writes a line, unless there is nothing in it.
fn line(text: &str) -> Result<(), Failure> {
    if text.is_empty() { Ok(()) } else { write(&format!("{text}\n")) }
}

/// What is wanted of each node's answer. A refusal is none.
fn answered<T>(locks: Vec<PerNode<Lock>>, part: impl Fn(Lock) -> Answer<T>) -> Vec<PerNode<T>> {
    let part = |lock: Result<Lock, Vote>| lock.and_then(|lock| part(lock).map_err(refusal));
    locks.into_iter().map(|(node, lock)| (node, part(lock))).collect()
}

fn info_text((info, peers): &(Option<LockInfo>, Answer<Peers>)) -> String {
    let Some(info) = info else { return "free".to_owned() };
    let limit = info.limit.map(|limit| format!(", at most {limit}")).unwrap_or_default();
    let mut lines = vec![format!("{}{limit}, {} waiting", info.mode, info.waiters)];
    lines.extend(info.holders.iter().map(|holder| holder_text(holder, peers)));
    lines.join("\n")
}

fn holder_text(holder: &HolderInfo, peers: &Answer<Peers>) -> String {
    if holder.owner.is_empty() {
        return format!("  held by {}, {} left", name(&holder.owner), time(holder.ttl));
    }
    let session = if holder.session { ", bound to its connection" } else { "" };
    let label = match holder.label.as_str() {
        "" => String::new(),
        given => format!("\n    label: {}", label(given)),
    };

    format!(
        "  held by {} with fence {} ({} holds{}) for {}, {} left{session}, client {}{label}",
        text(&holder.owner),
        holder.fence,
        holder.holds,
        permits_text(holder.permits),
        time(holder.held),
        time(holder.ttl),
        whose(holder.client, peers),
    )
}

fn waiters_text((waiters, peers): &(Vec<WaiterInfo>, Answer<Peers>)) -> String {
    if waiters.is_empty() {
        return "nobody waits".to_owned();
    }
    waiters.iter().map(|waiter| waiter_text(waiter, peers)).collect::<Vec<_>>().join("\n")
}

fn waiter_text(waiter: &WaiterInfo, peers: &Answer<Peers>) -> String {
    let left = waiter.timeout.map_or("without limit".to_owned(), |left| format!("{} left", time(left)));
    let (owner, client) = (text(&waiter.owner), whose(waiter.client, peers));
    format!(
        "{owner} ({}{}) for {}, {left}, client {client}",
        waiter.mode,
        permits_text(waiter.permits),
        time(waiter.waited)
    )
}

/// As in the server's replies, only a weight above 1 is shown.
fn permits_text(permits: u64) -> String {
    if permits > 1 { format!(", {permits} permits") } else { String::new() }
}

fn with_permits(mut entry: Value, permits: u64) -> Value {
    if permits > 1 {
        entry["permits"] = permits.into();
    }
    entry
}

fn info_json((info, peers): &(Option<LockInfo>, Answer<Peers>)) -> Value {
    let Some(info) = info else { return Value::Null };
    let holders: Vec<_> = info.holders.iter().map(|holder| holder_json(holder, peers)).collect();
    json!({ "mode": info.mode, "limit": info.limit, "waiters": info.waiters, "holders": holders })
}

pub(crate) fn holder_json(holder: &HolderInfo, peers: &Answer<Peers>) -> Value {
    let entry = json!({
        "owner": text(&holder.owner),
        "label": label(&holder.label),
        "host": holder.host.as_deref().map(label),
        "process": holder.process,
        "holds": holder.holds,
        "fence": holder.fence,
        "ttl_ms": millis(holder.ttl),
        "held_ms": millis(holder.held),
        "session": holder.session,
        "client": client_json(holder.client, peers),
    });

    with_permits(entry, holder.permits)
}

fn waiters_json((waiters, peers): &(Vec<WaiterInfo>, Answer<Peers>)) -> Value {
    let waiter = |waiter: &WaiterInfo| {
        let entry = json!({
            "owner": text(&waiter.owner),
            "label": label(&waiter.label),
            "mode": waiter.mode,
            "waited_ms": millis(waiter.waited),
            "timeout_ms": waiter.timeout.map(millis),
            "client": client_json(waiter.client, peers),
        });

        with_permits(entry, waiter.permits)
    };
    waiters.iter().map(waiter).collect()
}

/// A connection, with who is at its other end where that may be asked.
fn client_json(id: Option<u64>, peers: &Answer<Peers>) -> Value {
    let Some(id) = id else { return Value::Null };
    match peers.as_ref().ok().and_then(|peers| peers.get(&id)) {
        Some(Peer { addr, name, user }) => json!({ "id": id, "addr": addr, "name": name, "user": user }),
        None => json!({ "id": id }),
    }
}
