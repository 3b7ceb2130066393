//! Every method that talks to the server, in every state that passes.
//!
//! All methods run side by side, each on its own key. In the state, a method gives the right result or a transient error.
//! Afterwards its lock is still held, it gives the right result, and no lock is left behind.

use futures_util::future::join_all;
use redislock_client::redis::{Value, cmd as command};
use redislock_client::{Error, Guard, LockRequest, Locker, Owner, Vote};
use redislock_testkit::{Proxy, Server, Version, cmd, wait_in_sync};
use tokio::sync::Barrier;

use crate::nodes::replicas::Group;
use crate::support::*;

const METHODS: [&str; 25] = [
    "try_acquire",
    "acquire_within",
    "acquire",
    "with",
    "lock_all",
    "session",
    "permits",
    "take_over",
    "upgrade",
    "renew",
    "renew_for",
    "reenter",
    "downgrade",
    "guarded",
    "release",
    "release by a given owner",
    "nested release",
    "drop",
    "holders",
    "info",
    "waiters",
    "list",
    "ask",
    "break_lock",
    "refusal",
];

/// No test lasts so long: what is free was released.
const LONG: u64 = 600_000;

/// An error that says that the call may be repeated. Any other error fails the test.
#[derive(Debug)]
struct Transient;

impl From<Error> for Transient {
    fn from(error: Error) -> Self {
        assert!(matches!(error, Error::NoQuorum { .. }), "{error}");
        Self
    }
}

impl From<Vote> for Transient {
    fn from(vote: Vote) -> Self {
        assert!(matches!(vote, Vote::Unreachable(_)), "{vote}");
        Self
    }
}

/// One method, with the locks that it needs.
struct Cell {
    method: &'static str,
    locker: Locker,
    request: LockRequest,
    guards: Vec<Guard>,
}

impl Cell {
    async fn new(method: &'static str, locker: Locker) -> Self {
        let plain = locker.lock(method).ttl(ms(LONG));
        let mut request = match method {
            "lock_all" => locker.lock_all([method, "second key"]).ttl(ms(LONG)),
            "session" => plain.session(),
            "permits" => plain.limit(3).permits(2),
            "upgrade" | "release by a given owner" | "nested release" => {
                plain.owner(&Owner::random()).reentrant()
            }
            _ => plain,
        };

        let mut guards = Vec::new();
        match method {
            "try_acquire" | "acquire_within" | "acquire" | "with" | "lock_all" | "session" | "permits" => {}
            "take_over" => {
                request = request.clone().owner(&request.acquire().await.unwrap().hand_over().unwrap())
            }
            "upgrade" => guards.push(request.clone().shared().acquire().await.unwrap()),
            "nested release" => {
                guards = vec![request.acquire().await.unwrap(), request.acquire().await.unwrap()]
            }
            _ => guards.push(request.acquire().await.unwrap()),
        }
        Self { method, locker, request, guards }
    }

    async fn call(&mut self) -> Result<(), Transient> {
        let Self { method, locker, request, guards } = self;
        let key = *method;

        match key {
            "try_acquire" => guards.push(request.try_acquire().await?),
            "acquire_within" | "lock_all" | "session" | "permits" | "upgrade" => {
                guards.push(request.acquire_within(PATIENT).await?);
            }
            "acquire" => guards.push(request.acquire().await.unwrap()),
            "with" => request.with(async |_| ()).await.unwrap(),
            "refusal" => match request.try_acquire().await.unwrap_err() {
                Error::Refused { .. } => {}
                error => return Err(error.into()),
            },
            "take_over" => guards.push(request.take_over().await?),
            "renew" => assert!(guards[0].renew().await? > ms(LONG / 2)),
            "renew_for" => assert!(guards[0].renew_for(ms(LONG / 2)).await? < ms(LONG / 2)),
            "reenter" => guards.push(guards[0].reenter().await?),
            "downgrade" => guards[0].downgrade().await?,
            "guarded" => assert_eq!(guards[0].guarded(["SET", "data", "1"]).await?, Value::Okay),
            "release" | "release by a given owner" | "nested release" => {
                // A release that fails goes on in the background.
                if let Some(guard) = guards.pop() {
                    guard.release().await?;
                }
            }
            "drop" => guards.clear(),
            "holders" => assert_eq!(locker.holders(key).await?[0].fence, guards[0].fence()),
            "info" => assert!(only(locker.info(key).await)?.is_some()),
            "waiters" => assert_eq!(only(locker.waiters(key).await)?, []),
            "list" => assert_eq!(only(locker.list(key).await)?, [key.as_bytes()]),
            "ask" => assert_eq!(locker.servers_of(key)[0].ask(&[command("PING")]).await?.len(), 1),
            "break_lock" => {
                only(locker.break_lock(key, None, None).await?)?;
                guards.clear();
            }
            other => panic!("{other}"),
        }
        Ok(())
    }

    /// Calls the method in the state, and again after it if that has failed.
    async fn run(mut self, phases: &Barrier) {
        // These two wait until the state is over.
        let mut result = if matches!(self.method, "acquire" | "with") {
            let (result, ()) = tokio::join!(self.call(), state_ends(phases));
            result
        } else {
            let result = self.call().await;
            state_ends(phases).await;
            result
        };
        println!("{}: {result:?}", self.method);

        while result.is_err() {
            result = self.call().await;
        }
        while let Some(guard) = self.guards.pop() {
            let _ = guard.release().await.map_err(Transient::from);
        }
    }
}

async fn state_ends(phases: &Barrier) {
    // All methods have been called.
    phases.wait().await;
    // The server works again.
    phases.wait().await;
}

fn only<T>(mut answers: Vec<(String, T)>) -> T {
    let (_node, answer) = answers.remove(0);
    answer
}

/// `begin` brings the server at `url` into a state, and returns what ends it. `primary` has the locks afterwards.
async fn check<End: FnOnce()>(url: String, primary: &Server, begin: impl FnOnce() -> End) {
    let locker = Locker::builder().node(url).node_timeout(PATIENT).retry_for(BRIEFLY).build().unwrap();
    let methods = METHODS.into_iter().filter(|method| *method != "guarded" || Version::first().has_guard());
    let cells = join_all(methods.map(|method| Cell::new(method, locker.clone()))).await;

    let phases = Barrier::new(cells.len() + 1);
    let end = begin();
    let conduct = async {
        phases.wait().await;
        end();
        phases.wait().await;
    };

    let all = async { tokio::join!(conduct, join_all(cells.into_iter().map(|cell| cell.run(&phases)))) };
    tokio::time::timeout(3 * SOON, all).await.expect("every method works again");

    for key in METHODS.into_iter().chain(["second key"]) {
        eventually(&format!("{key} is free"), || !is_locked(primary, key)).await;
    }
}

#[tokio::test]
async fn quarantine() {
    let group = Group::start(|| settings(Version::first()));
    check(group.primary.url(), &group.primary, || {
        group.begin_quarantine();
        || group.end_quarantine()
    })
    .await;
}

#[tokio::test]
async fn no_majority() {
    let group = Group::start(|| settings(Version::first()));
    check(group.primary.url(), &group.primary, || {
        group.link.freeze(true);
        || group.link.freeze(false)
    })
    .await;
}

#[tokio::test]
async fn loading() {
    let server =
        settings(Version::first()).config("key-load-delay", 80_000).config("rdbcompression", "no").start();
    let mut admin = server.connect();
    // A server that loads serves its clients after every 2 MB.
    cmd!(admin, "DEBUG", "POPULATE", 20, "filler", 2 << 20).ok();

    check(server.url(), &server, || {
        admin.send(&["DEBUG", "RELOAD"]);
        block_until("it loads", || server.info("loading") == "1");
        move || admin.read().ok()
    })
    .await;
}

#[tokio::test]
async fn maxclients() {
    let server = server();
    let mut admin = server.connect();

    check(server.url(), &server, || {
        cmd!(admin, "CONFIG", "SET", "maxclients", 1).ok();
        cmd!(admin, "CLIENT", "KILL", "TYPE", "normal").int();
        move || cmd!(admin, "CONFIG", "SET", "maxclients", 100).ok()
    })
    .await;
}

#[tokio::test]
async fn full_memory() {
    let server = server();
    let mut admin = server.connect();

    check(server.url(), &server, || {
        cmd!(admin, "CONFIG", "SET", "maxmemory", 1).ok();
        move || cmd!(admin, "CONFIG", "SET", "maxmemory", 0).ok()
    })
    .await;
}

/// The address leads to the former primary for a while.
#[tokio::test]
async fn switch() {
    let old = server();
    let new = settings(Version::first()).replica_of(&old).start();
    let address = Proxy::new(old.addr());

    check(address.url(), &new, || {
        wait_in_sync(&old, &new);
        cmd!(old.connect(), "FAILOVER").ok();
        block_until("the roles are switched", || old.info("master_failover_state") == "no-failover");
        || address.retarget(new.addr())
    })
    .await;
}

/// The callers of releases have got their errors before the server says that it can't run them.
#[tokio::test]
async fn unreachable_and_then_without_writes() {
    let server = server();
    let link = Proxy::new(server.addr());
    let require_replicas =
        |count: u64| cmd!(server.connect(), "CONFIG", "SET", "min-replicas-to-write", count).ok();

    check(link.url(), &server, || {
        link.refuse(true);
        link.cut();
        require_replicas(1);

        || {
            link.refuse(false);
            block_until("a write is refused", || {
                cmd!(server.connect(), "INFO", "errorstats").text().contains("NOREPLICAS")
            });
            require_replicas(0);
        }
    })
    .await;
}
