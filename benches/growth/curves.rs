//! What one command costs, as a function of the number of locks or waiters.

use redislock_testkit::Client;

use crate::meter::Meter;

/// A lease that outlasts the benchmark.
const LONG: &str = "86400000";

/// The instructions of a command at a size.
type Curve = fn(usize) -> u64;

/// scripts/benchmark_page/server.py has a label for each name.
pub(crate) const CURVES: [(&str, Curve); 6] = [
    ("uncontended", acquire_and_release),
    ("renewal", renew_many_keys),
    ("hand-off", hand_off),
    ("queue", wait_in_a_queue),
    ("chain", wait_behind_a_chain),
    ("search", wait_behind_permits),
];

fn acquire_and_release(other_locks: usize) -> u64 {
    let mut meter = Meter::start();
    for number in 0..other_locks {
        meter.run(&format!("LOCK.ACQUIRE other{number} holder {LONG}"));
    }

    let act = |meter: &mut Meter, ()| {
        meter.run(&format!("LOCK.ACQUIRE key asker {LONG}"));
        meter.run("LOCK.RELEASE key asker");
    };
    meter.cost(2, |_, _| (), act)
}

/// The cost for each of the keys.
fn renew_many_keys(count: usize) -> u64 {
    let mut meter = Meter::start();
    let keys: Vec<_> = (0..count).map(|number| format!("key{number}")).collect();
    let arguments = format!("{count} {} holder {LONG}", keys.join(" "));
    meter.run(&format!("LOCK.MACQUIRE {arguments}"));

    let renew = |meter: &mut Meter, ()| meter.run(&format!("LOCK.MRENEW {arguments}"));
    meter.cost(1, |_, _| (), renew) / count as u64
}

/// The owners get the lock in the order of their numbers. Before each release, another one joins the queue.
fn hand_off(length: usize) -> u64 {
    let mut meter = Meter::start();
    let request = |owner: usize| format!("LOCK.ACQUIRE key owner{owner} {LONG}");
    meter.run(&request(0));

    let mut queue = waiters(&mut meter, (1..length).map(request));
    let mut latecomers = Vec::new();

    let prepare = |meter: &mut Meter, turn: usize| {
        latecomers.extend(waiters(meter, [request(length + turn)]));
        turn
    };
    let act = |meter: &mut Meter, turn: usize| {
        meter.run(&format!("LOCK.RELEASE key owner{turn}"));
        queue[turn].read().int();
    };
    meter.cost(1, prepare, act)
}

fn wait_in_a_queue(length: usize) -> u64 {
    let mut meter = Meter::start();
    let request = |owner: &str| format!("LOCK.ACQUIRE key {owner} {LONG}");
    meter.run(&request("holder"));

    let _queue = waiters(&mut meter, (0..length).map(|number| request(&format!("waiter{number}"))));
    cost_of_waiting(&mut meter, &request("asker"))
}

/// Owner n holds key n and waits for key n + 1. The asker waits for the first key.
fn wait_behind_a_chain(length: usize) -> u64 {
    let mut meter = Meter::start();
    for number in 0..=length {
        meter.run(&format!("LOCK.ACQUIRE key{number} owner{number} {LONG}"));
    }

    let requests = (0..length).map(|number| format!("LOCK.ACQUIRE key{} owner{number} {LONG}", number + 1));
    let _chain = waiters(&mut meter, requests);
    cost_of_waiting(&mut meter, &format!("LOCK.ACQUIRE key0 asker {LONG}"))
}

/// Here the deadlock search must visit every waiter.
///
/// Each worker holds a permit for which somebody waits. It waits for two keys: one of its own, and a common one whose
/// holder waits for another lock. The asker is one more such worker.
fn wait_behind_permits(count: usize) -> u64 {
    let mut meter = Meter::start();
    let permit = |owner: &str| format!("LOCK.ACQUIRE semaphore {owner} {LONG} SHARED LIMIT {}", count + 1);
    let two_keys = |owner: &str| format!("LOCK.MACQUIRE 2 common {owner} {owner} {LONG}");

    let workers: Vec<_> = (0..count).map(|number| format!("worker{number}")).collect();
    for worker in &workers {
        meter.run(&permit(worker));
    }
    meter.run(&permit("asker"));
    meter.run(&format!("LOCK.ACQUIRE common holder {LONG}"));
    meter.run(&format!("LOCK.ACQUIRE another stranger {LONG}"));

    let _others = waiters(&mut meter, [permit("latecomer"), format!("LOCK.ACQUIRE another holder {LONG}")]);
    let _workers = waiters(&mut meter, workers.iter().map(|worker| two_keys(worker)));
    cost_of_waiting(&mut meter, &two_keys("asker"))
}

/// What it costs to put a request into its queue. Its connection ends each time, and the request with it.
fn cost_of_waiting(meter: &mut Meter, request: &str) -> u64 {
    let act = |meter: &mut Meter, mut asker: Client| {
        begin_to_wait(&mut asker, request);
        meter.settle();
        asker
    };

    meter.cost(2, |meter, _| meter.connect(), act)
}

/// A connection for each of the requests, which must all wait.
fn waiters(meter: &mut Meter, requests: impl IntoIterator<Item = String>) -> Vec<Client> {
    let blocked_before = meter.blocked_clients();
    let mut clients = Vec::new();

    for request in requests {
        let mut client = meter.connect();
        begin_to_wait(&mut client, &request);
        clients.push(client);
    }

    meter.settle();
    assert_eq!(meter.blocked_clients(), blocked_before + clients.len(), "they all wait");
    clients
}

fn begin_to_wait(client: &mut Client, request: &str) {
    let words: Vec<_> = request.split(' ').chain(["WAIT", "0"]).collect();
    client.send(&words);
}
