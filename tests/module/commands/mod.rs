//! What each command does. A file with the name of one in `src/commands` tests that file, and begins with the plainest case.
//! The others test what several commands have in common.

mod acquire;
mod arguments;
mod r#break;
mod conventions;
mod downgrade;
mod error_causes;
mod error_texts;
mod fence;
mod guard;
mod info;
mod macquire;
mod next;
mod operators;
mod permits;
mod readme;
mod reenter;
mod release;
mod renew;
mod robustness;
mod sessions;
mod sharing;
mod spare;
mod stories;

use std::thread::sleep;
use std::time::Duration;

use redislock_testkit::{Client, LockInfo};

/// Waits until a lease of so many milliseconds, begun before now, is over.
fn outlive(ttl: u64) {
    sleep(Duration::from_millis(ttl + 50));
}

fn info(client: &mut Client, key: &str) -> LockInfo {
    LockInfo::of(client, key).expect("somebody holds or waits")
}
