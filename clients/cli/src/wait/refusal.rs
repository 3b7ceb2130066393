//! Tells a user who has not got a lock who has it.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::timeout;

use crate::client::{Client, HolderInfo};
use crate::format::{escaped, short_duration};

/// How long a refusal waits for the names. By default, one of several nodes times out sooner, so it does not hide them.
const LOOKUP_LIMIT: Duration = Duration::from_millis(750);

const MAX_NAMED_HOLDERS: usize = 3;

/// Names the holders of these keys, the oldest first, as in `anna for 3m20s, ben for 12s`.
///
/// Returns `None` if there are none any more, or if the lookup fails or is slow.
pub(super) async fn name_holders(client: &Client, keys: &[Vec<u8>]) -> Option<String> {
    let lookups = try_join_all(keys.iter().map(|key| client.holders(key)));
    let holders_by_key = timeout(LOOKUP_LIMIT, lookups).await.ok()?.ok()?;

    let mut holders: Vec<HolderInfo> = holders_by_key.into_iter().flatten().collect();
    holders.sort_by_key(|holder| Reverse(holder.held));

    // Another library's lock has neither an owner nor an age.
    let mut seen = HashSet::new();
    holders.retain(|holder| !holder.owner.is_empty() && seen.insert(holder.owner.clone()));

    let mut parts: Vec<String> = holders.iter().take(MAX_NAMED_HOLDERS).map(describe).collect();
    if holders.len() > MAX_NAMED_HOLDERS {
        parts.push(format!("and {} more", holders.len() - MAX_NAMED_HOLDERS));
    }

    (!parts.is_empty()).then(|| parts.join(", "))
}

fn describe(holder: &HolderInfo) -> String {
    format!("{} for {}", escaped(&holder.owner), short_duration(holder.held))
}
