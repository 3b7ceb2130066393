//! Inspects the holders and waiters of a lock.

use std::time::Duration;

use crate::client::{Arg, Client};
use crate::cmd;
use crate::reply::Reply;
use crate::server::Server;
use crate::wait::eventually;

const PATIENCE: Duration = Duration::from_secs(30);

/// The owners that wait for a lock, in queue order.
///
/// # Panics
/// If the server replies with an error.
#[track_caller]
pub fn waiters(client: &mut Client, key: impl Arg) -> Vec<String> {
    let queue = cmd!(client, "LOCK.WAITERS", key);
    queue.array().iter().map(|waiter| lossy(waiter.field("owner"))).collect()
}

/// The owners that hold a lock.
///
/// # Panics
/// If the server replies with an error.
#[track_caller]
pub fn holders(client: &mut Client, key: impl Arg) -> Vec<String> {
    let info = cmd!(client, "LOCK.INFO", key);
    if info == Reply::Nil {
        return Vec::new();
    }
    let holders = info.field("holders").array().iter();
    holders.map(|holder| lossy(holder.field("owner"))).collect()
}

/// Waits until exactly `count` requests are queued for a lock in database 0.
///
/// # Panics
/// If that takes more than 30 seconds.
#[track_caller]
pub fn until_waiting(server: &Server, key: impl Arg, count: usize) {
    let mut client = server.connect();
    eventually(PATIENCE, || waiters(&mut client, &key).len() == count);
}

/// Waits until exactly `count` clients are blocked, by any command.
///
/// # Panics
/// If that takes more than 30 seconds.
#[track_caller]
pub fn until_blocked(server: &Server, count: usize) {
    let mut client = server.connect();
    let count = count.to_string();
    eventually(PATIENCE, || client.info("blocked_clients").as_deref() == Some(&count));
}

fn lossy(owner: &Reply) -> String {
    String::from_utf8_lossy(owner.bytes()).into_owned()
}
