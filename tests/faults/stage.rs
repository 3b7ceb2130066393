//! The servers of a run, their proxies, and the routing of keys.

use std::collections::HashMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use redislock_testkit::{Clock, Cluster, Proxy, SentinelGroup, Server};

use crate::group::Group;
use crate::history::At;
use crate::inject::inject;
use crate::plan::Fault;

/// The servers, by topology.
#[derive(Debug)]
pub(crate) enum Servers {
    /// Independent servers.
    Apart(Vec<Server>),
    /// The first one is a primary, the others are its replicas.
    Replicated(Vec<Server>),
    /// All are primaries of one cluster.
    Clustered(Cluster),
    /// A primary and its replicas. Roles change, and several members may act as primary at once.
    Grouped(Group),
    /// The same on three machines, each with a Sentinel.
    Machines(SentinelGroup),
}

/// The state that the clients and the fault injectors of a run share.
#[derive(Debug)]
pub(crate) struct Stage {
    servers: Servers,
    /// One proxy for each server, to inject network faults.
    pub(crate) links: Vec<Proxy>,
    /// The wall clock of each server.
    pub(crate) clocks: Vec<Clock>,
    /// The longest lease that the servers allow, in milliseconds.
    pub(crate) max_ttl: u64,
    /// Serializes changes of the main server's `maxmemory-policy`.
    policy: Mutex<()>,
    began: Instant,
    length: Mutex<Duration>,
    /// The server of each key, as learned from MOVED. Other keys go to `main`.
    homes: Mutex<HashMap<String, usize>>,
    main: Mutex<usize>,
    log: Mutex<Vec<(At, String)>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stage {
    pub(crate) fn new(servers: Servers, clocks: Vec<Clock>, max_ttl: u64, length: Duration) -> Self {
        let (links, policy, homes, main, log) = Default::default();
        let length = Mutex::new(length);
        let mut stage =
            Self { servers, links, clocks, max_ttl, policy, began: Instant::now(), length, homes, main, log };
        stage.links = stage.servers().iter().map(|server| Proxy::new(server.addr())).collect();
        stage
    }

    pub(crate) fn servers(&self) -> &[Server] {
        match &self.servers {
            Servers::Apart(servers) | Servers::Replicated(servers) => servers,
            Servers::Clustered(cluster) => cluster.nodes(),
            Servers::Grouped(group) => &group.members,
            Servers::Machines(group) => &group.servers,
        }
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match &self.servers {
            Servers::Clustered(cluster) => Some(cluster),
            _ => None,
        }
    }

    pub(crate) fn group(&self) -> Option<&Group> {
        match &self.servers {
            Servers::Grouped(group) => Some(group),
            _ => None,
        }
    }

    pub(crate) fn machines(&self) -> Option<&SentinelGroup> {
        match &self.servers {
            Servers::Machines(group) => Some(group),
            _ => None,
        }
    }

    /// Whether several servers may act as the primary at once, so that each user has to find one by itself.
    pub(crate) fn is_group(&self) -> bool {
        matches!(self.servers, Servers::Grouped(_) | Servers::Machines(_))
    }

    pub(crate) fn now(&self) -> At {
        self.began.elapsed()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.time_left().is_zero()
    }

    /// Ends the run before its time.
    pub(crate) fn end(&self) {
        *locked(&self.length) = self.now();
    }

    fn time_left(&self) -> Duration {
        locked(&self.length).saturating_sub(self.now())
    }

    /// Caps a WAIT, in milliseconds, so that it ends soon after the run.
    pub(crate) fn wait(&self, wanted: u64) -> u64 {
        let left = self.time_left() + Duration::from_millis(500);
        wanted.min(u64::try_from(left.as_millis()).unwrap_or(u64::MAX))
    }

    /// The port of the server that serves `key`, or of its proxy if `is_far`.
    pub(crate) fn port(&self, key: &str, is_far: bool) -> u16 {
        let home = locked(&self.homes).get(key).copied().unwrap_or_else(|| self.main());
        self.port_of(home, is_far)
    }

    /// The port of a server, or of its proxy if `is_far`.
    pub(crate) fn port_of(&self, server: usize, is_far: bool) -> u16 {
        if is_far { self.links[server].port() } else { self.servers()[server].port() }
    }

    /// The index of the default server for requests: the primary, if there is one.
    pub(crate) fn main(&self) -> usize {
        *locked(&self.main)
    }

    pub(crate) fn set_main(&self, server: usize) {
        *locked(&self.main) = server;
    }

    /// Sets the main server's `maxmemory-policy`. No other thread can change it until the guard is dropped.
    pub(crate) fn set_policy(&self, policy: &str) -> io::Result<MutexGuard<'_, ()>> {
        let guard = locked(&self.policy);
        self.servers()[self.main()].try_connect()?.try_cmd(&["CONFIG", "SET", "maxmemory-policy", policy])?;
        Ok(guard)
    }

    /// Updates the key's route if the error is `MOVED <slot> <host>:<port>`.
    pub(crate) fn heard(&self, key: &str, error: &str) {
        let port = error.strip_prefix("MOVED ").and_then(|rest| rest.rsplit_once(':'));
        let port = port.and_then(|(_, port)| port.parse::<u16>().ok());
        if let Some(home) =
            port.and_then(|port| self.servers().iter().position(|server| server.port() == port))
        {
            locked(&self.homes).insert(key.to_owned(), home);
        }
    }

    /// Injects each fault at its scheduled time, but no sooner than `calm` after the previous one.
    pub(crate) fn inject_all(&self, plan: &[&Fault], calm: Duration) {
        for fault in plan {
            thread::sleep(fault.at.saturating_sub(self.now()));

            // A group's faults and the calm take longer than scheduled, so the run can end before the schedule does.
            if (self.is_group() || !calm.is_zero()) && self.is_over() {
                return;
            }

            self.note(format!("{fault}: begins"));
            inject(self, fault);
            self.note(format!("{:?}: over", fault.kind));

            thread::sleep(calm.min(self.time_left()));
        }
    }

    /// Appends an entry to the fault log.
    pub(crate) fn note(&self, what: String) {
        locked(&self.log).push((self.now(), what));
    }

    pub(crate) fn take_log(&self) -> Vec<(At, String)> {
        std::mem::take(&mut locked(&self.log))
    }
}
