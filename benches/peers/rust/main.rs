//! The contestants of `make bench-peers` that are written in Rust: `peers WHAT NAME URLS NUMBER`. What it understands is
//! said in benches/peers/contestants.py, which starts it.
//!
//! All work runs in one thread, so that the server has the other core of a small machine for itself. With the variable
//! `WORKER_THREADS`, the tasks of `many` run on tokio's multi-threaded runtime, which is the default of `#[tokio::main]`.

mod commands;
mod locks;
mod timer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use locks::{Contestant, Lock};
use timer::sleep_exactly;
use tokio::io::{AsyncBufReadExt, BufReader, Stdin};
use tokio::runtime::{Builder, Handle, RuntimeFlavor};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Nobody is to lose a lock in the middle of a measurement.
const LEASE: Duration = Duration::from_secs(30);
/// Who has released the lock comes back within so many milliseconds, at any moment. It is as long as the longest fixed
/// pause of those who ask again and again: otherwise they would fall into step with each other.
const RETURN: u64 = 100;
/// For how long each one works with the lock, so that all others wait again.
const WORK: Duration = Duration::from_millis(RETURN + 2);
/// Between two looks, or two who arrive.
const STEP: Duration = Duration::from_millis(2);
/// For how long a hot key is held.
const HOT_WORK: Duration = Duration::from_millis(1);
/// For how long a worker that takes turns holds the lock.
const LONG_WORK: Duration = Duration::from_secs(1);
/// How many locks each of many tasks takes in one batch.
const LOCKS_PER_TASK: u64 = 20;

fn main() {
    let mut builder = Builder::new_current_thread();
    if let Ok(threads) = std::env::var("WORKER_THREADS") {
        builder = Builder::new_multi_thread();
        builder.worker_threads(threads.parse().expect("a number"));
    }

    let runtime = builder.enable_all().max_blocking_threads(timer::THREADS).build();
    runtime.expect("a runtime").block_on(serve());
}

async fn serve() {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    // `cargo test --benches` starts it without any.
    let [what, name, urls, number] = arguments.as_slice() else { return };
    let number = number.parse().expect("a number");
    let mut orders = Orders(BufReader::new(tokio::io::stdin()));
    let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
    let work = async {
        let contestant = Contestant::new(name, urls, LEASE).await;
        match what.as_str() {
            "alone" => alone(&contestant, &mut orders).await,
            "many" => many(&contestant, number, &mut orders).await,
            "line" => line(&contestant, number, &mut orders).await,
            "hot" => hot(&contestant, number, HOT_WORK, &mut orders).await,
            "turns" => hot(&contestant, number, LONG_WORK, &mut orders).await,
            _ => panic!("unknown: {what}"),
        }
    };
    tokio::task::LocalSet::new().run_until(work).await;
    std::process::exit(0);
}

/// What the driver asks for: how many measurements, and after how many seconds it is enough.
struct Orders(BufReader<Stdin>);

impl Orders {
    async fn next(&mut self) -> Option<(usize, f64)> {
        let mut line = String::new();
        self.0.read_line(&mut line).await.expect("a line");
        let (count, seconds) = line.trim().split_once(' ')?;
        Some((count.parse().expect("a number"), seconds.parse().expect("a number")))
    }
}

fn micros(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e6
}

async fn alone(contestant: &Contestant, orders: &mut Orders) {
    let mut lock = contestant.lock().await;
    println!("[]");
    while let Some((count, seconds)) = orders.next().await {
        let (began, mut pairs) = (Instant::now(), Vec::new());
        while pairs.len() < count && began.elapsed().as_secs_f64() < seconds {
            let start = Instant::now();
            lock.acquire().await;
            lock.release().await;
            pairs.push(micros(start));
        }
        println!("{pairs:?}");
    }
}

/// Lets each task take a free lock of its own again and again, and answers the time per lock of each batch.
async fn many(contestant: &Contestant, tasks: u64, orders: &mut Orders) {
    let has_workers = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;

    let mut locks = Vec::new();
    for task in 0..tasks {
        locks.push(contestant.lock_on(format!("free:{task}")).await);
    }
    println!("[]");

    while let Some((count, seconds)) = orders.next().await {
        let began = Instant::now();
        let mut times = Vec::new();

        while times.len() < count && began.elapsed().as_secs_f64() < seconds {
            let start = Instant::now();
            let mut running = JoinSet::new();
            for mut lock in locks {
                let task = async move {
                    for _ in 0..LOCKS_PER_TASK {
                        lock.acquire().await;
                        lock.release().await;
                    }
                    lock
                };

                if has_workers {
                    running.spawn(task);
                } else {
                    running.spawn_local(task);
                }
            }

            locks = running.join_all().await;
            times.push(micros(start) / (tasks * LOCKS_PER_TASK) as f64);
        }
        println!("{times:?}");
    }
}

/// Lets the workers contend, and answers how long each grant was waited for.
async fn hot(contestant: &Contestant, workers: u64, work: Duration, orders: &mut Orders) {
    println!("[]");
    let Some((_, seconds)) = orders.next().await else { return };
    let end = Instant::now() + Duration::from_secs_f64(seconds);

    let mut running = JoinSet::new();
    for _ in 0..workers {
        let mut lock = contestant.lock().await;

        running.spawn_local(async move {
            let mut waits = Vec::new();

            while Instant::now() < end {
                let start = Instant::now();
                lock.acquire().await;
                waits.push((Instant::now().min(end) - start).as_secs_f64() * 1e6);

                sleep_exactly(work).await;
                lock.release().await;
            }
            waits
        });
    }

    println!("{:?}", running.join_all().await.concat());
    orders.next().await;
}

/// Those who want one lock, and what was seen of them.
struct Line {
    /// The requests that wait, numbered as they were made.
    waiting: RefCell<BTreeSet<u64>>,
    requests: Cell<u64>,
    /// When the lock was last given back.
    released: Cell<Option<Instant>>,
    /// How long each hand-off took, and which part of the queue was passed over.
    hand_offs: RefCell<Vec<[f64; 2]>>,
    grants: watch::Sender<u64>,
    runs: watch::Sender<bool>,
}

async fn line(contestant: &Contestant, waiters: u64, orders: &mut Orders) {
    let line = Rc::new(Line {
        waiting: RefCell::default(),
        requests: Cell::default(),
        released: Cell::default(),
        hand_offs: RefCell::default(),
        grants: watch::Sender::new(0),
        runs: watch::Sender::new(false),
    });
    for number in 0..=waiters {
        let lock = contestant.lock().await;
        tokio::task::spawn_local(turns(line.clone(), lock));
        if number == 0 {
            line.grants.subscribe().wait_for(|grants| *grants == 1).await.expect("it is there");
        }
        // Each comes on a connection of its own, and they are to arrive in the order in which they ask.
        if number % (1 + waiters / 500) == 0 {
            sleep(STEP).await;
        }
    }
    while line.requests.get() <= waiters {
        sleep(STEP).await;
    }
    println!("[]");
    while let Some((count, seconds)) = orders.next().await {
        line.hand_offs.borrow_mut().clear();
        line.runs.send_replace(true);
        let start = Instant::now();
        // A few must be seen, though that takes longer; but not for ever.
        let done = || {
            let (seen, taken) = (line.hand_offs.borrow().len(), start.elapsed().as_secs_f64());
            seen >= count || (taken > seconds && seen >= count / 8) || taken > seconds * 5.0
        };
        while !done() {
            sleep(STEP).await;
        }
        line.runs.send_replace(false);
        println!("{:?}", line.hand_offs.borrow());
    }
}

/// One of them: it asks, works, gives back, and comes again when somebody else has the lock.
async fn turns(line: Rc<Line>, mut lock: Lock) {
    loop {
        let request = line.requests.get();
        line.requests.set(request + 1);
        line.waiting.borrow_mut().insert(request);
        lock.acquire().await;

        // Before the bookkeeping, which takes longer in a longer queue.
        let hand_off = line.released.get().map(|released| released.elapsed());
        {
            let mut waiting = line.waiting.borrow_mut();
            let passed = waiting.range(..request).count() as f64 / waiting.len() as f64;
            waiting.remove(&request);
            if let Some(took) = hand_off {
                line.hand_offs.borrow_mut().push([took.as_secs_f64() * 1e6, passed]);
            }
        }
        line.grants.send_modify(|grants| *grants += 1);
        let mine = *line.grants.borrow();

        sleep_exactly(WORK + Duration::from_micros(rand::random_range(0..1_000))).await;
        line.runs.subscribe().wait_for(|runs| *runs).await.expect("it is there");
        line.released.set(Some(Instant::now()));
        lock.release().await;

        line.grants.subscribe().wait_for(|grants| *grants > mine).await.expect("it is there");
        sleep(Duration::from_millis(rand::random_range(0..RETURN))).await;
    }
}
