//! Credentials for servers whose default user is off. A [`Client`](crate::Client) authenticates automatically, so
//! the same test works with and without that user.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The user with all permissions on such a server.
pub const USER: &str = "tester";

/// The password of [`USER`].
pub const PASSWORD: &str = "tester-password";

/// The ports of such servers, and of the proxies in front of them.
static PORTS: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

fn ports() -> MutexGuard<'static, BTreeSet<u16>> {
    PORTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a connection to this port must log in.
pub fn is_needed(port: u16) -> bool {
    ports().contains(&port)
}

pub(crate) fn set_needed(port: u16, is_needed: bool) {
    if is_needed {
        ports().insert(port);
    } else {
        ports().remove(&port);
    }
}

/// The URL of a server or a proxy, with credentials if it needs them.
pub fn url(port: u16) -> String {
    let login = if is_needed(port) { format!("{USER}:{PASSWORD}@") } else { String::new() };

    format!("redis://{login}127.0.0.1:{port}/")
}

/// The authentication options for a MIGRATE to this port.
pub fn migrate_options(port: u16) -> Vec<&'static str> {
    if is_needed(port) { vec!["AUTH2", USER, PASSWORD] } else { Vec::new() }
}
