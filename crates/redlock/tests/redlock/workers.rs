//! Workers of both crates that lock, work and lock again at once. With `THOROUGH=yes`, also many, and beside faulty nodes.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use redislock_client::Locker;
use redislock_redlock::Redlock;
use redislock_testkit::Proxy;
use tokio::time::sleep;

use crate::support::*;

const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// A long turn: more than a tenth of the node timeout.
const WORK: Duration = ms(300);

const TURNS_PER_WORKER: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Crates {
    Coordinator,
    FullClient,
    Both,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Dead,
    Frozen,
    Distant,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    crates: Crates,
    workers: usize,
    /// Whether the workers of a crate share their client, as in one process.
    shares_clients: bool,
    fault_of_first_node: Option<Fault>,
}

#[derive(Clone)]
enum Client {
    Coordinator(Redlock),
    Full(Locker),
}

impl Client {
    /// Returns a client that has connected to all nodes.
    async fn new(crates: Crates, worker: usize, proxies: &[Proxy]) -> Self {
        match (crates, worker % 2) {
            (Crates::Coordinator, _) | (Crates::Both, 0) => {
                Self::Coordinator(redlock_behind(proxies, NODE_TIMEOUT).await)
            }
            (Crates::FullClient | Crates::Both, _) => {
                let builder = Locker::builder().nodes(proxies.iter().map(Proxy::url));
                let locker = builder.node_timeout(NODE_TIMEOUT).build().unwrap();

                locker.info("warm-up").await;
                Self::Full(locker)
            }
        }
    }

    async fn with_lock(&self, work: impl Future<Output = ()>) {
        match self {
            Self::Coordinator(redlock) => {
                let _guard = redlock.acquire(KEY, TTL, Duration::MAX).await.unwrap();
                work.await;
            }
            Self::Full(locker) => {
                let _guard = locker.lock(KEY).acquire().await.unwrap();
                work.await;
            }
        }
    }
}

/// Returns the workers in the order of their turns.
async fn run(case: Case) -> Vec<usize> {
    let servers = start::<3>();
    let proxies = proxies(&servers);

    let mut clients: Vec<Client> = Vec::new();
    for worker in 0..case.workers {
        if case.shares_clients && worker >= 2 {
            clients.push(clients[worker % 2].clone());
        } else {
            clients.push(Client::new(case.crates, worker, &proxies).await);
        }
    }

    match case.fault_of_first_node {
        Some(Fault::Dead) => servers[0].kill9(),
        Some(Fault::Frozen) => servers[0].stop_signal(),
        Some(Fault::Distant) => proxies[0].delay(ms(40)),
        None => {}
    }

    let turns = RefCell::new(Vec::new());
    let work_in_a_loop = async |(worker, client): (usize, &Client)| {
        for _ in 0..TURNS_PER_WORKER {
            let work = async {
                turns.borrow_mut().push(worker);
                sleep(WORK).await;
            };
            client.with_lock(work).await;
        }
    };
    join_all(clients.iter().enumerate().map(work_in_a_loop)).await;

    turns.into_inner()
}

async fn assert_fair(case: Case) {
    let turns = run(case).await;

    for waiter in 0..case.workers {
        // It has waited before each of its turns, but not after the last one.
        for wait in turns.split(|worker| *worker == waiter).take(TURNS_PER_WORKER) {
            let turns_of = |rival| wait.iter().filter(|worker| **worker == rival).count();

            assert!((0..case.workers).all(|rival| turns_of(rival) <= 2), "{case:?}: {turns:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_waiter_sees_each_rival_get_at_most_two_long_turns() {
    let usual = Case { crates: Crates::Both, workers: 4, shares_clients: false, fault_of_first_node: None };
    assert_fair(usual).await;

    if std::env::var("THOROUGH").is_ok_and(|value| value == "yes") {
        for crates in [Crates::Coordinator, Crates::FullClient, Crates::Both] {
            assert_fair(Case { crates, workers: 2, ..usual }).await;
            assert_fair(Case { crates, shares_clients: true, ..usual }).await;
        }
        for fault in [Fault::Dead, Fault::Frozen, Fault::Distant] {
            assert_fair(Case { fault_of_first_node: Some(fault), ..usual }).await;
        }
        assert_fair(Case { workers: 50, ..usual }).await;
    }
}
