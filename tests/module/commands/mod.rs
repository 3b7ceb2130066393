//! What each command does. A file with the name of one in `src/commands` tests that file, and begins with the plainest case.
//! The others test what several commands have in common.

mod acquire;
mod arguments;
mod r#break;
mod busy;
mod downgrade;
mod error_causes;
mod error_texts;
mod expire;
mod fence;
mod guard;
mod info;
mod log;
mod macquire;
mod metadata;
mod next;
mod notifications;
mod permits;
mod protocols;
mod reenter;
mod refused_writes;
mod release;
mod renew;
mod robustness;
mod sessions;
mod sharing;
mod spare;
mod transactions;
mod waiters;

use std::thread::sleep;
use std::time::Duration;

use redislock_testkit::{Client, LockInfo, Server, cmd};

/// Waits until a lease of so many milliseconds, begun before now, is over.
fn outlive(ttl: u64) {
    sleep(Duration::from_millis(ttl + 50));
}

fn info(client: &mut Client, key: &str) -> LockInfo {
    LockInfo::of(client, key).expect("somebody holds or waits")
}

fn connect_with_name(server: &Server, name: &str) -> Client {
    let mut client = server.connect();
    cmd!(client, "CLIENT", "SETNAME", name).assert_ok();

    client
}

/// The line of CLIENT LIST for this client id.
fn client_list_entry(client: &mut Client, id: i64) -> String {
    cmd!(client, "CLIENT", "LIST", "ID", id).text().to_owned()
}
