//! Sends a server a request for a lock. The reply shows a refusal even if no other check knows its reason.

use std::ops::RangeInclusive;

use redislock_client::slot_of;

use crate::client::redis::aio::MultiplexedConnection;
use crate::client::redis::{Value, cmd};
use crate::client::{Owner, redis};

use super::facts::{Facts, Trial};
use super::usage::Usage;

const SLOTS: u16 = 16_384;

/// A probe takes a lock and releases it. Otherwise nothing may change, so the request renews a lock that nobody has: the
/// server checks it like any other write, and replies Null.
pub(super) async fn run(connection: &mut MultiplexedConnection, server: &Facts, usage: &Usage) -> Trial {
    let key = key_served_by(server);
    let owner = Owner::random().to_string();
    let ttl = crate::format::millis(usage.ttl).max(1);

    let command = if usage.is_probe { "LOCK.ACQUIRE" } else { "LOCK.RENEW" };
    let reply = connection.send_packed_command(cmd(command).arg(&key).arg(&owner).arg(ttl)).await;

    if let Ok(Value::Int(_)) = reply {
        // If this fails, the lock expires. It is in nobody's way meanwhile.
        let _ = connection.send_packed_command(cmd("LOCK.RELEASE").arg(&key).arg(&owner)).await;
    }

    match reply {
        Ok(Value::ServerError(error)) => classify_error(&error),
        Ok(_) => Trial::Accepted,
        Err(error) => Trial::Refused(format!("no reply: {error}")),
    }
}

fn classify_error(error: &redis::ServerError) -> Trial {
    let details = error.details().unwrap_or_default();

    match error.code() {
        "NOPERM" | "MOVED" | "ASK" => Trial::Unknown,
        "ERR" if details.starts_with("unknown command") => Trial::UnknownCommand,
        code => Trial::Refused(format!("{code} {details}")),
    }
}

/// A key that this server does not redirect. Outside of a cluster, that is any key.
fn key_served_by(server: &Facts) -> String {
    let slots = first_slots(&server.cluster_nodes).unwrap_or(0..=SLOTS);
    let mut keys = (0..u32::MAX).map(|number| format!("redislock:doctor:{number}"));

    keys.find(|key| slots.contains(&slot_of(key.as_bytes()))).unwrap_or_default()
}

/// The first range of slots that CLUSTER NODES shows for the server itself.
fn first_slots(cluster_nodes: &str) -> Option<RangeInclusive<u16>> {
    let own = cluster_nodes.lines().find(|line| line.contains("myself,"))?;
    let range = own.split_whitespace().nth(8)?;
    let (first, last) = range.split_once('-').unwrap_or((range, range));

    Some(first.parse().ok()?..=last.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_in_a_slot_of_the_server() {
        let cluster_nodes = "a 10.0.0.1:1@2 master - 0 0 1 connected 0-76\nb 10.0.0.2:1@2 myself,master - 0 0 2 connected 77 90-99";
        let server = Facts { cluster_nodes: cluster_nodes.into(), ..Facts::default() };

        assert_eq!(slot_of(key_served_by(&server).as_bytes()), 77);
    }
}
