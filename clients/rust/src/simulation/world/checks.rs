//! What is checked and measured in the simulated world.

use std::collections::HashSet;
use std::time::Duration;

use redislock_engine::Mode;

use super::World;
use crate::simulation::client::Client;
use crate::simulation::protocol::Nanos;

/// Two holders are found again after each event, so only the first reports are kept.
const MAX_REPORTS: usize = 3;

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::simulation) struct History {
    /// The longest time in which somebody wanted the lock and nobody had it.
    pub(in crate::simulation) longest_gap: Duration,
    /// The longest that a client waited for a grant.
    pub(in crate::simulation) longest_wait: Duration,
    /// The most grants that one rival got while a client waited. Waits that had not ended count, too.
    pub(in crate::simulation) most_turns_of_a_rival: u64,
    /// The number of grants to each client, and their sum.
    pub(in crate::simulation) turns: Vec<u64>,
    pub(in crate::simulation) wins: u64,
    /// How many locks were no longer valid at their release.
    pub(in crate::simulation) lost: u64,
    pub(in crate::simulation) nested: u64,
    pub(in crate::simulation) upgrades: u64,
    /// How many requests went to a mailbox, blocked, or renewed a lease.
    pub(in crate::simulation) mailbox_waits: u64,
    pub(in crate::simulation) blocking_waits: u64,
    pub(in crate::simulation) renewals: u64,
    /// How often a client has decided to avoid a node.
    pub(in crate::simulation) stale_queues: u64,
    pub(in crate::simulation) violations: Vec<String>,
    /// Clients that got no grant after the random faults had ended.
    pub(in crate::simulation) starved: Vec<usize>,
}

/// The highest tokens that one client has had.
#[derive(Clone, Copy, Default)]
struct HighestTokens {
    any_mode: u64,
    exclusive: u64,
}

/// What the checks remember between events.
pub(super) struct Checker {
    /// The clients that may have a valid guard.
    holders: Vec<usize>,
    /// By client.
    highest_tokens: Vec<HighestTokens>,
    /// Since when somebody has wanted the lock and nobody had it.
    gap_since: Option<Nanos>,
    granted_after_healing: HashSet<usize>,
    /// By client: the number of grants to each client when it last got the lock itself.
    turns_at_last_grant: Vec<Vec<u64>>,
}

impl Checker {
    pub(super) fn new(clients: usize) -> Self {
        Self {
            holders: Vec::new(),
            highest_tokens: vec![HighestTokens::default(); clients],
            gap_since: None,
            granted_after_healing: HashSet::new(),
            turns_at_last_grant: vec![vec![0; clients]; clients],
        }
    }
}

impl World {
    pub(super) fn on_grant(&mut self, id: usize, fence: u64) {
        self.history.wins += 1;
        self.history.turns[id] += 1;
        self.count_turns_during_waits(id);

        let waited = Duration::from_nanos(self.now - self.clients[id].waiting_since);
        self.history.longest_wait = self.history.longest_wait.max(waited);

        self.checker.holders.retain(|other| *other != id);
        self.checker.holders.push(id);
        if self.is_healed {
            self.checker.granted_after_healing.insert(id);
        }

        let is_exclusive = self.clients[id].terms.mode == Mode::Exclusive;
        if !self.clients[id].has_lost_session() {
            self.check_token_order(id, fence, is_exclusive);
        }

        let highest = &mut self.checker.highest_tokens[id];
        highest.any_mode = highest.any_mode.max(fence);
        if is_exclusive {
            highest.exclusive = highest.exclusive.max(fence);
        }
    }

    /// Updates `most_turns_of_a_rival`. That assumes a steady workload, in which a client waits from one turn to the next.
    fn count_turns_during_waits(&mut self, winner: usize) {
        let history = &mut self.history;
        self.checker.turns_at_last_grant[winner].clone_from(&history.turns);

        for earlier_turns in &self.checker.turns_at_last_grant {
            let turns = history.turns[winner] - earlier_turns[winner];
            history.most_turns_of_a_rival = history.most_turns_of_a_rival.max(turns);
        }
    }

    /// A token must be above those of all earlier grants that conflict with it. Shared grants don't conflict.
    fn check_token_order(&mut self, id: usize, fence: u64, is_exclusive: bool) {
        let now = self.now;
        let all_tokens = &self.checker.highest_tokens;

        // An owner that the caller has supplied may get a lease back that it has given up for lost, with its token.
        let has_unique_owners = self.clients[id].terms.own;
        let earlier = all_tokens.iter().enumerate().filter(|(client, _)| *client != id || has_unique_owners);
        let conflicting =
            earlier.map(|(_, tokens)| if is_exclusive { tokens.any_mode } else { tokens.exclusive });

        if let Some(highest) = conflicting.max().filter(|highest| fence <= *highest) {
            self.history.violations.push(format!("at {now}: token {fence} of {id} after {highest}"));
        }

        let own = all_tokens[id].exclusive;
        if fence < own {
            self.history.violations.push(format!("at {now}: token {fence} of {id} after its own {own}"));
        }
    }

    /// No client may have a valid guard while another has a valid exclusive one.
    pub(super) fn check_mutual_exclusion(&mut self) {
        let (clients, now) = (&mut self.clients, self.now);
        let holders = &mut self.checker.holders;
        holders.retain(|id| clients[*id].has_valid_guard(now));

        let protected: Vec<usize> =
            holders.iter().copied().filter(|id| !clients[*id].has_lost_session()).collect();
        let is_violated =
            protected.len() > 1 && protected.iter().any(|id| clients[*id].has_exclusive_guard(now));

        if is_violated && self.history.violations.len() < MAX_REPORTS {
            self.history.violations.push(format!("at {now}: {holders:?} hold the lock at the same time"));
        }
    }

    /// Updates `longest_gap`. It needs the holders that `check_mutual_exclusion` has left.
    pub(super) fn measure_gap(&mut self) {
        let since = self.checker.gap_since.unwrap_or(self.now);
        self.history.longest_gap = self.history.longest_gap.max(Duration::from_nanos(self.now - since));

        let is_gap = self.checker.holders.is_empty() && self.clients.iter().any(Client::is_acquiring);
        self.checker.gap_since = is_gap.then_some(since);
    }

    pub(super) fn record_totals(&mut self) {
        let is_starved = |client: &usize| !self.checker.granted_after_healing.contains(client);
        self.history.starved = (0..self.clients.len()).filter(is_starved).collect();

        self.history.lost = self.clients.iter().map(|client| client.lost).sum();
        self.history.nested = self.clients.iter().map(|client| client.nested).sum();
        self.history.upgrades = self.clients.iter().map(|client| client.upgrades).sum();
    }

    /// A client that has released everything must have no lock, request or timer left.
    pub(super) fn check_for_leaks(&mut self) {
        for (id, client) in self.clients.iter().enumerate() {
            if !client.dispatcher.coordinator.is_idle() || !client.dispatcher.router.is_idle() {
                self.history.violations.push(format!("client {id} has leftovers"));
            }
        }
    }
}
