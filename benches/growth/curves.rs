//! What a command costs as something grows that others do.

use redislock_testkit::{Client, cmd, send};
use std::iter;

use crate::meter::Meter;
use crate::table::{Row, Table, grouped};

/// A lease that outlasts the benchmark.
const LONG: &str = "86400000";
/// The lease or wait whose end is counted. The repetition begins to count some tenths of a second after its start.
const SHORT: u64 = 400;

const CROWD: &[usize] = &[0, 10, 100, 1_000, 5_000];
/// A request names 1,024 keys at the most.
const KEYS: &[usize] = &[1, 10, 100, 1_000];
const OTHER_KEYS: &[usize] = &[0, 10, 100, 1_000];
const LOCKS: &[usize] = &[1, 10, 100, 1_000, 5_000];
const COLUMNS: [usize; 6] = [0, 1, 10, 100, 1_000, 5_000];

/// The next point of a curve may cost a hundred times as much, which would be many minutes.
const TOO_MUCH: u64 = 50_000_000;

pub(crate) fn table() -> Table {
    let mut columns = vec!["instructions, N =".to_owned()];
    columns.extend(COLUMNS.map(grouped));
    let rows = vec![
        row("RENEW, beside N connections with SESSION leases", CROWD, renew_beside_sessions),
        row("RENEW of a key, with a waiter for it and N others", OTHER_KEYS, renew_before_several),
        row_per_key("MRENEW of N keys, per key", mrenew),
        row_per_key("MRENEW of N keys, with a waiter for them, per key", mrenew_before_a_waiter),
        row_per_key("MRELEASE of N keys, per key", mrelease),
        row_per_key("MRELEASE of N keys, with a waiter for them, per key", mrelease_to_a_waiter),
        row_per_key("MACQUIRE of N keys that waits, sent again, per key", macquire_again),
        row("WAIT for a semaphore with N holders and N waiters", KEYS, wait_for_a_semaphore),
        row("WAIT behind a chain of N owners", CROWD, wait_behind_a_chain),
        row(
            "WAIT behind N waiters that hold permits of a semaphore with a waiter",
            CROWD,
            wait_behind_permits,
        ),
        // With more, the search goes on in the background, and the meter takes that for the idle cost.
        row("the same, where each also waits for a key of its own", OTHER_KEYS, wait_for_two_behind_permits),
        row("the end of a wait by its timeout, beside N waiters", CROWD, timeout),
        row("an expiry and its hand-off, beside N waiters", CROWD, expiry),
        row("an idle second in a cluster, with a waiter for N keys", OTHER_KEYS, idle_in_a_cluster),
        row("an idle second after the eviction of N locks", LOCKS, idle_after_eviction),
        row_per_lock("RENAME of a key with N SESSION holders, per holder", rename),
        row_per_lock("loading a dump with N locks, per lock", load),
    ];
    Table { columns, rows }
}

/// What a command costs at a size.
type Measure = fn(usize) -> u64;

fn row(name: &'static str, sizes: &'static [usize], cost: Measure) -> Row {
    Row { name, measure: Box::new(move || curve(sizes, cost, |_| 1)) }
}

/// The cost of a command for several keys, divided by their number.
fn row_per_key(name: &'static str, cost: Measure) -> Row {
    Row { name, measure: Box::new(move || curve(KEYS, cost, |keys| keys as u64)) }
}

/// The cost of a command that works on many locks or holders, divided by their number.
fn row_per_lock(name: &'static str, cost: Measure) -> Row {
    Row { name, measure: Box::new(move || curve(LOCKS, |count| cost(count) / count as u64, |_| 1)) }
}

fn curve(sizes: &[usize], cost: impl Fn(usize) -> u64, parts: fn(usize) -> u64) -> Vec<String> {
    let mut points: Vec<(usize, u64)> = Vec::new();
    for &size in sizes {
        if points.last().is_none_or(|(_, cost)| *cost < TOO_MUCH) {
            points.push((size, cost(size)));
        }
    }
    let points: Vec<_> = points.into_iter().map(|(size, cost)| (size, cost / parts(size))).collect();
    let cell = |size| match points.iter().find(|(measured, _)| *measured == size) {
        Some((_, cost)) => grouped(cost),
        None => String::new(),
    };
    COLUMNS.map(cell).to_vec()
}

fn renew_beside_sessions(others: usize) -> u64 {
    let mut meter = Meter::start(|builder| builder);
    let lease = |n| words(&["LOCK.ACQUIRE", &format!("other {n}"), "O", LONG, "SESSION"]);
    let _others: Vec<Client> = (0..others)
        .map(|n| {
            let mut client = meter.connect();
            client.cmd(&lease(n)).int();
            client
        })
        .collect();
    cmd!(meter.control, "LOCK.ACQUIRE", "k", "A", LONG).int();
    meter.cost(1, |_, _| (), |meter, ()| cmd!(meter.control, "LOCK.RENEW", "k", "A", LONG).int())
}

fn renew_before_several(others: usize) -> u64 {
    let mut meter = Meter::start(|builder| builder);
    cmd!(meter.control, "LOCK.ACQUIRE", KEY, "A", LONG).int();
    let _waiter = waiter_for(&mut meter, &names(others + 1), "B");
    meter.cost(1, |_, _| (), |meter, ()| cmd!(meter.control, "LOCK.RENEW", KEY, "A", LONG).int())
}

fn mrenew(count: usize) -> u64 {
    mrenew_before(count, |_, _| None)
}

fn mrenew_before_a_waiter(count: usize) -> u64 {
    mrenew_before(count, |meter, keys| Some(waiter_for(meter, keys, "B")))
}

fn mrenew_before(count: usize, waiter: impl Fn(&mut Meter, &[String]) -> Option<Client>) -> u64 {
    let (mut meter, keys) = (Meter::start(|builder| builder), names(count));
    meter.control.cmd(&several("LOCK.MACQUIRE", &keys, &["A", LONG])).int();
    let _waiter = waiter(&mut meter, &keys);
    let renew = several("LOCK.MRENEW", &keys, &["A", LONG]);
    meter.cost(1, |_, _| (), |meter, ()| meter.control.cmd(&renew).ints())
}

fn mrelease(count: usize) -> u64 {
    let (mut meter, keys) = (Meter::start(|builder| builder), names(count));
    let acquire = several("LOCK.MACQUIRE", &keys, &["A", LONG]);
    let release = several("LOCK.MRELEASE", &keys, &["A"]);
    let prepare = |meter: &mut Meter, _| meter.control.cmd(&acquire).int();
    meter.cost(1, prepare, |meter, _| meter.control.cmd(&release).ints())
}

/// Two owners take turns: one releases, the other was waiting.
fn mrelease_to_a_waiter(count: usize) -> u64 {
    const OWNERS: [&str; 2] = ["A", "B"];
    let (mut meter, keys) = (Meter::start(|builder| builder), names(count));
    meter.control.cmd(&several("LOCK.MACQUIRE", &keys, &[OWNERS[0], LONG])).int();
    let prepare = |meter: &mut Meter, turn: usize| {
        let waiter = waiter_for(meter, &keys, OWNERS[(turn + 1) % 2]);
        (waiter, several("LOCK.MRELEASE", &keys, &[OWNERS[turn % 2]]))
    };
    let act = |meter: &mut Meter, (mut waiter, release): (Client, Vec<String>)| {
        meter.control.cmd(&release).ints();
        waiter.read().int();
        waiter
    };
    meter.cost(1, prepare, act)
}

/// The owner asks from one new connection after the other.
fn macquire_again(count: usize) -> u64 {
    let (mut meter, keys) = (Meter::start(|builder| builder), names(count));
    cmd!(meter.control, "LOCK.ACQUIRE", KEY, "A", LONG).int();
    let mut waiter = waiter_for(&mut meter, &keys, "B");
    let request = several("LOCK.MACQUIRE", &keys, &["B", LONG, "WAIT", "0"]);
    let act = |_: &mut Meter, mut newer: Client| {
        newer.send(&request);
        assert_eq!(waiter.read().error_code(), "REPLACED");
        std::mem::replace(&mut waiter, newer)
    };
    meter.cost(1, |meter, _| meter.connect(), act)
}

fn wait_for_a_semaphore(crowd: usize) -> u64 {
    let (mut meter, limit) = (Meter::start(|builder| builder), crowd.to_string());
    let request = |owner: &str| words(&["LOCK.ACQUIRE", KEY, owner, LONG, "SHARED", "LIMIT", &limit]);
    for n in 0..crowd {
        meter.control.cmd(&request(&format!("holder {n}"))).int();
    }
    let _waiters = waiters(&mut meter, (0..crowd).map(|n| request(&format!("waiter {n}"))));
    wait(&mut meter, request("asker"))
}

/// Owner n holds key n and waits for key n + 1; the asker waits for the first key.
fn wait_behind_a_chain(length: usize) -> u64 {
    let (mut meter, keys) = (Meter::start(|builder| builder), names(length + 1));
    for (n, key) in keys.iter().enumerate() {
        cmd!(meter.control, "LOCK.ACQUIRE", key, format!("owner {n}"), LONG).int();
    }
    let waits = (0..length).map(|n| words(&["LOCK.ACQUIRE", &keys[n + 1], &format!("owner {n}"), LONG]));
    let _waiters = waiters(&mut meter, waits);
    wait(&mut meter, words(&["LOCK.ACQUIRE", KEY, "asker", LONG]))
}

/// Each worker holds a permit for which somebody waits, and waits for a lock whose holder waits for another lock.
fn wait_behind_permits(workers: usize) -> u64 {
    request_behind_permits(workers, |owner| words(&["LOCK.ACQUIRE", KEY, owner, LONG]))
}

fn wait_for_two_behind_permits(workers: usize) -> u64 {
    request_behind_permits(workers, |owner| words(&["LOCK.MACQUIRE", "2", KEY, owner, owner, LONG]))
}

fn request_behind_permits(workers: usize, request: fn(&str) -> Vec<String>) -> u64 {
    let mut meter = Meter::start(|builder| builder);
    let limit = (workers + 1).to_string();
    let permit = |owner: &str| words(&["LOCK.ACQUIRE", "semaphore", owner, LONG, "SHARED", "LIMIT", &limit]);
    let lock = |key: &str, owner: &str| words(&["LOCK.ACQUIRE", key, owner, LONG]);

    let owners: Vec<_> = (0..workers).map(|n| format!("worker {n}")).collect();
    for owner in owners.iter().map(String::as_str).chain(["asker"]) {
        meter.control.cmd(&permit(owner)).int();
    }
    meter.control.cmd(&lock(KEY, "holder")).int();
    meter.control.cmd(&lock("third", "other")).int();

    let first = [permit("latecomer"), lock("third", "holder")];
    let _waiters = waiters(&mut meter, first.into_iter().chain(owners.iter().map(|owner| request(owner))));
    wait(&mut meter, request("asker"))
}

/// What it costs to put a request into its queue. Its connection ends each time, and the request with it.
fn wait(meter: &mut Meter, request: Vec<String>) -> u64 {
    let request = [request, words(&["WAIT", "0"])].concat();
    let act = |meter: &mut Meter, mut asker: Client| {
        asker.send(&request);
        // Its answer comes after the request was put into its queue.
        meter.settle();
        asker
    };
    meter.cost(2, |meter, _| meter.connect(), act)
}

fn timeout(others: usize) -> u64 {
    let (mut meter, _others) = beside_waiters(others);
    cmd!(meter.control, "LOCK.ACQUIRE", KEY, "A", LONG).int();
    let prepare = |meter: &mut Meter, _| {
        let mut asker = meter.connect();
        cmd!(asker, "PING");
        send!(asker, "LOCK.ACQUIRE", KEY, "B", LONG, "WAIT", SHORT);
        asker
    };
    let act = |_: &mut Meter, mut asker: Client| {
        asker.read().nil();
        asker
    };
    meter.cost(0, prepare, act)
}

fn expiry(others: usize) -> u64 {
    let (mut meter, _others) = beside_waiters(others);
    let prepare = |meter: &mut Meter, _| {
        cmd!(meter.control, "LOCK.RELEASE", KEY, "B");
        let mut waiter = meter.connect();
        cmd!(waiter, "LOCK.ACQUIRE", KEY, "A", SHORT).int();
        send!(waiter, "LOCK.ACQUIRE", KEY, "B", LONG, "WAIT", 0);
        waiter
    };
    let act = |_: &mut Meter, mut waiter: Client| {
        waiter.read().int();
        waiter
    };
    meter.cost(0, prepare, act)
}

/// So many others wait for another key.
fn beside_waiters(others: usize) -> (Meter, Vec<Client>) {
    let mut meter = Meter::start(|builder| builder);
    cmd!(meter.control, "LOCK.ACQUIRE", "other", "O", LONG).int();
    let waits = (0..others).map(|n| words(&["LOCK.ACQUIRE", "other", &format!("waiter {n}"), LONG]));
    let others = waiters(&mut meter, waits);
    (meter, others)
}

fn idle_in_a_cluster(count: usize) -> u64 {
    let mut meter = Meter::cluster();
    cmd!(meter.control, "LOCK.ACQUIRE", KEY, "A", LONG).int();
    let _waiter = (count > 0).then(|| waiter_for(&mut meter, &names(count), "B"));
    meter.idle_second()
}

/// The locks are older than the cache, which is written until it has filled its room twice.
fn idle_after_eviction(count: usize) -> u64 {
    let mut meter =
        Meter::start(|builder| builder.config("maxmemory-policy", "allkeys-lru").config("hz", 10));
    take_all(&mut meter, count);

    let room = 200_000 + 100 * count;
    let used: usize = meter.control.info("used_memory").and_then(|used| used.parse().ok()).expect("a size");
    cmd!(meter.control, "CONFIG", "SET", "maxmemory", used + room).ok();

    let value = "x".repeat(1_000);
    for n in 0..2 * room / value.len() {
        cmd!(meter.control, "SET", format!("cache {n}"), &value);
    }
    meter.idle_second()
}

/// One connection has all the leases, and the key is renamed back and forth.
fn rename(holders: usize) -> u64 {
    let mut meter = Meter::start(|builder| builder);
    let keys = names(2);
    for n in 0..holders {
        cmd!(meter.control, "LOCK.ACQUIRE", KEY, format!("holder {n}"), LONG, "SHARED", "SESSION").int();
    }

    let act = |meter: &mut Meter, round: usize| {
        cmd!(meter.control, "RENAME", &keys[round % 2], &keys[(round + 1) % 2]).ok();
        // The module finishes its part in the same event-loop iteration.
        meter.settle();
    };
    meter.cost(2, |_, round| round, act)
}

fn load(count: usize) -> u64 {
    let mut meter = Meter::start(|builder| builder);
    take_all(&mut meter, count);
    cmd!(meter.control, "SAVE").ok();

    // FLUSHALL would replace the dump.
    let prepare = |meter: &mut Meter, _| cmd!(meter.control, "FLUSHDB").ok();
    meter.cost(1, prepare, |meter, ()| cmd!(meter.control, "DEBUG", "RELOAD", "NOSAVE").ok())
}

fn take_all(meter: &mut Meter, count: usize) {
    for key in names(count) {
        cmd!(meter.control, "LOCK.ACQUIRE", key, "A", LONG).int();
    }
}

/// The first of the names, and the key of what needs one only.
const KEY: &str = "{k}0";

/// So many keys of one slot.
fn names(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{{k}}{n}")).collect()
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

/// A command for several keys.
fn several(command: &str, keys: &[String], rest: &[&str]) -> Vec<String> {
    [&words(&[command, &keys.len().to_string()]), keys, &words(rest)].concat()
}

/// A connection that waits for all the keys.
fn waiter_for(meter: &mut Meter, keys: &[String], owner: &str) -> Client {
    let request = several("LOCK.MACQUIRE", keys, &[owner, LONG]);
    waiters(meter, iter::once(request)).remove(0)
}

/// A connection for each of the requests, which all have to wait.
fn waiters(meter: &mut Meter, requests: impl Iterator<Item = Vec<String>>) -> Vec<Client> {
    let mut clients = Vec::new();
    for request in requests {
        let mut client = meter.connect();
        client.send(&[request, words(&["WAIT", "0"])].concat());
        clients.push(client);
    }
    meter.settle();
    let blocked = meter.control.info("blocked_clients");
    assert_eq!(blocked, Some(clients.len().to_string()), "they all wait");
    clients
}
