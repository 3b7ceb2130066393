//! The driver of this crate for the suite of all clients. `tests/clients/README.md` describes its orders.

use std::collections::HashMap;
use std::time::Duration;

use redislock_client::{Error, Guard, LockRequest, Locker, Owner};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The orders for one lock, each as its words.
type Orders = UnboundedReceiver<Vec<String>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (mut lockers, mut locks) = (HashMap::new(), HashMap::new());
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match line.split(' ').collect::<Vec<_>>()[..] {
            [id, "connect", port, ref options @ ..] => {
                let mut builder = Locker::builder().node(url(port, options));
                if !options.contains(&"defaults") {
                    builder = builder.node_timeout(Duration::from_secs(5));
                }
                if let Some(millis) = options.iter().find_map(|option| option.strip_prefix("retry_for=")) {
                    builder = builder.retry_for(Duration::from_millis(millis.parse()?));
                }

                let locker = builder.build()?;
                tokio::spawn(connect(id.to_owned(), locker.lock(format!("lock:{port}"))));
                lockers.insert(port.to_owned(), locker);
            }
            [id, "close", port] => {
                let (id, locker) = (id.to_owned(), lockers[port].clone());
                tokio::spawn(async move {
                    locker.close().await;
                    answer(&id, Ok(()));
                });
            }
            [id, "holders", port, key] => {
                tokio::spawn(holders(id.to_owned(), lockers[port].clone(), key.to_owned()));
            }
            [id, "get", port, key] => {
                tokio::spawn(get(id.to_owned(), lockers[port].clone(), key.to_owned()));
            }
            [id, "acquire", port, key, ttl, wait, ref options @ ..] => {
                let further_keys = options.iter().filter_map(|option| option.strip_prefix("also="));
                let mut request = lockers[port]
                    .lock_all([key].into_iter().chain(further_keys))
                    .ttl(Duration::from_millis(ttl.parse()?));
                if !options.contains(&"renew") {
                    request = request.without_watchdog();
                }
                for option in options {
                    request = match option.split_once('=').unwrap_or((option, "")) {
                        ("session", _) => request.session(),
                        ("label", text) => request.label(text),
                        ("owner", name) => request.owner(&Owner::new(name)?),
                        ("shared", _) => request.shared(),
                        ("limit", places) => request.limit(places.parse()?),
                        ("permits", permits) => request.permits(permits.parse()?),
                        _ => request,
                    };
                }
                let wait = if wait == "forever" { None } else { Some(Duration::from_millis(wait.parse()?)) };
                let (sender, orders) = unbounded_channel();
                locks.insert(id.to_owned(), sender);
                tokio::spawn(acquire(id.to_owned(), request, wait, orders));
            }
            [id, "takeover", port, key, owner, ttl, ..] => {
                let ttl = Duration::from_millis(ttl.parse()?);
                let request = lockers[port].lock(key).owner(&Owner::new(owner)?).ttl(ttl).without_watchdog();

                let (sender, orders) = unbounded_channel();
                locks.insert(id.to_owned(), sender);
                tokio::spawn(take_over(id.to_owned(), request, orders));
            }
            [id, verb, lock, ..] => {
                let _ = locks[lock].send(line.split(' ').map(String::from).collect());
                if verb == "cancel" {
                    answer(id, Ok(()));
                }
            }
            [id, ..] => println!("{id} error unknown order: {line}"),
            [] => {}
        }
    }
    Ok(())
}

fn url(port: &str, options: &[&str]) -> String {
    let option = |prefix| options.iter().find_map(|option| option.strip_prefix(prefix));
    let others = option("others=").into_iter().flat_map(|ports| ports.split(','));
    let hosts: Vec<String> =
        [port].into_iter().chain(others).map(|port| format!("127.0.0.1:{port}")).collect();
    let hosts = hosts.join(",");

    let login = option("login=").map(|login| format!("{login}@")).unwrap_or_default();
    let sentinel_login = option("sentinel_login=")
        .and_then(|login| login.split_once(':'))
        .map(|(user, password)| format!("?sentinel_username={user}&sentinel_password={password}"))
        .unwrap_or_default();

    match option("sentinel=") {
        Some(service) => format!("redis-sentinel://{login}{hosts}/{service}{sentinel_login}"),
        None if options.contains(&"cluster") => format!("redis-cluster://{hosts}"),
        None => format!("redis://{hosts}/{}", option("db=").unwrap_or("0")),
    }
}

/// A locker connects at its first request.
async fn connect(id: String, request: LockRequest) {
    match async { request.acquire().await?.release().await }.await {
        Ok(()) => {
            let features = "blocking-wait,retry_for,forever,db,owner,resizable,takeover,login";
            println!("{id} ok with={features}");
        }
        failure => answer(&id, failure),
    }
}

async fn holders(id: String, locker: Locker, key: String) {
    let holders = match locker.holders(key).await {
        Ok(holders) => holders,
        Err(error) => return answer(&id, Err(error)),
    };
    let Some(first) = holders.first() else { return println!("{id} free") };

    let host = first.host.as_deref().unwrap_or("-");
    let process = first.process.map_or("-".to_owned(), |process| process.to_string());
    let label = if first.label.is_empty() { "-" } else { &first.label };
    let (age, left) = (first.held.as_millis(), first.ttl.as_millis());
    let permits = if first.permits > 1 { format!(" permits={}", first.permits) } else { String::new() };
    println!("{id} held {} {host} {process} {age} {left} {label}{permits}", first.fence);
}

/// Sends a GET over the connection that the locks use.
async fn get(id: String, locker: Locker, key: String) {
    match locker.servers_of(&key)[0].ask(&[redis::cmd("GET").arg(&key).take()]).await {
        Ok(_) => println!("{id} ok"),
        Err(why) => println!("{id} error {why}"),
    }
}

async fn acquire(id: String, request: LockRequest, wait: Option<Duration>, mut orders: Orders) {
    let acquisition = async {
        match wait {
            Some(limit) => request.acquire_within(limit).await,
            None => request.acquire().await,
        }
    };

    let outcome = tokio::select! {
        outcome = acquisition => outcome,
        _ = orders.recv() => return println!("{id} cancelled"),
    };
    answer_and_hold(&id, outcome, orders).await;
}

async fn take_over(id: String, request: LockRequest, orders: Orders) {
    answer_and_hold(&id, request.take_over().await, orders).await;
}

async fn answer_and_hold(id: &str, outcome: Result<Guard, Error>, orders: Orders) {
    match outcome {
        Ok(guard) => {
            println!("{id} granted {}", guard.fence());
            hold(guard, orders).await;
        }
        Err(error) => answer(id, Err(error)),
    }
}

async fn hold(guard: Guard, mut orders: Orders) {
    let mut watchers = Vec::new();
    loop {
        tokio::select! {
            _ = guard.lost(), if !watchers.is_empty() => watchers.drain(..).for_each(|id| println!("{id} lost")),
            Some(order) = orders.recv() => match (&order[0], order[1].as_str()) {
                (id, "renew") => answer(id, renew(&guard, order.get(3)).await),
                (id, "release") => return answer(id, guard.release().await),
                (id, "check") => answer(id, guard.loss().map(Error::Lost).map_or(Ok(()), Err)),
                (id, "watch") => watchers.push(id.clone()),
                (id, "guard") => answer(id, guard.guarded(["INCR", &order[3]]).await.map(drop)),
                _ => {}
            },
            else => return,
        }
    }
}

async fn renew(guard: &Guard, ttl: Option<&String>) -> Result<(), Error> {
    let renewal = match ttl.and_then(|millis| millis.parse().ok()) {
        Some(millis) => guard.renew_for(Duration::from_millis(millis)).await,
        None => guard.renew().await,
    };
    renewal.map(drop)
}

fn answer(id: &str, outcome: Result<(), Error>) {
    match outcome {
        Ok(()) => println!("{id} ok"),
        Err(Error::Lost(_)) => println!("{id} lost"),
        Err(Error::Refused { .. } | Error::TimedOut { .. }) => println!("{id} refused"),
        Err(error) => println!("{id} error {error}"),
    }
}
