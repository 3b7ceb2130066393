//! Finds the holders that have held their locks longest.
//!
//! No command lists them, so this scans the keys and sends LOCK.INFO for each lock. On a large server, one scan is spread
//! over many polls. Each poll refreshes the longest holds that are known, and then continues the scan.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::view::Hold;
use crate::client::{Server, Vote};
use crate::query::holders::Holders;
use crate::query::{self, Answer, LockScan, decode};

/// How many holds, queues or waiters `top` keeps of each server. That is more than a terminal shows.
pub(crate) const MAX_ROWS: usize = 100;

#[derive(Default)]
pub(crate) struct HoldScan {
    scan: LockScan,
    /// How many locks the current scan has found.
    locks_found: usize,
    has_completed_once: bool,
    /// The keys of the previous poll's result.
    longest_keys: Vec<Vec<u8>>,
}

impl HoldScan {
    /// How many locks the first scan has found so far. `None` once it is complete.
    pub(crate) fn progress(&self) -> Option<usize> {
        (!self.has_completed_once).then_some(self.locks_found)
    }

    /// Scans until the last key or the end of the budget, but at least one batch. Returns the longest holds so far.
    pub(crate) async fn advance(
        &mut self,
        server: &Server,
        budget: Duration,
    ) -> Result<Answer<Vec<Hold>>, Vote> {
        let started = Instant::now();

        let known_keys = std::mem::take(&mut self.longest_keys);
        let mut longest = match fetch_holds(server, &known_keys).await? {
            Ok(holds) => holds,
            refused => return Ok(refused),
        };

        loop {
            match self.scan_batch(server, &longest).await? {
                Ok(holds) => longest.extend(holds),
                refused => return Ok(refused),
            }

            longest.sort_by_key(|hold| Reverse(hold.holder.held));
            longest.truncate(MAX_ROWS);

            if self.scan.is_at_start() {
                self.has_completed_once = true;
                break;
            }
            if started.elapsed() > budget {
                break;
            }
        }

        self.longest_keys = longest.iter().map(|hold| hold.key.clone()).collect();
        self.longest_keys.sort();
        self.longest_keys.dedup();

        Ok(Ok(longest))
    }

    /// Returns the holds of the next batch of keys. It skips the keys in `known`.
    async fn scan_batch(&mut self, server: &Server, known: &[Hold]) -> Result<Answer<Vec<Hold>>, Vote> {
        if self.scan.is_at_start() {
            self.locks_found = 0;
        }

        let mut keys = match self.scan.next_batch(server, "*").await? {
            Ok(keys) => keys,
            Err(refusal) => return Ok(Err(refusal)),
        };
        self.locks_found += keys.len();

        // SCAN may return a key more than once.
        keys.sort();
        keys.dedup();
        keys.retain(|key| known.iter().all(|hold| hold.key != *key));

        fetch_holds(server, &keys).await
    }
}

/// Fetches all holders of these keys, in one round trip.
async fn fetch_holds(server: &Server, keys: &[Vec<u8>]) -> Result<Answer<Vec<Hold>>, Vote> {
    if keys.is_empty() {
        return Ok(Ok(Vec::new()));
    }

    let commands: Vec<_> = keys.iter().map(|key| query::lock_info(key)).collect();
    let replies = server.ask(&commands).await?;

    let db = server.db().unwrap_or_default();
    let mut holds = Vec::new();

    for (key, reply) in keys.iter().zip(&replies) {
        let holders = match decode::<Holders>(reply) {
            Ok(holders) => holders.leases,
            Err(refusal) => return Ok(Err(refusal)),
        };
        holds.extend(holders.into_iter().map(|holder| Hold { db, key: key.clone(), holder }));
    }

    Ok(Ok(holds))
}
